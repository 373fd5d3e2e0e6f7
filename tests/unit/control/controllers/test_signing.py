"""Approval and signing of node certificates."""

import datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from support.memory_client import environment

from knarr.control.api.security.nodecertificates import host_name
from knarr.control.controllers.auth.certificates import CertificateController
from knarr.control.controllers.auth.signing import NODE, SERVING, Authority, decide, denial_reason
from knarr.ctl.local.state.pki import create_self_signed
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest, CertificateSigningRequestSpec

KEY = ec.generate_private_key(ec.SECP256R1())
USER = "kubernetes.io/kube-apiserver-client"
JOINING = ("system:bootstrap:abcdef", "system:bootstrappers")


def request(user: str, group: str = "system:nodes", hosts: tuple[str, ...] = ()) -> x509.CertificateSigningRequest:
    names = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, group), x509.NameAttribute(NameOID.COMMON_NAME, user)]
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name(names))
    if hosts:
        builder = builder.add_extension(
            x509.SubjectAlternativeName([host_name(host) for host in hosts]), critical=False
        )
    return builder.sign(KEY, hashes.SHA256())


def spec(signer: str, user: str, *groups: str) -> CertificateSigningRequestSpec:
    return CertificateSigningRequestSpec(signerName=signer, username=user, groups=groups)


def node(name: str, address: str) -> core.Node:
    obj = core.Node(metadata={"name": name})
    obj.status.addresses.add(type="InternalIP", address=address)
    return obj


NODES = [node("a", "192.0.2.1"), node("b", "192.0.2.2")]


def test_a_bootstrap_token_can_only_register_new_nodes() -> None:
    assert denial_reason(spec(NODE, *JOINING), request("system:node:c"), NODES) == ""
    assert "may not become" in (denial_reason(spec(NODE, *JOINING), request("system:node:a"), NODES) or "")
    assert denial_reason(spec(NODE, "system:node:a", "system:nodes"), request("system:node:a"), NODES) == ""
    assert "may not become" in (
        denial_reason(spec(NODE, "system:node:a", "system:nodes"), request("system:node:b"), NODES) or ""
    )


def test_a_deleted_node_cannot_renew_its_certificate() -> None:
    assert "may not become" in (denial_reason(spec(NODE, "system:node:c"), request("system:node:c"), NODES) or "")


def test_requests_for_more_than_node_permissions_are_not_approved() -> None:
    assert "organization" in (
        denial_reason(spec(NODE, *JOINING), request("system:node:c", "system:masters"), NODES) or ""
    )
    assert "host names" in (denial_reason(spec(NODE, *JOINING), request("system:node:c", hosts=("c",)), NODES) or "")
    assert (
        denial_reason(spec("kubernetes.io/kube-apiserver-client", *JOINING), request("admin", "system:masters"), NODES)
        is None
    )
    assert denial_reason(spec(NODE, *JOINING), request("admin"), NODES) is None
    assert denial_reason(spec(USER, "system:node:c"), request("system:node:c"), NODES) is None


@pytest.mark.parametrize(
    "subject",
    [
        "CN=system:node:c,O=system:nodes,O=system:masters",
        "CN=system:node:c,O=system:masters,O=system:nodes",
        "CN=system:node:c,CN=admin,O=system:nodes",
        "CN=admin,CN=system:node:c,O=system:nodes",
    ],
)
def test_a_subject_with_a_second_group_or_name_is_not_approved(subject: str) -> None:
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string(subject))
    assert denial_reason(spec(NODE, *JOINING), builder.sign(KEY, hashes.SHA256()), NODES) != ""


@pytest.mark.parametrize(
    ("hosts", "why"),
    [
        (("c", "192.0.2.3", "127.0.0.1", "localhost"), ""),
        (("c", "192.0.2.1"), "192.0.2.1 belongs to another node"),
        (("kubernetes",), "kubernetes is not the node's name"),
        (("c", "10.96.0.1"), "10.96.0.1 belongs to a service"),
    ],
)
def test_a_serving_certificate_covers_only_the_nodes_own_addresses(hosts: tuple[str, ...], why: str) -> None:
    csr = request("system:node:c", hosts=hosts)
    assert denial_reason(spec(SERVING, "system:node:c", "system:nodes"), csr, NODES, ["10.96.0.1"]) == why
    assert "may not serve" in (denial_reason(spec(SERVING, *JOINING), csr, NODES) or "")


@pytest.mark.parametrize("name", ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "hook.shop.svc"])
def test_a_node_named_like_a_service_gets_no_certificate_for_it(name: str) -> None:
    user = f"system:node:{name}"
    assert denial_reason(spec(SERVING, user), request(user, hosts=(name,)), NODES) == f"{name} belongs to a service"


@pytest.mark.parametrize(
    ("signer", "nodes", "use", "hosts"),
    [
        (SERVING, NODES, ExtendedKeyUsageOID.SERVER_AUTH, {"c"}),
        (SERVING, [node("a", "127.0.0.1")], ExtendedKeyUsageOID.SERVER_AUTH, {"c", "localhost", "127.0.0.1"}),
        ("kubernetes.io/kube-apiserver-client", NODES, ExtendedKeyUsageOID.CLIENT_AUTH, {"c"}),
    ],
)
def test_no_signed_certificate_can_impersonate_the_local_api_server(
    tmp_path: Path, signer: str, nodes: list[core.Node], use: x509.ObjectIdentifier, hosts: set[str]
) -> None:
    create_self_signed(tmp_path, "ca")
    pem = request("system:node:c", hosts=("c", "localhost", "127.0.0.1")).public_bytes(serialization.Encoding.PEM)
    csr = CertificateSigningRequest(
        spec={"signerName": signer, "request": pem, "usages": ["client auth", "server auth"]},
        status={"conditions": [{"type": "Approved"}]},
    )
    decision = decide(csr, nodes, Authority.read(tmp_path / "ca.crt", tmp_path / "ca.key"))
    assert decision is not None
    signed = x509.load_pem_x509_certificate(decision.certificate).extensions
    assert list(signed.get_extension_for_class(x509.ExtendedKeyUsage).value) == [use]
    assert {str(host.value) for host in signed.get_extension_for_class(x509.SubjectAlternativeName).value} == hosts


@pytest.mark.parametrize("key", [KEY, rsa.generate_private_key(65537, 2048)], ids=["elliptic", "rsa"])
def test_a_certificate_contains_only_what_was_requested(
    tmp_path: Path, key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
) -> None:
    """The CA may come from another tool: kubeadm generates RSA keys with its own key identifiers."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ca")])
    now = datetime.datetime.now(datetime.UTC)
    ca = (
        x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
        .serial_number(1).not_valid_before(now).not_valid_after(now + datetime.timedelta(days=10))
        .add_extension(x509.SubjectKeyIdentifier(b"mine"), critical=False).sign(key, hashes.SHA256())
    )  # fmt: skip
    (tmp_path / "ca.crt").write_bytes(ca.public_bytes(serialization.Encoding.PEM))
    pem = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (tmp_path / "ca.key").write_bytes(key.private_bytes(*pem))
    authority = Authority.read(tmp_path / "ca.crt", tmp_path / "ca.key")
    csr = request("system:node:c", hosts=("c",))
    certificate = x509.load_pem_x509_certificate(authority.sign(csr, ["server auth"], datetime.timedelta(days=365)))
    certificate.verify_directly_issued_by(ca)
    assert certificate.subject == csr.subject and certificate.not_valid_after_utc <= ca.not_valid_after_utc
    assert list(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value) == [
        ExtendedKeyUsageOID.SERVER_AUTH
    ]
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier == b"mine"


def pem_of(user: str, *hosts: str) -> bytes:
    return request(user, hosts=hosts).public_bytes(serialization.Encoding.PEM)


def forged(pem: bytes) -> bytes:
    """The request with another name, which its key has not signed."""
    der = x509.load_pem_x509_csr(pem).public_bytes(serialization.Encoding.DER).replace(b"node:c", b"node:d")
    return x509.load_der_x509_csr(der).public_bytes(serialization.Encoding.PEM)


async def after_one_sync(directory: Path, conditions: str, **fields: object) -> CertificateSigningRequest:
    create_self_signed(directory, "ca")
    status = {"conditions": [{"type": type_} for type_ in conditions.split()]}
    csr = CertificateSigningRequest(metadata={"name": "x"}, spec={"groups": JOINING[1:], **fields}, status=status)
    api = core.Service(metadata={"name": "kubernetes", "namespace": "default"}, spec={"clusterIP": "10.96.0.1"})
    controller = CertificateController(environment(csr, api, *NODES), directory / "ca.crt", directory / "ca.key")
    await controller.sync("x")
    return controller.client.all(CertificateSigningRequest)[0]


@pytest.mark.parametrize(
    ("signer", "pem", "before", "after"),
    [
        (NODE, pem_of("system:node:c"), "", "Approved"),
        (NODE, pem_of("system:node:c"), "Approved", "Approved signed"),
        (NODE, pem_of("system:node:b"), "", "Denied"),
        (NODE, pem_of("system:node:c"), "Denied", "Denied"),
        (NODE, pem_of("system:node:c"), "Approved Failed", "Approved Failed"),
        (NODE, forged(pem_of("system:node:c")), "Approved", "Approved Failed"),
        (SERVING, pem_of("system:node:a", "192.0.2.1"), "", "Approved"),
        (SERVING, pem_of("system:node:a", "10.96.0.1"), "", "Denied"),
        (SERVING, pem_of("webhook"), "Approved", "Approved Failed"),
        (NODE, pem_of("ann"), "Approved", "Approved Failed"),
        (USER, pem_of("ann"), "", ""),
        (USER, pem_of("ann"), "Reviewed", "Reviewed"),
        (USER, pem_of("ann"), "Approved", "Approved signed"),
        ("example.com/other", pem_of("ann"), "Approved", "Approved"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,  # signatures differ between processes
)
async def test_only_an_approved_request_for_the_clusters_signers_is_signed(
    tmp_path: Path, signer: str, pem: bytes, before: str, after: str
) -> None:
    status = (await after_one_sync(tmp_path, before, signerName=signer, request=pem, username="system:node:a")).status
    assert [condition.type for condition in status.conditions] + ["signed"] * bool(status.certificate) == after.split()


@pytest.mark.parametrize(("requested_s", "expected_s"), [(600, 600), (0, 365 * 86400), (2**31 - 1, 365 * 86400)])
async def test_a_certificate_lasts_as_long_as_requested_and_at_most_a_year(
    tmp_path: Path, requested_s: int, expected_s: int
) -> None:
    csr = await after_one_sync(
        tmp_path, "Approved", signerName=USER, request=pem_of("ann"), expirationSeconds=requested_s
    )
    certificate = x509.load_pem_x509_certificate(csr.status.certificate)
    backdated_s = 300
    assert (
        certificate.not_valid_after_utc - certificate.not_valid_before_utc
    ).total_seconds() == backdated_s + expected_s
