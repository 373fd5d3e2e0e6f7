"""Validation of trust bundles, pod certificates, and the volume sources that use them."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from support.signer import SIGNER, answered, certificate, issued

from knarr.control.api import meta
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.api.printers import printer_of
from knarr.control.api.security.pem import join_certificates
from knarr.control.api.validation import validate, validate_part, validate_update
from knarr.control.kubelet.pod_certificates import generate_key
from knarr.protos.k8s.certificates_v1_pb2 import ClusterTrustBundle, PodCertificateRequest
from knarr.protos.k8s.core_v1_pb2 import Pod

CA = certificate()
STUB = generate_key("ECDSAP256")[1]
OTHER_KEY = ec.generate_private_key(ec.SECP224R1())
WEAK_STUB = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(OTHER_KEY, hashes.SHA256())


def assert_reports(causes, expected):
    text = "\n".join(f"{cause.field}: {cause.message}" for cause in causes)
    assert expected in text if expected else not text


def bundle(name="roots", text=CA, signer=""):
    return ClusterTrustBundle(metadata={"name": name}, spec={"trustBundle": text, "signerName": signer})


def pod_request(**spec):
    identities = {f"{subject}{part}": "a" for subject in ("pod", "serviceAccount", "node") for part in ("Name", "UID")}
    spec = {"signerName": SIGNER, "stubPKCS10Request": STUB, **identities, **spec}
    request = PodCertificateRequest(metadata={"name": "r", "namespace": "a"}, spec=spec)
    set_defaults(request)
    return request


BUNDLES = {
    "": bundle(text=f"a comment\n{CA}\n{certificate('b')}".replace("\n", "\r\n")),
    "at least one trust anchor": bundle(text=CA[:-20]),
    "duplicate trust anchor (indices [0 1])": bundle(text=CA + CA),
    "entry 1 has bad block type: PRIVATE KEY": bundle(text=CA + CA.replace("CERTIFICATE", "PRIVATE KEY")),
    "has PEM block headers": bundle(text=CA.replace("-\n", "-\nKey: value\n\n", 1)),
    "does not parse": bundle(text=CA.replace("-\n", "-\nAAAA", 1)),
    "does not have the CA bit": bundle(text=certificate(is_ca=False)),
    "Too long": bundle(text=CA + " " * 2**20),
    'must not have ":"': bundle("example.com:pods:a"),
    "must be named with prefix example.com:pods:": bundle("example.com:other:a", signer=SIGNER),
    "RFC 1123": bundle("example.com:pods:a:b", signer=SIGNER),
    "fully qualified domain": bundle("pods:a", signer="pods"),
}


@pytest.mark.parametrize("expected", BUNDLES)
def test_a_bundle_holds_different_cas_under_its_signers_name(expected):
    assert_reports(validate(BUNDLES[expected]), expected)


def test_signers_and_requests_are_immutable():
    name = "example.com:pods:a"
    assert_reports(validate_update(bundle(name), bundle(name, signer=SIGNER)), "spec.signerName")
    assert_reports(validate_update(pod_request(podName="b"), pod_request()), "immutable")


def test_joined_certificates_lose_duplicates_and_other_text():
    other = certificate("b")
    key = generate_key("ED25519")[0].decode()
    assert join_certificates([f"note\n{CA}{key}", other + CA]).decode() == CA + other


REQUESTS = {
    "": {"maxExpirationSeconds": 91 * 86400, "unverifiedUserAnnotations": {"Example.com/a": "b"}},
    "range [3600, 7862400]": {"maxExpirationSeconds": 3599},
    "range [3600, 86400]": {"maxExpirationSeconds": 86401, "signerName": "a.kubernetes.io/b"},
    "spec.nodeUID": {"nodeUID": ""},
    "domain-prefixed": {"unverifiedUserAnnotations": {"a": "b"}},
    "valid PKCS#10": {"stubPKCS10Request": b"junk"},
    "invalid signature": {"stubPKCS10Request": STUB[:-1] + bytes([STUB[-1] ^ 1])},
    "must use curve": {"stubPKCS10Request": WEAK_STUB.public_bytes(Encoding.DER)},
}


@pytest.mark.parametrize("expected", REQUESTS)
def test_a_request_proves_that_it_has_an_accepted_key(expected):
    assert_reports(validate(pod_request(**REQUESTS[expected])), expected)


def check_answer(new, old, expected):
    assert_reports(validate_part(new, old, by_message(new), "status"), expected)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ""),
        ({"key": OTHER_KEY.public_key()}, "not issued to the requested public key"),
        ({"age_s": 400}, "within 5 minutes"),
        ({"lifetime_s": 3599}, "lifetime"),
        ({"lifetime_s": 86401}, "lifetime"),
        ({"refresh_s": 599}, "status.beginRefreshAt"),
        ({"refresh_s": 3001}, "status.beginRefreshAt"),
        ({"dns_name": "a..b"}, "DNSName"),
    ],
)
def test_an_issued_certificate_must_fit_the_request(options, expected):
    check_answer(issued(pod_request(), **options), pod_request(), expected)


def test_a_request_gets_exactly_one_answer():
    pending = pod_request()
    done = issued(pending)
    check_answer(answered(pending, "Denied"), pending, "")
    check_answer(answered(pending, "Approved"), pending, "Unsupported value")
    check_answer(answered(done, "Failed"), pending, "at most one")
    check_answer(issued(pending), done, "immutable after")
    check_answer(pending, done, "immutable after")
    assert printer_of(by_message(done)).row(done, 0, False) == ["r", "a", "a", "a", SIGNER, "Issued"]
    wrong = meta.copy_of(done)
    wrong.status.notAfter.seconds += 1
    check_answer(wrong, pending, "status.notAfter")
    wrong.status.certificateChain += CA.replace("CERTIFICATE", "PRIVATE KEY")
    check_answer(wrong, pending, "CERTIFICATE PEM blocks")
    wrong.status.conditions[0].type = "Denied"
    check_answer(wrong, pending, "must be empty")


KEY = {"signerName": SIGNER, "keyType": "ED25519", "keyPath": "key"}


@pytest.mark.parametrize(
    ("kind", "source", "expected"),
    [
        ("podCertificate", KEY, ""),
        ("podCertificate", KEY | {"keyType": "RSA2048"}, "keyType: Unsupported"),
        ("podCertificate", KEY | {"keyPath": ""}, "at least one of"),
        ("podCertificate", KEY | {"keyPath": "../key"}, "keyPath: Invalid"),
        ("podCertificate", KEY | {"certificateChainPath": "key"}, "conflicting duplicate"),
        ("podCertificate", KEY | {"maxExpirationSeconds": 0}, ">= 3600"),
        ("podCertificate", KEY | {"signerName": ""}, "signerName: Required"),
        ("clusterTrustBundle", {"name": "example.com:pods:a", "path": "ca"}, ""),
        ("clusterTrustBundle", {"name": "a,b=c", "path": "ca"}, "not a valid clustertrustbundlename"),
        ("clusterTrustBundle", {"name": "a", "labelSelector": {}, "path": "ca"}, "must be unset"),
        ("clusterTrustBundle", {"signerName": "a", "path": "ca"}, "fully qualified"),
        ("clusterTrustBundle", {"path": "ca"}, "either name or signerName"),
    ],
)
def test_volume_sources(kind, source, expected):
    volume = {"name": "v", "volumeSource": {"projected": {"sources": [{kind: source}]}}}
    spec = {"containers": [{"name": "c", "image": "i"}], "volumes": [volume]}
    pod = Pod(metadata={"name": "p", "namespace": "a"}, spec=spec)
    set_defaults(pod)
    assert_reports(validate(pod), expected)
