"""knarr and kube-apiserver send the same bytes, apart from known_differences.yaml.

test_generated_requests.py compares parsed objects. This file compares what a parser hides: headers, framing and the
layout of the text for the requests in wire.yaml, the discovery and OpenAPI documents, and the TLS handshake.
"""

import gzip
import json
import re
import stat
import subprocess
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPResponse
from pathlib import Path
from string import Template
from typing import Any, NamedTuple

import pytest
import yaml
from support.envtest import ControlPlane, reference_plane
from support.known_differences import leaves, unexpected
from support.waiting import until

pytestmark = [pytest.mark.needs("kube-apiserver", "openssl"), pytest.mark.timeout(600)]

REQUESTS = yaml.safe_load(Path(__file__).with_name("wire.yaml").read_text())
VARIABLES = {
    "MAPS": "/api/v1/namespaces/wire/configmaps",
    "MAP": "/api/v1/namespaces/wire/configmaps/small",
    "LARGE": "/api/v1/namespaces/default/configmaps/large",
    "BOATS": "/apis/wire.test/v1/namespaces/wire/boats",
    "BOAT": "/apis/wire.test/v1/namespaces/wire/boats/skiff",
    "LEASE": "/apis/coordination.k8s.io/v1/namespaces/wire/leases/held",
    "SET": "/apis/apps/v1/namespaces/wire/replicasets/web",
    "PROTOBUF": "application/vnd.kubernetes.protobuf",
    "TABLE": "application/json;as=Table;v=v1;g=meta.k8s.io",
    "METADATA": "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
    "AGGREGATED": "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
    "APPLY": "Content-Type: application/apply-patch+yaml",
    "STRATEGIC": "Content-Type: application/strategic-merge-patch+json",
}
OBJECTS = {
    "/api/v1/namespaces/wire": "{apiVersion: v1, kind: Namespace}",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/boats.wire.test": """
        apiVersion: apiextensions.k8s.io/v1
        kind: CustomResourceDefinition
        spec:
          group: wire.test
          scope: Namespaced
          names: {kind: Boat, plural: boats, shortNames: [bt]}
          versions:
          - name: v1
            served: true
            storage: true
            subresources: {status: {}, scale: {specReplicasPath: .spec.oars, statusReplicasPath: .status.oars}}
            schema:
              openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {oars: {type: integer}}}}}
    """,
    VARIABLES["MAP"]: "{apiVersion: v1, kind: ConfigMap, metadata: {labels: {size: small}}, data: {text: <é>}}",
    VARIABLES["LARGE"]: f"{{apiVersion: v1, kind: ConfigMap, data: {{text: {'x' * 200_000}}}}}",
    VARIABLES["BOAT"]: "{apiVersion: wire.test/v1, kind: Boat, spec: {oars: 2}}",
    VARIABLES["LEASE"]: "{apiVersion: coordination.k8s.io/v1, kind: Lease}",
    VARIABLES["SET"]: """
        apiVersion: apps/v1
        kind: ReplicaSet
        spec:
          selector: {matchLabels: {app: web}}
          template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web}]}}
    """,
}
VOLATILE = re.compile(
    r"\w{8}(-\w{4}){3}-\w{12}|2\d{3}-[\d-]{5}T[\d:]{8}Z|(?<=resourceVersion=')\d+|\b(\d+[hms])+\b"
    r"|\b[0-9A-F]{32,}\b|\w{3}, \d\d \w{3} \d{4} [\d:]{8} GMT|[\d.]{7,}:\d+"
)
"""UIDs, times, resource versions, addresses, ages, hashes and the dates of headers."""
DESCRIBES_SERVER = re.compile(r"/(version|metrics|openapi/.*|openid/.*|apis/?|apis/[^/]+/v1|)(\?|$)")
"""The paths whose content is not compared with a request: it differs by design, or has a test of its own."""
METHODS = ("get", "put", "post", "delete", "options", "head", "patch")


class Response(NamedTuple):
    head: HTTPResponse
    body: bytes


@pytest.fixture(scope="module")
def planes(assets: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ControlPlane, ControlPlane]]:
    """knarr and kube-apiserver, with the same objects."""
    with reference_plane(assets, tmp_path_factory.mktemp("reference")) as reference, ControlPlane(assets) as ours:
        for plane in (ours, reference):
            for path, manifest in OBJECTS.items():
                store(plane, path, yaml.safe_load(manifest))
            until(lambda: "wire.test/v1" in send(plane, "GET /openapi/v3").body.decode())  # noqa: B023
            until(lambda: "wire.test/v1" in send(plane, "GET /openapi/v2").body.decode())  # noqa: B023
        yield ours, reference


def store(plane: ControlPlane, path: str, obj: dict) -> None:
    """Create an object as soon as its kind and its namespace exist."""
    obj.setdefault("metadata", {})["name"] = path.rpartition("/")[2]
    until(lambda: plane.request("PATCH", f"{path}?fieldManager=owner", obj, "application/apply-patch+yaml")[0] < 300)


def send(plane: ControlPlane, line: str) -> Response:
    """Send a request in the notation of wire.yaml. One with credentials in a header has no certificate."""
    start, *parts = Template(line).substitute(VARIABLES).split(" | ")
    method, path = start.split(" ")
    headers = {"User-Agent": "suite"}
    body = None
    if parts and parts[-1].startswith("{"):
        body = parts.pop().encode()
        headers["Content-Type"] = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers.update(part.split(": ", 1) for part in parts)
    with closing(plane.connect(as_admin="Authorization" not in headers)) as connection:
        connection.request(method, path, body, headers, encode_chunked="Transfer-Encoding" in headers)
        head = connection.getresponse()
        if "watch" not in path or "timeoutSeconds" in path:
            return Response(head, head.read())
        with closing(head):
            return Response(head, head.readline())


def parse(response: Response) -> tuple[Any, str]:
    """The content of a response, and the layout of its text."""
    body = response.body
    if response.head.getheader("Content-Encoding") == "gzip":
        body = gzip.decompress(body)
    type_ = response.head.getheader("Content-Type", "")
    if "protobuf" in type_ or not body:
        return {}, "binary" if body else "empty"
    text = body.decode()
    if "yaml" in type_:
        return [yaml.safe_load(text)], "YAML"
    if "json" not in type_:
        return text, "text"
    values = []
    rest = text
    while rest.strip():
        value, end = json.JSONDecoder().raw_decode(rest.lstrip())
        values.append(value)
        rest = rest.lstrip()[end:]
    return values, layout_of(text, values)


def layout_of(text: str, values: list[Any]) -> str:
    """How JSON values are written, whatever the escapes in their strings."""
    strings = re.compile(r'"(?:[^"\\]++|\\.)*+"')
    skeleton = strings.sub('""', text)
    for name, options in {"compact": {"separators": (",", ":")}, "indented": {"indent": 2}}.items():
        for end in ("", "\n"):
            if skeleton == strings.sub('""', "".join(json.dumps(value, **options) + end for value in values)):
                return f"{name} JSON and {end!r}"
    return f"JSON like {text[:60]!r}"


def aspects(plane: ControlPlane, line: str) -> dict[str, set[str]]:
    """The parts of the response to a request."""
    response = send(plane, line)
    content, layout = parse(response)
    headers = {name.lower(): value for name, value in response.head.getheaders()}
    length = headers.pop("content-length", None)
    is_chunked = headers.pop("transfer-encoding", None) == "chunked"
    # Go sends a body in chunks once it exceeds a buffer, so only a watch must have them.
    framing = "chunks" if is_chunked and "watch" in line else "delimited" if is_chunked or length else "none"
    if response.head.status == 200 and (DESCRIBES_SERVER.match(line.split(" ")[1]) or "$AGGREGATED" in line):
        content = {}
    parts = {
        "status": {str(response.head.status)},
        "headers": {f"{name}: {value}" for name, value in headers.items()},
        "framing": {framing},
        "layout": {layout},
        "content": leaves(content),
    }
    return {aspect: {VOLATILE.sub("0", value) for value in values} for aspect, values in parts.items()}


def compare(subject: str, ours: set[str], theirs: set[str]) -> Iterator[str]:
    if ours != theirs:
        yield f"{subject}: knarr {sorted(ours - theirs)}, Kubernetes {sorted(theirs - ours)}"


def check(comparison: str, found: list[str], reference: ControlPlane) -> None:
    version = "{major}.{minor}".format_map(reference.call("GET", "/version")).rstrip("+")
    problems = unexpected(comparison, found, is_complete=True, version=version)
    assert not problems, "\n".join(problems)


def differences(planes: tuple[ControlPlane, ControlPlane], line: str) -> Iterator[str]:
    ours, theirs = (aspects(plane, line) for plane in planes)
    for aspect in ours if ours["status"] == theirs["status"] else ["status"]:
        yield from compare(f"{aspect} of {line}", ours[aspect], theirs[aspect])


def test_responses_have_the_headers_framing_and_layout_of_kubernetes(planes: tuple[ControlPlane, ControlPlane]) -> None:
    found = [text for group in REQUESTS.values() for line in group for text in differences(planes, line)]
    check("wire", found, planes[1])


def resources(plane: ControlPlane) -> dict[str, set[str]]:
    """What the plain and the aggregated discovery report about each resource."""
    found = {}
    for root in ("/api", "/apis"):
        for group in json.loads(send(plane, f"GET {root} | Accept: $AGGREGATED").body)["items"]:
            for version in group["versions"]:
                path = "/".join(filter(None, (root, group["metadata"].get("name"), version["version"])))
                for resource in version["resources"]:
                    for subresource in resource.pop("subresources", ()):
                        found[f"aggregated {path} {resource['resource']}/{subresource['subresource']}"] = subresource
                    found[f"aggregated {path} {resource['resource']}"] = resource
                for resource in plane.call("GET", path)["resources"]:
                    found[f"plain {path} {resource['name']}"] = resource
    return {name: leaves(entry) for name, entry in found.items()}


def compare_entries(ours: dict[str, set[str]], theirs: dict[str, set[str]]) -> Iterator[str]:
    for name in sorted(ours.keys() | theirs.keys()):
        if name in ours and name in theirs:
            yield from compare(name, ours[name], theirs[name])
        else:
            yield f"{name}: only {'knarr' if name in ours else 'Kubernetes'}"


def test_discovery_has_the_resources_of_kubernetes(planes: tuple[ControlPlane, ControlPlane]) -> None:
    check("discovery", [*compare_entries(*map(resources, planes))], planes[1])


def operations(document: dict) -> dict[str, set[str]]:
    """What a generator of clients reads about each operation of an OpenAPI document, in version 2 or 3."""
    found = {}
    for path, item in document["paths"].items():
        for method in item.keys() & METHODS:
            operation = dict(item[method])
            listed = [*item.get("parameters", ()), *operation.pop("parameters", ())]
            shared = document.get("parameters", {})
            parameters = [shared[entry["$ref"].rpartition("/")[2]] if "$ref" in entry else entry for entry in listed]
            operation["parameters"] = {f"{parameter['in']}.{parameter['name']}": parameter for parameter in parameters}
            for member in operation.keys() & ("consumes", "produces"):
                operation[member] = dict.fromkeys(operation[member], True)
            found[f"{method} {path}"] = {leaf for leaf in leaves(operation) if ".description=" not in leaf}
    return found


def unresolved(document: dict) -> set[str]:
    """The references of a document that lead nowhere."""
    schemas = document.get("definitions") or document["components"]["schemas"]
    names = re.findall(r'"\$ref": "#/[\w/]+/([^"]+)"', json.dumps(document))
    return set(names) - schemas.keys() - document.get("parameters", {}).keys()


def test_openapi_has_the_operations_of_kubernetes(planes: tuple[ControlPlane, ControlPlane]) -> None:
    found = []
    for path in ("v2", "v3/api/v1", "v3/apis/apps/v1", "v3/apis/wire.test/v1"):
        ours, theirs = (plane.call("GET", f"/openapi/{path}") for plane in planes)
        assert not unresolved(ours)
        found += [f"{path} {text}" for text in compare_entries(operations(ours), operations(theirs))]
    check("openapi", found, planes[1])


def test_a_strategic_patch_of_the_wrong_type_is_refused_in_the_words_of_kubernetes(
    planes: tuple[ControlPlane, ControlPlane],
) -> None:
    for patch in ('{"metadata": {"labels": "text"}}', '{"metadata": {"finalizers": true}}', '{"spec": 1}'):
        ours, theirs = (json.loads(send(plane, f"PATCH $SET | $STRATEGIC | {patch}").body) for plane in planes)
        words = theirs["message"][theirs["message"].index("cannot") :]
        assert ours["message"].endswith(words)
        assert ours["details"]["causes"][0]["message"].endswith(words)


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
def test_the_handshake_names_the_client_ca(planes: tuple[ControlPlane, ControlPlane], version: str) -> None:
    def names(plane: ControlPlane) -> str:
        command = ["openssl", "s_client", version, "-connect", f"127.0.0.1:{plane.port}"]
        output = subprocess.run(command, input="", capture_output=True, text=True, check=False).stdout
        return re.search(r"(?m)^.* client certificate CA names.*\n.*", output)[0]

    assert names(planes[0]) == names(planes[1])


def test_an_empty_certificate_directory_gets_a_self_signed_certificate(assets: Path, tmp_path: Path) -> None:
    """kube-apiserver 1.34.3 creates the directory, keeps the key private, and reuses both files."""
    directory = tmp_path / "new"
    plane = ControlPlane(assets, f"--cert-dir={directory}", serving_ca=directory / "apiserver.crt")
    with plane:
        certificate = plane.ca.read_bytes()
    assert stat.S_IMODE((directory / "apiserver.key").stat().st_mode) == 0o600
    with plane:
        assert plane.ca.read_bytes() == certificate


def test_the_audit_log_has_the_id_of_the_response(assets: Path, tmp_path: Path) -> None:
    log = tmp_path / "audit.log"
    with ControlPlane(assets, f"--audit-log-path={log}") as plane:
        audit_id = send(plane, "GET /api/v1/namespaces").head.getheader("Audit-Id")
    assert audit_id in [json.loads(line)["auditID"] for line in log.read_text().splitlines()]
