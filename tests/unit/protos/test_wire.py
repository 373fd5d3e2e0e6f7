"""Our .proto files against the fact tables in tests/wire: names, numbers, types, labels, oneofs, JSON names, streaming.

Every package except knarr's own has a table. Every declaration in a package must agree with its table, and every
released rpc of etcd and CRI must be declared. test_kubernetes_release.py checks more for the tables of Kubernetes.
"""

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from tools.kubernetes_release.compare import unaccepted, wrong_declarations
from tools.kubernetes_release.tables import TABLES, Row, compile_own_protos, index, read_header, read_table, wire_rows

NAMES = sorted(path.name for path in TABLES.glob("*.tsv"))
NRI = "nri-v1alpha1.tsv"


@pytest.fixture(scope="module")
def ours() -> FileDescriptorSet:
    return compile_own_protos()


def packages(table: str) -> list[str]:
    return read_header(TABLES / table, "packages").split(", ")


def rows(table: str, files: FileDescriptorSet) -> tuple[list[Row], list[Row]]:
    """Return the table's rows and knarr's."""
    return [*map(with_our_name, read_table(TABLES / table))], [*wire_rows(files, packages(table))]


def with_our_name(row: Row) -> Row:
    """Rename what knarr names differently. Names are not part of the wire format."""
    return tuple("uid" if cell == "uID" else cell for cell in row)


def test_every_third_party_package_has_a_table(ours: FileDescriptorSet) -> None:
    tabled = {package for table in NAMES for package in packages(table)}
    assert {file.package for file in ours.file if not file.package.startswith("knarr.")} <= tabled


@pytest.mark.parametrize("table", [name for name in NAMES if name != NRI])
def test_protos_agree_with_the_wire_facts(table: str, ours: FileDescriptorSet) -> None:
    facts, local = rows(table, ours)
    assert local, "none of the table's packages was found"
    assert unaccepted(wrong_declarations(facts, local)) == []


def test_nri_and_ttrpc_agree_where_they_are_declared(ours: FileDescriptorSet) -> None:
    """Messages that the runtime only forwards are declared as bytes, and identical messages share one declaration."""
    facts, local = rows(NRI, ours)
    fields = index(facts, "message")
    compared = 0
    for owner, members in index(local, "message").items():
        for name, fact in members.items() if owner in fields else ():
            known = fields[owner][name]
            compared += 1
            assert fact[0] == known[0], f"{owner}.{name}"
            if fact[2] == "bytes":
                assert known[1] in (fact[1], "map"), f"{owner}.{name}"
            else:
                assert fact[1] == known[1], f"{owner}.{name}"
                assert fact[2] == known[2] or ("." in fact[2] and "." in known[2]), f"{owner}.{name}"
    assert compared > 100
    for owner, values in index(local, "enum").items():
        renamed = {name.replace("_STATE", ""): number for name, number in values.items()}
        assert renamed.items() <= index(facts, "enum")[owner].items()


@pytest.mark.parametrize("table", ["etcd-v3.tsv", "cri-v1.tsv"])
def test_every_rpc_is_declared(table: str, ours: FileDescriptorSet) -> None:
    facts, local = rows(table, ours)
    # grpcio-health-checking serves the health service, and carries its own descriptors.
    expected = {row[:3] for row in facts if row[0] == "rpc" and "unreleased" not in row and "grpc.health" not in row[1]}
    assert len(expected) > 30
    assert expected - {row[:3] for row in local} == set()


def test_a_wrong_field_number_is_detected(ours: FileDescriptorSet) -> None:
    broken = FileDescriptorSet.FromString(ours.SerializeToString())
    file = next(f for f in broken.file if f.package == "mvccpb")
    file.message_type[0].field[0].number = 17
    assert len(list(wrong_declarations(*rows("etcd-v3.tsv", broken)))) == 1
