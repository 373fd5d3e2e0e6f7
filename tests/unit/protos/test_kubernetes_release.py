"""knarr agrees with the tables of its Kubernetes release, and tools/kubernetes_release finds the differences."""

import re
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from knarr.control.api.groups import newer_release
from knarr.installation.release import KUBERNETES_MINOR
from tools.kubernetes_release import compare, facts, tables
from tools.kubernetes_release.accepted import ACCEPTED
from tools.kubernetes_release.checkout import Checkout
from tools.kubernetes_release.newer import format_newer

pytestmark = pytest.mark.slow

GENERATED = [tables.TABLES / name for name in (facts.OBJECTS, *facts.NODE_APIS)]
ADVICE = "see docs/internals/kubernetes-release.md"
CORE = "k8s.io.api.core.v1"


@pytest.fixture(scope="module")
def ours() -> FileDescriptorSet:
    return tables.compile_own_protos()


def findings(table: Path, ours: FileDescriptorSet, *changed: tables.Row) -> list[str]:
    packages = tables.read_header(table, "packages").split(", ")
    return list(compare.findings([*tables.read_table(table), *changed], packages, ours))


def test_the_tables_belong_to_the_release() -> None:
    releases = {table.name: tables.read_header(table, "release") for table in GENERATED}
    releases["newer_release.py"] = newer_release.BASE
    assert [name for name, label in releases.items() if label != KUBERNETES_MINOR] == [], ADVICE


def test_knarr_differs_from_the_tables_exactly_where_that_is_accepted(ours: FileDescriptorSet) -> None:
    found = [finding for table in GENERATED for finding in findings(table, ours)]
    assert compare.unaccepted(found) == [], ADVICE
    assert [pattern for pattern in ACCEPTED if not any(re.match(pattern, finding) for finding in found)] == []


def test_each_changed_fact_causes_a_finding(ours: FileDescriptorSet) -> None:
    changes = {
        f"message|{CORE}.Sysctl|sails|9|map|map<string,{CORE}.Pod>|-|sails": "value\n    map<string,Pod> sails = 9;",
        f"message|{CORE}.Sysctl|value|8|optional|string|-|value": "should be ('8',",
        f"go|{CORE}.Sysctl|name|pointer|required|-": "Sysctl.name: written is 'always' instead of 'pointer'",
        f"go|{CORE}.Sysctl|value|always; one of A|required|-": "enum is '' instead of 'A'",
        f"go|{CORE}.HTTPHeader|name|always|-|-": "HTTPHeader.name: remove `Required.`",
        f"go|{CORE}.HTTPHeader|value|always|required|Sails": "FEATURE_GATES should list HTTPHeader.value",
        f"go|{CORE}.Sysctl|-|atomic|-|-": "Sysctl: add `json: atomic`",
        "kind|ships/v1|Ship|Cluster": "kind ships/v1/Ship: is missing",
        "kind|v1|Pod|Cluster": "scope should be Cluster",
        "resource|v1|secrets|-|-|status": "Secret: subresources is '' instead of 'status'",
        "gate|on|DynamicKubeletConfig|Beta": "DynamicKubeletConfig: is in FEATURE_GATES, but is on by default",
    }
    rows = [tuple(row.split("|")) for row in changes]
    report = "\n".join(compare.unaccepted(findings(tables.TABLES / facts.OBJECTS, ours, *rows)))
    assert [expected for expected in changes.values() if report.count(expected) != 1] == []


SHIP_GO = """
const GroupName = "ships.test"

// +enum
type Rig string

const (
\tSquare Rig = "Square"
\tLateen     = Rig(lateen)
\tlateen     = "Lateen"
)

// +genclient
// +genclient:nonNamespaced

// A ship.
type Ship struct {
\t// +listType=map
\t// +listMapKey=rig
\tMasts []Mast `json:"masts,omitempty" patchStrategy:"merge" patchMergeKey:"rig" protobuf:"bytes,1,rep"`
\t// +featureGate=Oars
\tOars *int32 `json:"oar-count,omitempty" protobuf:"varint,2,opt"`
\tMast `json:",inline" protobuf:"bytes,3,opt"`
}

// +structType=atomic
type Mast struct {
\t// +default=ref(Square)
\tRig Rig `json:"rig" protobuf:"bytes,1,opt"`
}
"""
SHIP_PROTO = """
syntax = "proto2";
package k8s.io.api.ships.v1;
message Ship { repeated Mast masts = 1; optional int32 oars = 2; optional Mast mast = 3; }
message Mast { optional string rig = 1; }
"""


def test_facts_are_read_from_a_checkout(tmp_path: Path) -> None:
    staged = {
        "component-base/version/base.go": 'DefaultKubeBinaryVersion = "1.98"',
        "api/ships/v1/types.go": SHIP_GO,
        "api/ships/v1beta1/types.go": SHIP_GO,
        "api/ships/v1/generated.proto": SHIP_PROTO,
        **dict.fromkeys(facts.NODE_APIS.values(), 'syntax = "proto3";'),
        **{f"{group}/doc.go": "" for group in facts.OTHER_MODULES.values()},
    }
    files = {f"staging/src/k8s.io/{name}": text for name, text in staged.items()} | {
        "api/discovery/api__v1.json": '{"groupVersion": "v1", "resources": [{"name": "a"}, {"name": "a/status"}]}',
        facts.GATES: "[{name: Oars, versionedSpecs: [{default: false}, {default: true, preRelease: Beta}, "
        "{default: false, preRelease: Deprecated, minCompatibilityVersion: '1.98'}]}]",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    checkout = Checkout(tmp_path)
    ships = "k8s.io.api.ships.v1"
    _, rows = facts.extract(checkout, FileDescriptorSet(file=[{"package": ships}]))[facts.OBJECTS]
    assert ["|".join(row).replace(f"{ships}.", "") for row in rows] == [
        "message|Ship|masts|1|repeated|Mast|-|masts",
        "message|Ship|oars|2|optional|int32|-|oars",
        "message|Ship|mast|3|optional|Mast|-|mast",
        "message|Mast|rig|1|optional|string|-|rig",
        "go|Ship|masts|merge by rig||",
        "go|Ship|oars|pointer; named oar-count||Oars",
        "go|Ship|mast|inline||",
        "go|Mast|-|atomic||",
        'go|Mast|rig|always; type v1.Rig; one of Lateen, Square; default "Square"|required|',
        "kind|ships.test/v1|Ship|Cluster",
        "resource|v1|a|||status",
        "gate|on|Oars|Beta",
    ]
    newer = {}
    exec(format_newer(checkout.release, rows, rows[:1]), newer)
    assert newer["RELEASE"] == "1.98"
    assert newer["KINDS"] == {"ships.test/v1": ("Ship",)}
    assert newer["FIELDS"] == {f"{ships}.Ship": ("oar-count", "rig")}
