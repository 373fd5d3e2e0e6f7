"""Authorization: tables of requests and expected codes, run against knarr and, if it is on PATH, kube-apiserver."""

import asyncio
import base64
import json
import re
import shutil
import ssl
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import grpc
import pytest
import yaml
from google.protobuf.message_factory import GetMessageClass
from support.reservations import free_port

from knarr.control.api.kinds import SERVED, by_kind
from knarr.control.api.security import nodecertificates
from knarr.control.apiserver.rest import insight, paths, resources
from knarr.control.apiserver.rpc.decorators import SERVICE
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import cluster_pb2
from knarr.rpc.serving import open_channel

HERE = Path(__file__).parent
RBAC = "rbac.authorization.k8s.io"
SUBJECTS = {
    "root": ("root", "system:masters"),
    "scheduler": ("system:kube-scheduler",),
    "proxy": ("system:kube-proxy",),
    "impostor": ("system:node:n1", "people"),
    **{node: (f"system:node:{node}", "system:nodes") for node in ("n1", "n3", "old")},
}
NAMESPACE_ROLES = {
    "viewer": "view",
    "editor": "edit",
    "admin": "admin",
    "owner": "cluster-admin",
    "keeper": "one-secret",
}
CLUSTER_ROLES = {"roler": "role-writer", "trusted": "trusted-writer", "actor": "actor"}
PATHS = {
    "A/": "/api/v1/namespaces/a/",
    "B/": "/api/v1/namespaces/b/",
    "RBAC": f"/apis/{RBAC}/v1",
    "LEASES": "/apis/coordination.k8s.io/v1/namespaces",
    "NETWORK": "/apis/networking.k8s.io/v1",
    "SLICES": "/apis/resource.k8s.io/v1/resourceslices",
    "CSRS": "/apis/certificates.k8s.io/v1/certificatesigningrequests",
}
COLUMNS = ("nobody", "viewer", "editor", "admin", "n1", "scheduler")
LETTERS = {"get": "g", "list": "l", "create": "c", "update": "u", "patch": "p", "delete": "d", "deletecollection": "D"}


@pytest.fixture(params=["knarr", pytest.param("kubernetes", marks=pytest.mark.slow)])
def is_kubernetes(request: pytest.FixtureRequest) -> bool:
    return request.param == "kubernetes"


@pytest.fixture
def store_kind(request: pytest.FixtureRequest) -> str:
    is_kubernetes = "is_kubernetes" in request.fixturenames and request.getfixturevalue("is_kubernetes")
    return "etcd" if is_kubernetes else "raftstore"


def rows(name: str) -> list[str]:
    return [line for line in (HERE / name).read_text().splitlines() if line and not line.startswith("#")]


class Cluster:
    """An API server, and a certificate for each user."""

    def __init__(self, http: aiohttp.ClientSession, authority: Any, is_kubernetes: bool) -> None:
        self.http = http
        self.authority = authority
        self.is_kubernetes = is_kubernetes
        self.contexts = {"anonymous": ssl.create_default_context(cafile=authority.ca)}
        self.contexts["anonymous"].verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.uids: dict[str, str] = {}

    def expected(self, cell: str) -> str:
        return cell.split("/")[-1 if self.is_kubernetes else 0]

    async def send(self, user: str, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, str]:
        if user not in self.contexts:
            self.contexts[user] = self.authority.issue(*SUBJECTS.get(user, (user,))).client_context(["http/1.1"])
        headers["Content-Type"] = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = json.dumps(body) if body is not None else None
        async with self.http.request(method, path, data=data, headers=headers, ssl=self.contexts[user]) as response:
            return response.status, await response.text()

    async def create(self, obj: dict[str, Any]) -> None:
        metadata = obj["metadata"]
        path = paths.path_of(by_kind(obj["apiVersion"], obj["kind"]), metadata.get("namespace", ""))
        code, text = await self.send("root", "POST", path, obj)
        assert code in (201, 409), text  # knarr creates the default service accounts itself
        self.uids[metadata["name"]] = json.loads(text)["metadata"].get("uid", "")

    async def fill(self) -> None:
        for obj in yaml.safe_load((HERE / "objects.yaml").read_text()):
            await self.create(obj)
        for user, role in {**NAMESPACE_ROLES, **CLUSTER_ROLES}.items():
            kind, scope = ("RoleBinding", {"namespace": "a"}) if user in NAMESPACE_ROLES else ("ClusterRoleBinding", {})
            binding = {"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [{"kind": "User", "name": user}]}
            await self.create(
                {"apiVersion": f"{RBAC}/v1", "kind": kind, "metadata": {"name": user, **scope}, **binding}
            )

    def body(self, text: str) -> Any:
        """The object that a row describes."""
        match [*filter(None, re.split(r"[(,)]", text))] if re.fullmatch(r"[A-Z]+\(.*\)", text) else text:
            case ["CSR", user]:
                node = user.rpartition(":")[2]
                key = nodecertificates.generate_key()
                spec = nodecertificates.request_for(node, nodecertificates.CLIENT, key).spec
                request = base64.b64encode(spec.request).decode()
                csr_spec = {"request": request, "signerName": spec.signerName, "usages": [*spec.usages]}
                return {"metadata": {"name": node}, "spec": csr_spec}
            case ["TOKEN", pod, *audiences]:
                bound = {"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": self.uids[pod]}
                spec = {"boundObjectRef": bound, "audiences": audiences}
                return {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
            case ["VOLUME", node, claim]:
                text = f"""{{
                    metadata: {{name: of-{claim},
                        annotations: {{pv.kubernetes.io/provisioned-by: knarr.io/node-disk}}}},
                    spec: {{capacity: {{storage: 1Gi}}, accessModes: [ReadWriteOnce], local: {{path: /v}},
                        claimRef: {{namespace: a, name: {claim}, uid: {self.uids[claim]}}},
                        nodeAffinity: {{required: {{nodeSelectorTerms: [{{matchExpressions: [
                            {{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}]}}}}}}}}"""
        owner = f"{{apiVersion: v1, kind: Node, name: n1, uid: {self.uids['n1']}, controller: true}}"
        mirror = f"annotations: {{kubernetes.io/config.mirror: x}}, ownerReferences: [{owner}]"
        return yaml.safe_load(text.replace("POD", "{name: c, image: i}").replace("MIRROR", mirror))

    async def settle(self) -> None:
        """Wait for kube-apiserver's authorizers to see the last write. knarr needs no delay to allow a request."""
        await asyncio.sleep(0.3 if self.is_kubernetes else 0)
        await self.send("root", "GET", "/api/v1/namespaces")


@pytest.fixture
async def cluster(
    is_kubernetes: bool, store: Any, authority: Any, make_server: Any, tmp_path: Path
) -> AsyncIterator[Cluster]:
    port = free_port()
    tls = authority.issue("kube-apiserver")
    if is_kubernetes and shutil.which("kube-apiserver") is None:
        pytest.skip("kube-apiserver is not on PATH")
    async with aiohttp.ClientSession(f"https://127.0.0.1:{port}") as http:
        instance = Cluster(http, authority, is_kubernetes)
        if not is_kubernetes:
            server = make_server(store.url, tls, rest_listen=f"127.0.0.1:{port}", signing_key=tls.key)
            await server.start()
            try:
                await instance.fill()
                yield instance
            finally:
                await server.stop()
            return
        await store.wipe()  # kube-apiserver would keep knarr's built-in roles
        flags = f"""--etcd-servers={store.url} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
            --secure-port={port} --permit-address-sharing --endpoint-reconciler-type=none
            --tls-cert-file={tls.cert} --tls-private-key-file={tls.key} --client-ca-file={tls.ca} --allow-privileged
            --service-account-key-file={tls.cert} --service-account-signing-key-file={tls.key}
            --service-account-issuer=https://kubernetes.default.svc --service-cluster-ip-range=10.96.0.0/24
            --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction"""
        with (tmp_path / "log").open("wb") as log:
            process = subprocess.Popen(["kube-apiserver", *flags.split()], stdout=log, stderr=log)  # noqa: ASYNC220
        try:
            await prepare_kubernetes(instance)
            yield instance
        finally:
            process.kill()
            process.wait()


async def prepare_kubernetes(cluster: Cluster) -> None:
    """Wait for the server, and aggregate view, edit and admin, as its controllers would."""
    async with asyncio.timeout(100):
        while True:
            try:
                if (await cluster.send("root", "GET", "/readyz"))[0] == 200:
                    break
            except aiohttp.ClientError:
                pass
            await asyncio.sleep(0.2)
    rules = []
    roles = f"/apis/{RBAC}/v1/clusterroles"
    for name in ("view", "edit", "admin"):
        rules += json.loads((await cluster.send("root", "GET", f"{roles}/system:aggregate-to-{name}"))[1])["rules"]
        await cluster.send("root", "PATCH", f"{roles}/{name}", {"rules": rules})
    await cluster.fill()
    await cluster.settle()


@pytest.mark.slow
async def test_each_request_returns_the_expected_code(cluster: Cluster) -> None:
    mismatches = []
    for row in rows("requests.txt"):
        codes, user, method, path, rest = [*row.split(maxsplit=4), ""][:5]
        path = re.sub(f"^({'|'.join(PATHS)})", lambda match: PATHS[match[0]], path)
        if method == "GET":
            code, text = await cluster.send(user, method, path, **dict(header.split("=") for header in rest.split()))
        else:
            code, text = await cluster.send(user, method, path, cluster.body(rest))
            if code < 300:
                await cluster.settle()
        if str(code) != cluster.expected(codes):
            mismatches.append(f"{row[:150]}\n    {code} {text[:300]}")
    assert not mismatches, "\n".join(mismatches)


def routes() -> dict[str, list[tuple[str, str, str]]]:
    """The verbs, methods and paths of each resource and subresource. The paths name an object that does not exist."""
    by_resource: dict[str, list[tuple[str, str, str]]] = {}
    for kind in SERVED:
        for (method, level), (verb, _) in resources.ROUTES.items():
            is_subresource = level in kind.subresources
            if (is_subresource or level in ("collection", "object")) and method not in ("HEAD", "OPTIONS"):
                path = paths.path_of(kind, "a", "" if level == "collection" else "none") + is_subresource * f"/{level}"
                if (verb, kind.native) not in resources.NOT_SERVED:
                    by_resource.setdefault(kind.resource + is_subresource * f"/{level}", []).append(
                        (verb, method, path)
                    )
    return by_resource


async def allowed_verbs(cluster: Cluster, user: str, operations: list[tuple[str, str, str]]) -> str:
    """The letters of the verbs that the user is authorized for. The request bodies are invalid for every kind."""
    allowed = set()
    for verb, method, path in operations:
        code, text = await cluster.send(user, method, path, None if method == "GET" else 1)
        if code != 403 or " cannot " not in text:
            allowed.add(verb)
    return "".join(letter for verb, letter in LETTERS.items() if verb in allowed) or "-"


@pytest.mark.slow
async def test_each_user_has_the_listed_verbs_on_each_resource(cluster: Cluster) -> None:
    table = {resource: cells for resource, *cells in map(str.split, rows("resources.txt"))}
    mismatches = []
    for resource, operations in routes().items():
        allowed = await asyncio.gather(*(allowed_verbs(cluster, user, operations) for user in COLUMNS))
        if allowed != [cluster.expected(cell) for cell in table.get(resource, ())]:
            mismatches.append(" ".join((resource, *allowed)))
    assert not mismatches, "these rows are missing in resources.txt, or differ from it:\n" + "\n".join(mismatches)


def test_each_of_knarrs_own_routes_has_a_row() -> None:
    covered = {path.partition("?")[0] for row in rows("requests.txt") for path in row.split()[3:4]}
    assert {insight.ROOT + name for name in insight.ROUTES} <= covered


UNRESTRICTED_CALLS = {"Resources", "Definitions", "Version", "Moment", "Changes", "OpenPage", "ReadElsewhere"}
"""Calls that return no object, or authorize each object that they return."""
SECRETS = {"api_version": "v1", "kind": "Secret"}
NAMED = {"namespace": "a", "name": "s"}
POD_TARGET = {"namespace": "a", "pod": "p"}
PACKED = {
    "type_url": "/k8s.io.api.core.v1.Secret",
    "value": core.Secret(metadata=NAMED).SerializeToString(),
}
SELECTION = {"namespace": "a", "wanted": [{"type": "secrets", "names": ["s"]}]}
MANIFEST = {"namespace": "a", "manifests": [json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": NAMED})]}
PERMISSIONS = {
    **{
        name: f'{name.lower()} resource "secrets"'
        for name in ("Get", "List", "Watch", "Create", "Update", "Patch", "Delete")
    },
    **{name: f'create resource "pods/{name.lower()}"' for name in ("Exec", "Attach", "PortForward")},
    "DeleteCollection": 'deletecollection resource "secrets"',
    "Remove": 'delete resource "secrets"',
    "Bind": 'create resource "pods/binding"',
    "Evict": 'create resource "pods/eviction"',
    "Log": 'get resource "pods/log"',
    "CreateToken": 'create resource "serviceaccounts/token"',
}
"""What a call needs if Kubernetes' HTTP API has the same request."""
CALLS: dict[str, dict[str, Any]] = {
    **{name: {"type": SECRETS, **NAMED} for name in ("Get", "Patch", "Delete")},
    **{name: {"type": SECRETS} for name in ("List", "Watch", "DeleteCollection")},
    **{name: {"object": PACKED} for name in ("Create", "Update")},
    **{name: {"object": {**SECRETS, **NAMED}} for name in ("History", "Why", "Tree", "Trace")},
    **dict.fromkeys(("Tables", "WatchTables", "Documents", "Describe"), SELECTION),
    **dict.fromkeys(("Apply", "Remove"), MANIFEST),
    **dict.fromkeys(("Bind", "Evict"), POD_TARGET),
    **{name: {"start": {"target": POD_TARGET}} for name in ("Exec", "Attach")},
    "Log": {"target": POD_TARGET},
    "PortForward": {"start": POD_TARGET},
    "WorkloadImages": {},
    "CreateToken": {"namespace": "a", "request": {"type_url": "/k8s.io.api.authentication.v1.TokenRequest"}},
}


async def test_each_grpc_call_denies_a_user_without_a_role(store: Any, authority: Any, make_server: Any) -> None:
    server = make_server(store.url, authority.issue("kube-apiserver"))
    await server.start()
    try:
        responses = {}
        async with open_channel(server.address, authority.issue("nobody")) as channel:
            for method in cluster_pb2.DESCRIPTOR.services_by_name["Cluster"].methods:
                if method.name not in UNRESTRICTED_CALLS:
                    request = GetMessageClass(method.input_type)(**CALLS[method.name]).SerializeToString()
                    call = channel.stream_stream(f"/{SERVICE}/{method.name}")(iter([request]))
                    try:
                        responses[method.name] = str(await call.read())
                    except grpc.aio.AioRpcError as err:
                        responses[method.name] = err.details()
        denials = {name: f'User "nobody" cannot {PERMISSIONS.get(name, "")}' for name in responses}
        assert {name: text for name, text in responses.items() if denials[name] not in text} == {}
    finally:
        await server.stop()
