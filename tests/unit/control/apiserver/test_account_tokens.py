"""A service account token authenticates to the HTTP API for as long as its account and pod exist."""

import asyncio
import base64
import json
import ssl
import time
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID
from support.waiting import until_async

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_name
from knarr.control.api.security import jointokens, nodecertificates, renewaltokens, revocations
from knarr.control.apiserver.main import Options, advertised_address, apiserver
from knarr.control.client import Client, errors
from knarr.formats import jwt
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import rbac_v1_pb2 as rbac
from knarr.protos.k8s.authentication_v1_pb2 import BoundObjectReference, TokenRequest, TokenReview, TokenReviewStatus
from knarr.protos.k8s.coordination_v1_pb2 import Lease

PODS = "/api/v1/namespaces/default/pods"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def signing(store: Any, authority: Any, make_server: Any, free_port: int) -> AsyncIterator[Any]:
    tls = authority.issue("kube-apiserver", "system:masters")
    server = make_server(store.url, tls, rest_listen=f"127.0.0.1:{free_port}", signing_key=tls.key)
    await server.start()
    yield server
    await server.stop()


@pytest.fixture
async def admin(signing: Any, authority: Any) -> AsyncIterator[Client]:
    async with Client(signing.address, authority.issue("kubernetes-admin", "system:masters")) as client:
        yield client


def pod(name: str, account: str) -> core.Pod:
    spec = {"containers": [{"name": "c", "image": "i"}], "serviceAccountName": account}
    return core.Pod(metadata={"name": name, "namespace": "default"}, spec=spec)


def bound_to(pod: core.Pod) -> TokenRequest:
    reference = BoundObjectReference(kind="Pod", apiVersion="v1", name=pod.metadata.name, uid=pod.metadata.uid)
    return TokenRequest(spec={"boundObjectRef": reference})


async def test_a_token_authenticates_as_its_service_account(signing: Any, admin: Client, authority: Any) -> None:
    await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    owner = await admin.create(pod("web", "robot"))
    token = (await admin.create_token("default", "robot", bound_to(owner))).status.token
    context = ssl.create_default_context(cafile=authority.ca)
    async with aiohttp.ClientSession(f"https://{signing.rest_listen}") as http:

        async def status(token: str) -> int:
            headers = {"Authorization": f"Bearer {token}"}
            async with http.get(PODS, headers=headers, ssl=context) as response:
                return response.status

        assert await status(token) == 403
        await admin.create(
            rbac.RoleBinding(
                metadata={"name": "robot", "namespace": "default"},
                subjects=[{"kind": "ServiceAccount", "name": "robot"}],
                roleRef={"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
            )
        )
        await admin.list(rbac.RoleBinding)  # wait for the caches to sync
        assert await status(token) == 200
        assert await status(token[:-4]) == 401
        assert await status("") == 403  # anonymous
        other_audience = TokenRequest(spec={"audiences": ["vault"]})
        assert await status((await admin.create_token("default", "robot", other_audience)).status.token) == 401
        await admin.delete(core.Pod, "web", "default", grace_period_seconds=0)
        await admin.list(core.Pod)
        assert await status(token) == 401


async def test_a_token_with_attestations_is_refused(admin: Client) -> None:
    await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    request = from_json({"spec": {"attestations": {"groups": ["apps"]}}}, TokenRequest)
    with pytest.raises(errors.Invalid, match=r"spec\.attestations: Forbidden"):
        await admin.create_token("default", "robot", request)


async def test_only_the_default_token_of_a_pod_is_valid_for_a_year(admin: Client) -> None:
    await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    bound = bound_to(await admin.create(pod("web", "robot"))).spec.boundObjectRef

    async def lifetimes(**spec: Any) -> tuple[int, int | None, int]:
        """Seconds until the token expires, until its ``warnafter``, and until the expiry in the response."""
        status = (await admin.create_token("default", "robot", TokenRequest(spec=spec))).status
        claims = json.loads(base64.urlsafe_b64decode(status.token.split(".")[1] + "=="))
        warn_after = claims["kubernetes.io"].get("warnafter")
        now = claims["iat"]
        return claims["exp"] - now, warn_after and warn_after - now, status.expirationTimestamp.seconds - now

    assert await lifetimes(expirationSeconds=3607, boundObjectRef=bound) == (365 * 86400, 3607, 3607)
    assert await lifetimes(expirationSeconds=3600, boundObjectRef=bound) == (3600, None, 3600)
    assert await lifetimes(expirationSeconds=3607) == (3607, None, 3607)
    assert await lifetimes(expirationSeconds=3607, boundObjectRef=bound, audiences=["vault"]) == (3607, None, 3607)


async def test_only_a_worker_without_heartbeats_authenticates_with_an_expired_certificate(
    signing: Any, admin: Client, authority: Any
) -> None:
    def token(user: str = "system:node:w", usage: Any = ExtendedKeyUsageOID.CLIENT_AUTH, **other: Any) -> str:
        key = nodecertificates.generate_key()
        expiry = datetime.now(UTC) - timedelta(days=9)
        certificate = (
            x509.CertificateBuilder().issuer_name(authority._certificate.subject)
            .subject_name(x509.Name.from_rfc4514_string(f"CN={user},O=system:nodes"))
            .public_key(key.public_key()).serial_number(1)
            .not_valid_before(expiry - timedelta(days=365)).not_valid_after(expiry)
            .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
            .sign(other.get("ca", authority._key), hashes.SHA256())
        )  # fmt: skip
        return renewaltokens.create(certificate, other.get("key", key), other.get("now", time.time()))

    async def status(token: str) -> int:
        await admin.list(core.Node)  # wait for the caches to sync
        headers = {"Authorization": f"Bearer {token}"}
        context = ssl.create_default_context(cafile=authority.ca)
        async with http.get("/api/v1/nodes/w", headers=headers, ssl=context) as response:
            return response.status

    async with aiohttp.ClientSession(f"https://{signing.rest_listen}") as http:
        assert await status(token()) == 401, "the node does not exist"
        await admin.create(core.Node(metadata={"name": "w"}))
        assert await status(token()) == 200
        unrelated_key = nodecertificates.generate_key()
        for invalid in (
            *(
                token(key=unrelated_key),
                token(ca=unrelated_key),
                token(now=time.time() - 3600),
                token(now=time.time() + 3600),
            ),
            *(token(user="ann"), token(usage=ExtendedKeyUsageOID.SERVER_AUTH), f"{renewaltokens.PREFIX}00.x"),
        ):
            assert await status(invalid) == 401
        heartbeat = {"renewTime": {"seconds": int(time.time())}}
        await admin.create(Lease(metadata={"name": "w", "namespace": "kube-node-lease"}, spec=heartbeat))
        assert await status(token()) == 503
        revoked = {revocations.KEY: json.dumps({"system:node:w": int(time.time())})}
        await admin.create(
            core.ConfigMap(metadata={"name": revocations.NAME, "namespace": "kube-system"}, data=revoked)
        )
        assert await status(token()) == 401


async def test_third_parties_can_verify_tokens(signing: Any, admin: Client, authority: Any) -> None:
    """With a TokenReview, or with the issuer's OIDC discovery documents."""
    account = await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    node = await admin.create(core.Node(metadata={"name": "n1"}))
    owner = await admin.create(pod("web", "robot"))
    await admin.bind("default", "web", "n1")
    token = (await admin.create_token("default", "robot", bound_to(owner))).status.token

    async def review(token: str, *audiences: str) -> TokenReviewStatus:
        return (await admin.create(TokenReview(spec={"token": token, "audiences": audiences}))).status

    result = await review(token)
    assert result.authenticated and result.user.username == "system:serviceaccount:default:robot"
    assert result.user.uid == account.metadata.uid and "system:serviceaccounts:default" in result.user.groups
    extra = {
        name.removeprefix("authentication.kubernetes.io/"): value.items for name, value in result.user.extra.items()
    }
    assert extra.pop("credential-id")[0].startswith("JTI=")
    assert extra == {
        "pod-name": ["web"],
        "pod-uid": [owner.metadata.uid],
        "node-name": ["n1"],
        "node-uid": [node.metadata.uid],
    }
    for_vault = (await admin.create_token("default", "robot", TokenRequest(spec={"audiences": ["vault"]}))).status.token
    assert (await review(for_vault, "vault", "other")).audiences == ["vault"]
    for rejected in (await review(for_vault), await review(token[:-4])):
        assert rejected.error and not rejected.authenticated and not rejected.user.username
    with pytest.raises(errors.BadRequest, match="token is required"):
        await review("")

    async with aiohttp.ClientSession(f"https://{signing.rest_listen}") as http:
        headers = {"Authorization": f"Bearer {token}"}
        context = ssl.create_default_context(cafile=authority.ca)
        async with http.get("/.well-known/openid-configuration", headers=headers, ssl=context) as response:
            document = await response.json()
        async with http.get(urlsplit(document["jwks_uri"]).path, headers=headers, ssl=context) as response:
            assert response.content_type == "application/jwk-set+json"
            (key,) = (await response.json(content_type=None))["keys"]
    header = json.loads(base64.urlsafe_b64decode(token.partition(".")[0] + "=="))
    assert header["kid"] == key["kid"]
    x, y = (int.from_bytes(base64.urlsafe_b64decode(key[name] + "=")) for name in "xy")
    public = ec.EllipticCurvePublicNumbers(x, y, ec.SECP256R1()).public_key()
    claims = jwt.decode(token, jwt.Signer(key["alg"], public, None), time.time())
    assert claims is not None and claims["iss"] == document["issuer"]


async def test_a_node_may_request_tokens_only_for_its_own_pods(signing: Any, admin: Client, authority: Any) -> None:
    await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    local_pod, other_pod = [await admin.create(pod(name, "robot")) for name in ("ours", "theirs")]
    await admin.bind("default", "ours", "n1")
    await admin.bind("default", "theirs", "n2")
    async with Client(signing.address, authority.issue("system:node:n1", "system:nodes")) as kubelet:
        issued = await kubelet.create_token("default", "robot", bound_to(local_pod))
        assert issued.status.token and issued.spec.expirationSeconds == 3600
        for request in (bound_to(other_pod), TokenRequest()):
            with pytest.raises(errors.Forbidden, match="run on it"):
                await kubelet.create_token("default", "robot", request)


async def test_an_invalid_token_request_is_rejected(signing: Any, admin: Client) -> None:
    await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    other = await admin.create(pod("web", "default"))
    with pytest.raises(errors.Forbidden, match="another service account"):
        await admin.create_token("default", "robot", bound_to(other))
    with pytest.raises(errors.Invalid, match="between 600"):
        await admin.create_token("default", "robot", TokenRequest(spec={"expirationSeconds": 60}))
    with pytest.raises(errors.NotFound):
        await admin.create_token("default", "nobody", TokenRequest())


async def test_every_namespace_gets_a_default_service_account_and_the_root_ca(
    signing: Any, admin: Client, authority: Any
) -> None:
    await admin.create(core.Namespace(metadata={"name": "blue"}))
    async with asyncio.timeout(60):
        async for event in admin.watch(core.ConfigMap, "blue"):
            assert event.object.data == {"ca.crt": authority.ca.read_text()}
            break
        await admin.delete(core.ServiceAccount, "default", "blue")
        async for account in admin.watch(core.ServiceAccount, "blue"):
            assert account.object.metadata.name == "default"
            break


@pytest.mark.parametrize(
    ("listen", "expected"),
    [
        ("", None),
        ("127.0.0.1:6443", None),
        ("0.0.0.0:6443,localhost:6443", None),
        ("127.0.0.1:6443,192.0.2.7:6444", ("192.0.2.7", 6444)),
        ("[::1]:1,[2001:db8::1]:2", ("2001:db8::1", 2)),
    ],
)
def test_the_advertised_address_is_reachable_from_pods(listen: str, expected: tuple[str, int] | None) -> None:
    assert advertised_address(listen) == expected


async def test_the_kubernetes_service_points_to_the_http_api_while_it_is_enabled(store: Any) -> None:
    for address, family in (("192.0.2.7", "IPv4"), ("2001:db8::1", "IPv6"), ("192.0.2.8", "IPv4")):
        listen = f"[{address}]:6443" if family == "IPv6" else f"{address}:6443"
        async with apiserver(Options((store.url,), "127.0.0.1:1", rest_listen=listen)) as registry:
            stored = await registry.get(by_name("endpoints"), "default", "kubernetes")
            assert (stored.subsets[0].addresses[0].ip, stored.subsets[0].ports[0].port) == (address, 6443)
            stored = await registry.get(by_name("endpointslices"), "default", "kubernetes")
            assert (stored.addressType, stored.endpoints[0].addresses, stored.ports[0].port) == (
                family,
                [address],
                6443,
            )
            service = await registry.get(by_name("services"), "default", "kubernetes")
            assert service.spec.ports[0].targetPort.intVal == 6443
    async with apiserver(Options((store.url,), "127.0.0.1:1")) as registry:
        assert not (await registry.get(by_name("endpoints"), "default", "kubernetes")).subsets
        assert not (await registry.get(by_name("endpointslices"), "default", "kubernetes")).endpoints


async def wait_for_object(
    client: Client, cls: Any, name: str, condition: Callable[[Any], Any], namespace: str = ""
) -> Any:
    """The object, or None if it does not exist, once it meets the condition."""

    async def matches() -> list[Any]:
        objects = (await client.list(cls, namespace, field_selector=f"metadata.name={name}")).items
        return [obj for obj in objects or [None] if condition(obj)]

    return (await until_async(matches, name))[0]


async def test_a_token_secret_is_populated_and_revoked(admin: Client) -> None:
    async def user_of(secret: core.Secret) -> str:
        await admin.list(core.Secret)  # the cache is up to date
        review = await admin.create(TokenReview(spec={"token": secret.data["token"].decode()}))
        return review.status.user.username

    async def populated() -> Any:
        return await wait_for_object(admin, core.Secret, "login", lambda secret: "token" in secret.data, "default")

    await admin.create(core.ServiceAccount(metadata={"name": "robot", "namespace": "default"}))
    metadata = {"name": "login", "namespace": "default", "annotations": {"kubernetes.io/service-account.name": "robot"}}
    manifest = core.Secret(metadata=metadata, type="kubernetes.io/service-account-token")
    await admin.create(manifest)
    first = await populated()
    assert first.data["namespace"] == b"default" and b"BEGIN CERTIFICATE" in first.data["ca.crt"]
    assert await user_of(first) == "system:serviceaccount:default:robot"

    await admin.patch(core.Secret, "login", {"data": {"token": None}}, "default")
    second = await populated()
    assert await user_of(second) and not await user_of(first)
    await admin.delete(core.Secret, "login", "default")
    assert not await user_of(second)

    await admin.create(manifest)
    await populated()
    await admin.delete(core.ServiceAccount, "robot", "default")
    await wait_for_object(admin, core.Secret, "login", lambda secret: secret is None, "default")


async def test_aggregated_roles_show_the_rules_that_they_select(admin: Client) -> None:
    provisioner = await admin.get(rbac.ClusterRole, "system:persistent-volume-provisioner")
    assert any("create" in rule.verbs and "persistentvolumes" in rule.resources for rule in provisioner.rules)

    view = await admin.get(rbac.ClusterRole, "view")
    labels = {"rbac.authorization.k8s.io/aggregate-to-view": "true"}
    rule = rbac.PolicyRule(verbs=["get"], apiGroups=["example.com"], resources=["widgets"])
    aggregation = {"clusterRoleSelectors": [{"matchLabels": labels}]}
    await admin.create(rbac.ClusterRole(metadata={"name": "monitoring"}, aggregationRule=aggregation))
    await admin.create(rbac.ClusterRole(metadata={"name": "widgets", "labels": labels}, rules=[rule, view.rules[0]]))
    await wait_for_object(admin, rbac.ClusterRole, "monitoring", lambda role: [*role.rules] == [rule, view.rules[0]])
    await wait_for_object(admin, rbac.ClusterRole, "view", lambda role: [*role.rules] == [*view.rules, rule])

    await admin.delete(rbac.ClusterRole, "widgets")
    await wait_for_object(admin, rbac.ClusterRole, "monitoring", lambda role: not role.rules)
    await wait_for_object(admin, rbac.ClusterRole, "view", lambda role: role.rules == view.rules)


async def test_a_bootstrap_token_must_match_an_unexpired_secret(signing: Any, admin: Client, authority: Any) -> None:
    valid, expired, unknown = (jointokens.generate() for _ in range(3))
    await admin.create(jointokens.to_secret(valid, None))
    await admin.create(jointokens.to_secret(expired, 1))
    await admin.list(core.Secret)  # wait for the caches to sync
    mistyped = jointokens.Token(valid.id, unknown.secret)
    context = ssl.create_default_context(cafile=authority.ca)
    async with aiohttp.ClientSession(f"https://{signing.rest_listen}") as http:
        for token, status in ((valid, 403), (expired, 401), (unknown, 401), (mistyped, 401)):
            async with http.get(PODS, headers={"Authorization": f"Bearer {token}"}, ssl=context) as response:
                assert response.status == status
