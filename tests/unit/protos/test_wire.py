"""Our .proto files against the fact tables in tests/wire: names, numbers, types, labels, oneofs, JSON names, streaming.

Every package except knarr's own has a table. Every declaration in a package must agree with its table, and every rpc of
etcd and CRI must be declared. Rows that upstream has not released yet are not required, and older forms of a field
are accepted because they are still in use.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import grpc_tools
import pytest
from google.protobuf import descriptor_pb2
from grpc_tools import protoc

ROOT = Path(__file__).resolve().parents[3]
TABLES = ROOT / "tests" / "wire"
RENAMED = {"k8s.io.api.authentication.v1.BoundObjectReference.uid": "uID"}
"""Fields whose name differs from the table's. Names are not part of the wire format."""
UNRELEASED = {"unreleased", "1.37-beta"}
KUBERNETES = "1.36"
FIELD = descriptor_pb2.FieldDescriptorProto


@dataclass
class Facts:
    """The facts of a table or a descriptor set: each owner's members by name."""

    fields: dict[str, dict[str, tuple]] = field(default_factory=dict)
    enums: dict[str, dict[str, int]] = field(default_factory=dict)
    rpcs: dict[str, dict[str, tuple]] = field(default_factory=dict)
    released_rpcs: set[str] = field(default_factory=set)
    released_fields: set[tuple[str, str]] = field(default_factory=set)
    """Message and name of each field in the newest release."""
    retired: set[tuple] = field(default_factory=set)


def read_table(path: Path) -> tuple[set[str], Facts]:
    facts = Facts()
    packages = set()
    for line in path.read_text().splitlines():
        if line.startswith("# packages:"):
            packages = {name.strip() for name in line.removeprefix("# packages:").split(",")}
        if not line or line.startswith("#"):
            continue
        kind, owner, name, *rest = line.split("\t")
        if kind == "message":
            members = facts.fields.setdefault(owner, {})
            if name != "-":
                number, label, type_, oneof, json_name = rest[:5]
                members[name] = (int(number), label, type_, oneof, json_name)
                if not UNRELEASED.intersection(rest[5:]):
                    facts.released_fields.add((owner, name))
        elif kind == "enum":
            facts.enums.setdefault(owner, {})[name] = int(rest[0])
        elif kind == "rpc":
            facts.rpcs.setdefault(owner, {})[name] = tuple(rest[:4])
            if rest[4] not in UNRELEASED:
                facts.released_rpcs.add(f"{owner}.{name}")
        elif kind == "retired-message":
            facts.retired.add((owner, name, int(rest[0]), rest[1], rest[2]))
            if rest[3] in (KUBERNETES, *UNRELEASED):
                facts.released_fields.add((owner, name))
    return packages, facts


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> descriptor_pb2.FileDescriptorSet:
    out = tmp_path_factory.mktemp("protos") / "all.fds"
    include = Path(grpc_tools.__file__).parent / "_proto"
    files = sorted(str(path) for path in ROOT.glob("protos/*/*.proto"))
    assert protoc.main(["protoc", f"-I{ROOT}", f"-I{include}", f"--descriptor_set_out={out}", *files]) == 0
    return descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes())


def read_descriptors(fds: descriptor_pb2.FileDescriptorSet, packages: set[str]) -> Facts:
    facts = Facts()
    for file in fds.file:
        if file.package in packages:
            for message in file.message_type:
                _read_message(facts, file.package, message)
            for enum in file.enum_type:
                facts.enums[f"{file.package}.{enum.name}"] = {value.name: value.number for value in enum.value}
            for service in file.service:
                facts.rpcs[f"{file.package}.{service.name}"] = {rpc.name: _rpc(rpc) for rpc in service.method}
    return facts


def _read_message(facts: Facts, scope: str, message: descriptor_pb2.DescriptorProto) -> None:
    name = f"{scope}.{message.name}"
    maps = {f".{name}.{nested.name}": nested for nested in message.nested_type if nested.options.map_entry}
    facts.fields[name] = {f.name: _field(f, message, maps) for f in message.field}
    for nested in message.nested_type:
        if not nested.options.map_entry:
            _read_message(facts, name, nested)
    for enum in message.enum_type:
        facts.enums[f"{name}.{enum.name}"] = {value.name: value.number for value in enum.value}


def _field(f: FIELD, message: descriptor_pb2.DescriptorProto, maps: dict) -> tuple:
    label = {FIELD.LABEL_OPTIONAL: "optional", FIELD.LABEL_REPEATED: "repeated"}[f.label]
    type_ = _type(f)
    if f.type_name in maps:
        key, value = maps[f.type_name].field
        label = "map"
        type_ = f"map<{_type(key)},{_type(value)}>"
    in_oneof = f.HasField("oneof_index") and not f.proto3_optional
    oneof = message.oneof_decl[f.oneof_index].name if in_oneof else "-"
    json_name = f.json_name or re.sub(r"_(\w)", lambda m: m[1].upper(), f.name)
    return (f.number, label, type_, oneof, json_name)


def _type(f: FIELD) -> str:
    return f.type_name.lstrip(".") or FIELD.Type.Name(f.type).removeprefix("TYPE_").lower()


def _rpc(rpc: descriptor_pb2.MethodDescriptorProto) -> tuple:
    streaming = ("yes" if rpc.client_streaming else "no", "yes" if rpc.server_streaming else "no")
    return (*streaming, rpc.input_type.lstrip("."), rpc.output_type.lstrip("."))


def differences(table: Facts, local: Facts) -> Iterator[str]:
    for kind in ("fields", "enums", "rpcs"):
        known = getattr(table, kind)
        for owner, members in getattr(local, kind).items():
            if owner not in known:
                yield f"{owner}: not in the table"
                continue
            for name, fact in members.items():
                if kind == "fields" and (owner, name, *fact[:3]) in table.retired:
                    continue
                if upstream := RENAMED.get(f"{owner}.{name}"):
                    name = upstream
                    fact = (*fact[:-1], upstream)
                if known[owner].get(name) != fact:
                    yield f"{owner}.{name}: ours {fact}, the table's {known[owner].get(name)}"


def test_every_third_party_package_has_a_table(ours: descriptor_pb2.FileDescriptorSet) -> None:
    tabled = {package for path in TABLES.glob("*.tsv") for package in read_table(path)[0]}
    assert {file.package for file in ours.file if not file.package.startswith("knarr.")} <= tabled


@pytest.mark.parametrize(
    "table",
    [
        "etcd-v3.tsv",
        "cri-v1.tsv",
        "csi-v1.tsv",
        "dra-v1.tsv",
        "deviceplugin-v1beta1.tsv",
        "kubernetes.tsv",
        "openapi-v2.tsv",
    ],
)
def test_protos_agree_with_the_wire_facts(table: str, ours: descriptor_pb2.FileDescriptorSet) -> None:
    packages, facts = read_table(TABLES / table)
    local = read_descriptors(ours, packages)
    assert local.fields, "none of the table's packages was found"
    assert list(differences(facts, local)) == []


def test_nri_and_ttrpc_agree_where_they_are_declared(ours: descriptor_pb2.FileDescriptorSet) -> None:
    """Messages that the runtime only forwards are declared as bytes, and identical messages share one declaration."""
    packages, facts = read_table(TABLES / "nri-v1alpha1.tsv")
    local = read_descriptors(ours, packages)
    compared = 0
    for owner, members in local.fields.items():
        for name, fact in members.items() if owner in facts.fields else ():
            known = facts.fields[owner][name]
            compared += 1
            assert fact[0] == known[0], f"{owner}.{name}"
            if fact[2] == "bytes":
                assert known[1] in (fact[1], "map"), f"{owner}.{name}"
            else:
                assert fact[1] == known[1], f"{owner}.{name}"
                assert fact[2] == known[2] or ("." in fact[2] and "." in known[2]), f"{owner}.{name}"
    assert compared > 100
    for owner, values in local.enums.items():
        assert {name.replace("_STATE", ""): number for name, number in values.items()}.items() <= facts.enums[
            owner
        ].items()


@pytest.mark.parametrize(("table", "packages"), [("etcd-v3.tsv", 5), ("cri-v1.tsv", 1)])
def test_every_rpc_is_declared(table: str, packages: int, ours: descriptor_pb2.FileDescriptorSet) -> None:
    tabled, facts = read_table(TABLES / table)
    tabled -= {"grpc.health.v1"}  # served by grpcio-health-checking, which carries its own descriptors
    local = read_descriptors(ours, tabled)
    declared = {f"{owner}.{name}" for owner, members in local.rpcs.items() for name in members}
    expected = {rpc for rpc in facts.released_rpcs if not rpc.startswith("grpc.health.v1.")}
    assert len(tabled) == packages
    assert expected - declared == set()


def test_no_kubernetes_message_lacks_a_field(ours: descriptor_pb2.FileDescriptorSet) -> None:
    """A field that is missing here would be dropped from protobuf requests without a warning."""
    packages, facts = read_table(TABLES / "kubernetes.tsv")
    local = read_descriptors(ours, packages).fields
    declared = {(owner, RENAMED.get(f"{owner}.{name}", name)) for owner in local for name in local[owner]}
    expected = {(owner, name) for owner, name in facts.released_fields if owner in local}
    assert len(expected) > 1500
    assert expected - declared == set()


def test_a_wrong_field_number_is_detected(ours: descriptor_pb2.FileDescriptorSet) -> None:
    packages, facts = read_table(TABLES / "etcd-v3.tsv")
    broken = descriptor_pb2.FileDescriptorSet.FromString(ours.SerializeToString())
    file = next(f for f in broken.file if f.package == "mvccpb")
    file.message_type[0].field[0].number = 17
    assert len(list(differences(facts, read_descriptors(broken, packages)))) == 1
