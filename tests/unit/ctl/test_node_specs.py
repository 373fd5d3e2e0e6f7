"""``--node-spec``: its syntax, and what it changes in a kubelet and in a Node."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.control.kubelet.decisions.state import POD_UID
from knarr.control.kubelet.housekeeping.signals import SignalReader
from knarr.control.kubelet.node.machine import parse_capacity, read_machine, with_capacity
from knarr.control.kubelet.node.nodestatus import Identity, node_allocatable
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.node_marks import update_marks
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.node_specs import NodeSpec, normalize, spec_of
from knarr.ctl.local.state.nodes import gpu_shares_of, nodes
from knarr.ctl.local.state.resolution import check, resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.testkit.keeper_process import _check_node_specs
from knarr.ctl.testkit.options import Options
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core


def test_later_values_override_earlier_ones() -> None:
    texts = ["cpus=2, label=zone=a", "2:cpu=500m,memory=1Gi,label=zone=b,taint=a.io/gpu=yes:NoSchedule", "label=x"]
    texts = [*map(normalize, texts)]
    assert spec_of(texts, 1) == NodeSpec({"cpu": "2"}, {"zone": "a", "x": ""})
    assert spec_of(texts, 2) == NodeSpec(
        {"cpu": "500m", "memory": "1Gi"}, {"zone": "b", "x": ""}, {("a.io/gpu", "NoSchedule"): "yes"}
    )


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("disk=1Gi", "is not cpu=N"),
        ("vm-2:cpu=1", "is not cpu=N"),
        ("cpu=0", "not a number of CPUs"),
        ("cpu=two", "not a number of CPUs"),
        ("memory=512m", "not a memory size of 128Mi or more"),
        ("memory=1GB", "not a memory size"),
        ("label=a=b c", "not a valid KEY=VALUE"),
        ("label==b", "not a valid KEY=VALUE"),
        ("taint=a=b", "the effects are NoSchedule"),
    ],
)
def test_an_invalid_value_is_explained(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        normalize(text)


@pytest.mark.parametrize("number", [0, 3])
def test_a_value_for_a_missing_node_is_refused(number: int) -> None:
    with pytest.raises(LocalClusterError, match=f"is for node {number}, but the cluster has the nodes 1 to 2"):
        check(Settings("a", "127.0.0.1", nodes=2, node_specs=f"{number}:cpu=1"))


def test_values_are_remembered_and_a_running_node_keeps_its_own(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    write_settings(layout, Settings("a", "127.0.0.1", node_specs="cpu=1"))
    assert resolve_settings(layout, node_specs=()).node_specs == "cpu=1"
    assert resolve_settings(layout, node_specs=("",)).node_specs == ""
    layout.run.mkdir()
    layout.pid_file("kubelet").touch()
    assert resolve_settings(layout, nodes=2, node_specs=("cpu=1", "2:cpu=2")).node_specs == "cpu=1 2:cpu=2"
    with pytest.raises(LocalClusterError, match="would change node 1"):
        resolve_settings(layout, node_specs=("",))


def test_new_marks_replace_the_earlier_ones_but_not_the_users() -> None:
    node = core.Node(metadata={"labels": {"mine": "1"}}, spec={"taints": [{"key": "mine", "effect": "NoSchedule"}]})
    original = node.SerializeToString()
    assert update_marks(node, first := spec_of(["label=a=1,label=b=1,taint=t=1:NoSchedule"], 1))
    del node.metadata.labels["b"]
    assert not update_marks(node, first)
    assert update_marks(node, spec_of(["label=c=1,taint=t=2:NoSchedule"], 1))
    assert dict(node.metadata.labels) == {"mine": "1", "c": "1"}
    assert [(taint.key, taint.value) for taint in node.spec.taints] == [("mine", ""), ("t", "2")]
    assert update_marks(node, NodeSpec())
    assert node.SerializeToString() == original


def test_a_node_offers_its_own_capacity(tmp_path: Path) -> None:
    machine = with_capacity(read_machine(tmp_path), parse_capacity("cpu=1500m,memory=1Gi"))
    assert node_allocatable(Identity("n", ""), machine).items() >= {"cpu": "1500m", "memory": "1Gi"}.items()


async def test_only_its_pods_use_the_memory_of_a_node_with_a_size(tmp_path: Path) -> None:
    async def call(*_: Any) -> cri.ListContainerStatsResponse:
        memory = {"working_set_bytes": {"value": 50 << 20}}
        labels = ({POD_UID: "a"}, {POD_UID: "b"}, {})
        return cri.ListContainerStatsResponse(stats=[{"attributes": {"labels": x}, "memory": memory} for x in labels])

    gauge = SignalReader(SimpleNamespace(call=call), tmp_path, 128 << 20)
    await gauge.measure_pods()
    level = gauge.read()["memory.available"]
    assert (level.available, level.capacity) == (28 << 20, 128 << 20)


@pytest.mark.parametrize("text", ["2:name=a", "mount=/a:/b", "1:port=80:80", "max-pods=3"])
def test_a_test_cluster_refuses_the_keys_that_it_would_ignore(text: str) -> None:
    with pytest.raises(CtlError, match="takes only cpu, memory, label and taint"):
        _check_node_specs(Options(2, False, [text], ""))


@pytest.mark.parametrize(
    ("changes", "shares"),
    [
        ({}, [4, 0, 0]),
        ({"node_specs": "1:taint=node-role.kubernetes.io/control-plane:NoSchedule 2:taint=gpu:NoSchedule"}, [0, 4, 0]),
        ({"nodes": 1, "runtime": "unix:///run/containerd/containerd.sock"}, [0]),
    ],
)
def test_only_one_node_of_a_host_offers_its_gpus(changes: dict[str, object], shares: list[int]) -> None:
    settings = Settings(**{"node_name": "a", "node_ip": "192.0.2.2", "nodes": 3, "gpu_shares": 4} | changes)
    assert [gpu_shares_of(settings, node) for node in nodes(settings)] == shares
