"""knarr and kube-apiserver respond alike to generated requests, apart from known_differences.yaml.

Each request changes one field of an object in the directory ``generated``, or compiles or runs one of its CEL rules.
All are dry runs, so they are independent of each other. The reference is the kube-apiserver on PATH.
"""

import json
import re
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml
from support.api_mutations import mutate, mutations, without_dumps
from support.envtest import ControlPlane, reference_plane
from support.known_differences import leaves, unexpected
from support.waiting import until

pytestmark = pytest.mark.needs("kube-apiserver")

INPUT = {file.stem: yaml.safe_load(file.read_text()) for file in Path(__file__).with_name("generated").glob("*.yaml")}
OBJECTS = [*INPUT["custom"], *INPUT["workloads"], *INPUT["cluster"]]
FACTS = ("enum", *(f"x-kubernetes-{name}" for name in ("list-type", "list-map-keys", "map-type", "patch-merge-key")))
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
APPLY = "application/apply-patch+yaml"
MERGE = "application/merge-patch+json"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
SEED = 1
GATES = [
    "ContainerRestartRules",
    "DRAConsumableCapacity",
    "DRADeviceBindingConditions",
    "DRADeviceTaints",
    "DRAExtendedResource",
    "DRAPartitionableDevices",
    "EnvFiles",
    "HostnameOverride",
    "HPAConfigurableTolerance",
    "ImageVolume",
    "MaxUnavailableStatefulSet",
    "MutableCSINodeAllocatableCount",
    "RelaxedServiceNameValidation",
    "ResourceHealthStatus",
    "StrictIPCIDRValidation",
]
"""Enabled by default in 1.37, which knarr follows, but not yet in 1.34."""
VOLATILE = re.compile(
    r'\w{8}(-\w{4}){3}-\w{12}|2\d{3}-[\d-]{5}T[\d:]{8}Z|10\.0\.0\.\d+|(?<="resourceVersion": ")\d+|\b3[012]\d{3}\b'
)
"""UIDs, times, cluster IPs, resource versions and node ports."""


class Request(NamedTuple):
    method: str
    path: str
    body: Any = None
    content_type: str = "application/json"
    accept: str = "application/json"


class Server:
    """A persistent connection to a control plane."""

    def __init__(self, plane: ControlPlane) -> None:
        self.connection = plane.connect()

    def send(self, request: Request) -> tuple[int, Any, list[str]]:
        headers = {"Content-Type": request.content_type, "Accept": request.accept, "User-Agent": "suite"}
        self.connection.request(request.method, request.path, request.body and json.dumps(request.body), headers)
        response = self.connection.getresponse()
        text = response.read()
        return response.status, json.loads(text) if text[:1] == b"{" else {}, response.headers.get_all("Warning", [])

    def get(self, path: str) -> dict:
        """The response to a GET, as soon as the path is served."""
        request = Request("GET", path)
        return until(lambda: (response := self.send(request))[0] == 200 and response[1], path)

    def collection(self, obj: dict) -> str:
        def find() -> list[dict]:
            return [item for item in self.get(group_path(obj))["resources"] if item["kind"] == obj["kind"]]

        resource = until(find)[0]
        namespace = obj["metadata"].get("namespace", "default")
        return group_path(obj) + f"/namespaces/{namespace}" * resource["namespaced"] + f"/{resource['name']}"

    def store(self, obj: dict) -> None:
        self.get(f"/api/v1/namespaces/{obj['metadata'].get('namespace', 'default')}")
        url = f"{self.collection(obj)}/{obj['metadata']['name']}"
        code, body, _ = self.send(Request("PATCH", f"{url}?fieldManager=owner", without_status(obj), APPLY))
        if code == 201 and "status" in obj:
            code, body, _ = self.send(Request("PATCH", f"{url}/status", {"status": obj["status"]}, MERGE))
        assert code < 300, body["message"]


def group_path(obj: dict) -> str:
    return f"/{'apis' if '/' in obj['apiVersion'] else 'api'}/{obj['apiVersion']}"


def without_status(obj: dict) -> dict:
    return {key: value for key, value in obj.items() if key != "status"}


def renamed(obj: dict) -> dict:
    """An object that can be created beside its stored base."""
    if obj["kind"] == "CustomResourceDefinition":
        return json.loads(json.dumps(obj).replace("stored.example", "created.example"))
    return mutate(obj, ("metadata", "name"), "created")


def definition(properties: dict) -> dict:
    schema = {"type": "object", "properties": properties}
    return renamed(mutate(OBJECTS[0], ("spec", "versions", 0, "schema", "openAPIV3Schema"), schema))


@pytest.fixture
def servers(assets: Path, tmp_path: Path) -> Iterator[list[Server]]:
    """knarr and kube-apiserver, with the valid objects."""
    gates = f"--feature-gates={','.join(f'{gate}=true' for gate in GATES)}"
    with reference_plane(assets, tmp_path, gates) as reference, ControlPlane(assets) as ours, ExitStack() as stack:
        both = [Server(ours), Server(reference)]
        for server in both:
            stack.enter_context(closing(server.connection))
            for obj in OBJECTS:
                server.store(obj)
        yield both


def schemas_of(server: Server, path: str) -> dict:
    return server.get(f"/openapi/v3{path}")["components"]["schemas"]


def field_requests(reference: Server) -> Iterator[tuple[str, Request]]:
    """Each change of a status as a patch. Each other change as a create, and as one of three kinds of update."""
    seen = set()
    for obj in OBJECTS:
        named = schemas_of(reference, group_path(obj))
        collection = reference.collection(obj)
        url = f"{collection}/{obj['metadata']['name']}"
        schema = next(schema for name, schema in named.items() if name.endswith(f".{obj['kind']}"))
        yield f"delete {obj['kind']} {obj['metadata']['name']}", Request("DELETE", f"{url}?dryRun=All")
        for path, label, value in mutations(obj, schema, named, seen):
            body = mutate(obj, path, value)
            name = f"{obj['kind']} {obj['metadata']['name']} {'.'.join(map(str, path))} {label}"
            if path[0] == "status":
                yield (
                    f"status {name}",
                    Request("PATCH", f"{url}/status?dryRun=All", {"status": body.get("status")}, MERGE),
                )
                continue
            body = without_status(body)
            yield f"create {name}", Request("POST", f"{collection}?dryRun=All", renamed(body))
            updates = (
                (f"merge {name}", Request("PATCH", f"{url}?dryRun=All", body, MERGE)),
                (f"apply {name}", Request("PATCH", f"{url}?dryRun=All&fieldManager=owner", body, APPLY)),
                (f"contest {name}", Request("PATCH", f"{url}?dryRun=All&fieldManager=rival", body, APPLY)),
            )
            if collection != DEFINITIONS:
                yield updates[zlib.crc32(name.encode()) % len(updates)]


def rule_requests() -> Iterator[tuple[str, Request]]:
    """Each rule in lists of two lengths, where an error has its cost. Then on a default, which runs it."""
    url = f"{DEFINITIONS}?dryRun=All"
    for rule in INPUT["rules"]["rules"]:
        item = INPUT["rules"]["self"] | {"x-kubernetes-validations": [{"rule": rule}]}
        for count in (30_000, 3_000_000):
            body = definition({"all": {"type": "array", "maxItems": count, "items": item}})
            yield f"compile {rule} x{count}", Request("POST", url, body)
        yield f"run {rule}", Request("POST", url, definition({"one": item | {"default": INPUT["rules"]["value"]}}))


def format_requests() -> Iterator[tuple[str, Request]]:
    """Each string as the default of a field with a format."""
    for name, texts in INPUT["rules"]["formats"].items():
        for text in texts:
            body = definition({"one": {"type": "string", "format": name, "default": text}})
            yield f"format {name} {text!r}", Request("POST", f"{DEFINITIONS}?dryRun=All", body)


def table_requests(reference: Server) -> Iterator[tuple[str, Request]]:
    """The table of each object, both alone and as a list."""
    for obj in OBJECTS:
        name = obj["metadata"]["name"]
        for verb, suffix in (("get", f"/{name}"), ("list", f"?fieldSelector=metadata.name={name}")):
            yield f"{verb} {obj['kind']} {name}", Request("GET", reference.collection(obj) + suffix, accept=TABLE)


def cells_of(table: dict) -> Iterator[str]:
    """Each cell with its column's position, name and priority. Ages become 0s, and numbers become text."""
    for row in table["rows"]:
        for index, (column, cell) in enumerate(zip(table["columnDefinitions"], row["cells"], strict=False)):
            text = re.sub(r"^(\d+[ms])+$", "0s", cell if isinstance(cell, str) else json.dumps(cell))
            yield f"{index} {column['name'].upper()} {column['priority']} {text}"


def facts(server: Server) -> dict[str, dict[str, Any]]:
    """The enums, list types and map types that a server publishes for its types and their fields."""
    result = {}
    for path in sorted({group_path(obj) for obj in OBJECTS if obj["kind"] != "Boat"}):
        for name, schema in schemas_of(server, path).items():
            for field, member in {"": schema, **schema.get("properties", {})}.items():
                values = member.get("items", {}) | member
                result[f"{name}.{field}"] = {fact: values[fact] for fact in FACTS if fact in values}
    return result


def fact_differences(servers: list[Server]) -> Iterator[str]:
    ours, theirs = map(facts, servers)
    assert len(ours.keys() & theirs.keys()) > 1000
    for name in sorted(ours.keys() & theirs.keys()):
        for fact, value in theirs[name].items():
            if ours[name].get(fact) != value:
                yield f"fact {fact} {name}: knarr {ours[name].get(fact)}, Kubernetes {value}"


def aspects(code: int, body: dict, warnings: list[str]) -> dict[str, set[str]]:
    """The parts of a response, in the order of their importance."""
    body = json.loads(VOLATILE.sub("0", json.dumps(body)))
    if code >= 300:
        causes = body.get("details", {}).get("causes", [])
        return {
            "verdict": {"refused"},
            "causes": {str(code), *(f"{cause.get('field')} {cause.get('reason')}" for cause in causes)},
            "wording": {without_dumps(part["message"]) for part in causes or [body]},
        }
    if body["kind"] == "Table":
        return {"verdict": {"accepted"}, "cells": {*cells_of(body)}}
    body.pop("code", None)
    if body["kind"] == "CustomResourceDefinition":  # Kubernetes sets its status later
        del body["status"]
    owners = {entry["manager"]: entry["fieldsV1"] for entry in body["metadata"].pop("managedFields", [])}
    return {"verdict": {"accepted"}, "object": leaves(body), "owners": leaves(owners), "warnings": {*warnings}}


def differences(servers: list[Server], name: str, request: Request) -> Iterator[str]:
    ours, theirs = (aspects(*server.send(request)) for server in servers)
    for aspect, values in ours.items():
        if values != theirs[aspect]:
            extra = sorted(values - theirs[aspect])
            missing = sorted(theirs[aspect] - values)
            yield f"{aspect} {name}: knarr {extra}, Kubernetes {missing}"
            if aspect in ("verdict", "causes"):
                return


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("percent", [5, pytest.param(100, marks=pytest.mark.long)])
def test_responses_are_those_of_kubernetes(servers: list[Server], percent: int) -> None:
    sample = [pair for pair in field_requests(servers[1]) if zlib.crc32(pair[0].encode(), SEED) % 100 < percent]
    assert len(sample) > 20 * percent
    requests = (*sample, *rule_requests(), *format_requests(), *table_requests(servers[1]))
    found = [*fact_differences(servers), *(line for pair in requests for line in differences(servers, *pair))]
    version = "{major}.{minor}".format_map(servers[1].get("/version")).rstrip("+")
    problems = unexpected("api", found, is_complete=percent == 100, version=version)
    assert not problems, "\n".join(problems)
