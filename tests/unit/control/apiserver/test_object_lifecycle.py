"""The lifecycle, over HTTP, of kinds that are served but have no controller; invalid objects are rejected by field.

``lives/GROUP.yaml`` has one document per kind: a valid ``object``, a valid ``change`` to it, and a ``status``. The
patches in ``refused`` make a new object invalid; those in ``fixed`` are rejected only in an update. Each key is the
field that the server must report.
"""

import base64
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from knarr.control.api.codec import from_json, to_envelope
from knarr.control.api.kinds import by_kind
from knarr.control.apiserver.rest.negotiation import PROTOBUF
from knarr.control.apiserver.rest.paths import path_of
from knarr.control.client import Client, errors
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.rbac_v1_pb2 import ClusterRole, ClusterRoleBinding

MERGE = "application/merge-patch+json"
CASES_DIR = Path(__file__).with_name("lifecycles")


def certificate_request(*groups: str) -> str:
    """A PKCS #10 request in its JSON encoding."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = [*(x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in groups)]
    subject.append(x509.NameAttribute(NameOID.COMMON_NAME, "alice"))
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name(subject)).sign(key, hashes.SHA256())
    return base64.b64encode(csr.public_bytes(serialization.Encoding.PEM)).decode()


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def http(store: Any, make_server: Any, free_port: int) -> AsyncIterator[aiohttp.ClientSession]:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as session:
        yield session
    await server.stop()


async def call(http: aiohttp.ClientSession, method: str, path: str, body: Any = None, type_: str = "") -> Any:
    """(status, JSON) of a request."""
    headers = {"Content-Type": type_ or "application/json"}
    async with http.request(method, path, data=json.dumps(body) if body else None, headers=headers) as response:
        return response.status, await response.json(content_type=None)


def merge_patch(manifest: Any, change: Any) -> Any:
    """Apply a JSON merge patch."""
    if not isinstance(change, dict):
        return change
    result = dict(manifest) if isinstance(manifest, dict) else {}
    for name, value in change.items():
        result.pop(name, None) if value is None else result.update({name: merge_patch(result.get(name), value)})
    return result


def contains(actual: Any, expected: Any) -> bool:
    """Whether an object contains everything in ``expected``. None stands for an absent field."""
    if isinstance(expected, dict):
        return all(contains(actual.get(name), value) for name, value in expected.items())
    if isinstance(expected, list):
        return len(actual) == len(expected) and all(map(contains, actual, expected, strict=False))
    return bool(actual == expected)


def assert_invalid(path: str, response: tuple[int, Any]) -> None:
    """Assert that the response reports the field ``path`` as invalid."""
    status, failure = response
    assert status == 422 and path in [cause["field"] for cause in failure["details"]["causes"]], failure


@pytest.mark.slow
@pytest.mark.parametrize("file", sorted(CASES_DIR.glob("*.yaml")), ids=lambda path: path.stem)
async def test_object_lifecycle_over_http(http: aiohttp.ClientSession, file: Path) -> None:
    for case in yaml.safe_load_all(file.read_text()):
        manifest = case["object"]
        change = case.get("change", {"metadata": {"annotations": {"changed": "yes"}}})
        kind = by_kind(manifest["apiVersion"], manifest["kind"])
        name = manifest["metadata"]["name"]
        collection = path_of(kind, "default")
        object_path = f"{collection}/{name}"

        for path, invalid in case.get("refused", {}).items():
            assert_invalid(path, await call(http, "POST", collection, merge_patch(manifest, invalid)))
        status, created = await call(http, "POST", collection, manifest)
        assert status == 201 and contains(created, manifest), created
        version = created["metadata"]["resourceVersion"]
        assert (await call(http, "GET", object_path)) == (200, created)
        assert name in [item["metadata"]["name"] for item in (await call(http, "GET", collection))[1]["items"]]

        created["metadata"]["labels"] = {"a": "b"}
        async with http.put(
            object_path, data=to_envelope(from_json(created)), headers={"Content-Type": PROTOBUF}
        ) as response:
            assert response.status == 200 and (await response.json())["metadata"]["labels"] == {"a": "b"}
        status, patched = await call(http, "PATCH", object_path, change, MERGE)
        assert status == 200 and contains(patched, change), patched
        head = {name: manifest[name] for name in ("apiVersion", "kind")}
        config = {**head, "metadata": {"name": name, "annotations": {"applied": "yes"}}}
        status, applied = await call(
            http, "PATCH", f"{object_path}?fieldManager=test", config, "application/apply-patch+yaml"
        )
        assert status == 200 and contains(applied, change) and applied["metadata"]["annotations"]["applied"], applied
        for path, invalid in case.get("fixed", {}).items():
            assert_invalid(path, await call(http, "PATCH", object_path, invalid, MERGE))
        if "status" in case:
            status, body = await call(http, "PATCH", f"{object_path}/status", {"status": case["status"]}, MERGE)
            assert status == 200 and contains(body["status"], case["status"]), body

        assert (await call(http, "DELETE", f"{collection}?labelSelector=a%3Db"))[0] == 200
        assert (await call(http, "GET", object_path))[0] == 404
        events: list[str] = []
        async with http.get(f"{collection}?watch=true&resourceVersion={version}&timeoutSeconds=60") as response:
            while "DELETED" not in events and (line := await response.content.readline()):
                events.append(json.loads(line)["type"])
        assert events == ["MODIFIED"] * (4 if "status" in case else 3) + ["DELETED"]


async def test_every_cluster_has_the_mandatory_flows(http: aiohttp.ClientSession) -> None:
    group = "/apis/flowcontrol.apiserver.k8s.io/v1"
    for plural in ("flowschemas", "prioritylevelconfigurations"):
        items = (await call(http, "GET", f"{group}/{plural}"))[1]["items"]
        assert {item["metadata"]["name"] for item in items} >= {"catch-all", "exempt", "global-default"}


async def test_both_event_apis_serve_the_same_objects(http: aiohttp.ClientSession) -> None:
    events = "/apis/events.k8s.io/v1/namespaces/default/events"
    core = "/api/v1/namespaces/default/events"
    manifest = next(yaml.safe_load_all(CASES_DIR.joinpath("events.yaml").read_text()))["object"]
    async with http.get(f"{events}?watch=true&fieldSelector=regarding.name%3Dweb&timeoutSeconds=30") as response:
        created = (await call(http, "POST", events, manifest))[1]
        stored = (await call(http, "GET", f"{core}/web.1"))[1]
        assert (stored["metadata"]["uid"], stored["message"]) == (created["metadata"]["uid"], "It runs.")
        assert (await call(http, "PATCH", f"{core}/web.1", {"message": "It ran."}, MERGE))[0] == 200
        await call(http, "DELETE", f"{core}/web.1")
        seen = [json.loads(await response.content.readline()) for _ in range(3)]
    assert [(event["type"], event["object"]["note"]) for event in seen] == [
        ("ADDED", "It runs."),
        ("MODIFIED", "It ran."),
        ("DELETED", "It ran."),
    ]
    async with http.get(events, headers={"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}) as response:
        assert "Reason" in [column["name"] for column in (await response.json(content_type=None))["columnDefinitions"]]


async def test_csr_approval_requires_permission_for_the_signer(store: Any, make_server: Any, authority: Any) -> None:
    server = make_server(store.url, authority.issue("kube-apiserver", "system:masters"))
    await server.start()
    async with (
        Client(server.address, authority.issue("kubernetes-admin", "system:masters")) as admin,
        Client(server.address, authority.issue("alice")) as alice,
    ):
        resources = [f"certificatesigningrequests{part}" for part in ("", "/approval", "/status")]
        everything = [{"verbs": ["*"], "apiGroups": ["certificates.k8s.io"], "resources": resources}]
        await admin.create(ClusterRole(metadata={"name": "asks"}, rules=everything))
        reference = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "asks"}
        subjects = [{"kind": "User", "name": "alice"}]
        await admin.create(ClusterRoleBinding(metadata={"name": "asks"}, subjects=subjects, roleRef=reference))

        spec = {"signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"], "username": "root"}
        request = base64.b64decode(certificate_request())
        created = await alice.create(
            CertificateSigningRequest(metadata={"name": "a"}, spec={**spec, "request": request})
        )
        assert (created.spec.username, list(created.spec.groups)) == ("alice", ["system:authenticated"])
        created.status.conditions.add(type="Approved", status="True")
        with pytest.raises(errors.Forbidden, match="not permitted to approve requests with signerName"):
            await alice.update_approval(created)
        with pytest.raises(errors.Forbidden, match="only the subresource approval"):
            await admin.update_status(created)
        approved = await admin.update_approval(created)
        assert approved.status.conditions[0].lastUpdateTime.seconds
        approved.status.conditions[0].type = "Denied"
        with pytest.raises(errors.Invalid, match="may not remove a condition of type Approved"):
            await admin.update_approval(approved)
        masters = base64.b64decode(certificate_request("system:masters"))
        with pytest.raises(errors.Forbidden, match="system:masters group is not allowed"):
            await admin.create(CertificateSigningRequest(metadata={"name": "b"}, spec={**spec, "request": masters}))
    await server.stop()
