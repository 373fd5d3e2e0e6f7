"""Extract the rows of the tables from a checkout. Only names, numbers, types and tags are taken."""

import json
import re
from collections.abc import Iterator

import yaml
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from knarr.protos.jsonform import BadComment
from tools.kubernetes_release.checkout import Checkout
from tools.kubernetes_release.go_source import Package
from tools.kubernetes_release.markers import is_required, markers
from tools.kubernetes_release.tables import Row, compile_protos, wire_rows

OBJECTS = "kubernetes.tsv"
NODE_APIS = {
    "cri-v1.tsv": "cri-api/pkg/apis/runtime/v1/api.proto",
    "dra-v1.tsv": "kubelet/pkg/apis/dra/v1/api.proto",
    "deviceplugin-v1beta1.tsv": "kubelet/pkg/apis/deviceplugin/v1beta1/api.proto",
}
OTHER_MODULES = {
    "api/apiextensions": "apiextensions-apiserver/pkg/apis/apiextensions",
    "api/apiregistration": "kube-aggregator/pkg/apis/apiregistration",
    "api/metrics": "metrics/pkg/apis/metrics",
}
"""The real directories of the API groups whose protobuf packages knarr names as if they were in kubernetes/api."""
GATES = "test/compatibility_lifecycle/reference/versioned_feature_list.yaml"
STABLE = re.compile(r"v\d+")


def extract(checkout: Checkout, ours: FileDescriptorSet) -> dict[str, tuple[list[str], list[Row]]]:
    """Return the protobuf packages and rows of each table, by file name. Only packages that knarr has are read."""
    import_paths = [f"k8s.io/{name}={path}" for name, path in checkout.modules.items()]
    packages = sorted(file.package for file in ours.file if file.package.startswith("k8s.io.api"))
    sources = {f"k8s.io/{_directory(package)}/generated.proto": package for package in packages}
    files = compile_protos(import_paths, sources)
    go_rows = []
    for file in files.file:
        _rename(file, sources[file.name])
        go_rows += _go_rows(checkout, checkout.package(_directory(file.package)), file)
    rows = [*wire_rows(files, packages), *go_rows, *_kinds(checkout), *_resources(checkout), *_gates(checkout)]
    tables = {OBJECTS: (packages, rows)}
    for table, source in NODE_APIS.items():
        files = compile_protos(import_paths, [f"k8s.io/{source}"])
        packages = [files.file[0].package]
        tables[table] = (packages, list(wire_rows(files, packages)))
    return tables


def _directory(package: str) -> str:
    group, _, version = package.removeprefix("k8s.io.").replace(".", "/").rpartition("/")
    return f"{OTHER_MODULES.get(group, group)}/{version}"


def _rename(file: FileDescriptorProto, package: str) -> None:
    """Give the file's package the name that knarr uses for it."""
    for message in file.message_type:
        for field in (field for owner in (message, *message.nested_type) for field in owner.field):
            field.type_name = field.type_name.replace(file.package, package)
    file.package = package


def _go_rows(checkout: Checkout, package: Package, file: FileDescriptorProto) -> Iterator[Row]:
    """Yield what the Go declarations add to the .proto file. A row without a field describes the whole message."""
    for message in file.message_type:
        owner = f"{file.package}.{message.name}"
        struct = package.types[message.name]
        if struct.tag("structType") == "atomic":
            yield "go", owner, "-", "atomic", "", ""
        for field in message.field:
            go = struct.fields.get(field.number)
            if go is None or "json" not in go.struct_tags:  # the type has its own encoding, as Time does
                continue
            try:
                words = markers(checkout, package, message, field)
            except BadComment as err:
                raise SystemExit(f"error: protos/jsonform.py cannot describe {owner}.{field.name}: {err}") from None
            facts = ("; ".join(words), "required" if is_required(go) else "", go.tag("featureGate").replace(" ", ""))
            if any(facts):
                yield "go", owner, field.name, *facts


def _kinds(checkout: Checkout) -> Iterator[Row]:
    """Yield the stable kinds that have a resource of their own."""
    groups = [f"api/{path.name}" for path in checkout.path("api").iterdir()]
    for group in sorted([*groups, *OTHER_MODULES.values()]):
        for path in sorted(path for path in checkout.path(group).glob("v*") if STABLE.fullmatch(path.name)):
            package = checkout.package(f"{group}/{path.name}")
            for kind, struct in package.types.items():
                if "genclient" in struct.tags and "genclient:noVerbs" not in struct.tags:
                    api_version = f"{json.loads(package.constants['GroupName'])}/{path.name}".lstrip("/")
                    scope = "Cluster" if "genclient:nonNamespaced" in struct.tags else "Namespaced"
                    yield "kind", api_version, kind, scope


def _resources(checkout: Checkout) -> Iterator[Row]:
    """Yield the stable resources in the discovery documents that Kubernetes records from its API server."""
    for path in sorted((checkout.root / "api/discovery").iterdir()):
        if not STABLE.fullmatch(path.stem.rpartition("__")[2]):
            continue
        document = json.loads(path.read_bytes())
        resources = {resource["name"]: resource for resource in document["resources"]}
        for plural in (name for name in resources if "/" not in name):
            subresources = [name.partition("/")[2] for name in resources if name.startswith(f"{plural}/")]
            lists = (resources[plural].get("shortNames", ()), resources[plural].get("categories", ()), subresources)
            yield "resource", document["groupVersion"], plural, *(",".join(sorted(names)) for names in lists)


def _gates(checkout: Checkout) -> Iterator[Row]:
    for gate in yaml.safe_load((checkout.root / GATES).read_bytes()):
        # By default, a server stays compatible with the previous release, and skips entries that need the current one.
        specs = [spec for spec in gate["versionedSpecs"] if spec.get("minCompatibilityVersion") != checkout.release]
        latest = specs[-1]
        yield "gate", "on" if latest["default"] else "off", gate["name"], latest["preRelease"]
