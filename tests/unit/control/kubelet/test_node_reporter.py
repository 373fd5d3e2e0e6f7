"""A runtime restart must not empty every service: the node stays ready for a grace period and recovers quickly."""

from pathlib import Path
from typing import Any

import grpc
import pytest

from knarr.control.api import errors, meta
from knarr.control.kubelet.cri.runtime import RuntimeCallError
from knarr.control.kubelet.node.machine import read_machine
from knarr.control.kubelet.node.nodestatus import RUNTIME_GRACE_S, Identity, NodeReporter
from knarr.installation.release import KUBERNETES_MINOR
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.coordination_v1_pb2 import Lease
from knarr.protos.knarr.cluster_pb2 import VersionResponse


class FakeRuntime:
    """A runtime that responds while ``up`` is true."""

    def __init__(self) -> None:
        self.up = True
        self.cidrs: list[str] = []
        self.refusal: RuntimeCallError | None = None

    async def call(self, name: str, request: Any) -> Any:
        if name == "ListImages":
            return cri.ListImagesResponse(images=[{"repo_tags": [f"app:{size}"], "size": size} for size in range(60)])
        if self.refusal is not None:
            raise self.refusal
        self.cidrs.append(request.runtime_config.network_config.pod_cidr)
        return None

    async def version(self) -> cri.VersionResponse:
        if not self.up:
            raise RuntimeCallError("Version", grpc.StatusCode.UNAVAILABLE, "connection refused")
        return cri.VersionResponse(runtime_name="knarr", runtime_version="0.1.0")

    async def status(self) -> cri.StatusResponse:
        return cri.StatusResponse()


@pytest.fixture
def clock() -> list[float]:
    return [1000.0]


@pytest.fixture
def reporter(clock: list[float]) -> NodeReporter:
    unused: Any = None
    runtime: Any = FakeRuntime()
    return NodeReporter(unused, runtime, Identity("n", "192.0.2.1"), unused, now=lambda: clock[0])


async def test_a_short_runtime_outage_leaves_the_node_ready(reporter: NodeReporter, clock: list[float]) -> None:
    assert (await reporter._health()).problem == ""
    reporter.runtime.up = False  # type: ignore[attr-defined]
    clock[0] += RUNTIME_GRACE_S - 1
    assert (await reporter._health()).problem == ""
    clock[0] += 1
    assert (await reporter._health()).problem == "container runtime is down: connection refused"
    reporter.runtime.up = True  # type: ignore[attr-defined]
    assert (await reporter._health()).problem == ""


async def test_a_node_is_not_ready_if_its_runtime_never_responded(reporter: NodeReporter) -> None:
    reporter.runtime.up = False  # type: ignore[attr-defined]
    assert "container runtime is down" in (await reporter._health()).problem


class OneNode:
    """An apiserver that has one node."""

    is_http = False

    def __init__(self) -> None:
        self.node = core.Node()

    async def create(self, node: core.Node) -> core.Node:
        return await self.update_status(node)

    async def get(self, _: type[core.Node], name: str) -> core.Node:
        copy: core.Node = meta.copy_of(self.node)
        return copy

    async def update_status(self, node: core.Node) -> core.Node:
        self.node = meta.copy_of(node)
        return node


async def test_a_node_marked_unknown_reports_ready_at_its_next_heartbeat(tmp_path: Path) -> None:
    api = OneNode()
    runtime = FakeRuntime()
    reporter: Any = NodeReporter(api, runtime, Identity("n", "192.0.2.1"), read_machine(tmp_path))  # type: ignore[arg-type]
    await reporter._report()
    assert meta.condition_is(api.node.status.conditions, "Ready")
    meta.set_condition(api.node.status.conditions, "Ready", "Unknown", "NodeStatusUnknown")
    api.node.metadata.resourceVersion += "1"
    await reporter._report()
    assert meta.condition_is(api.node.status.conditions, "Ready")


class OlderServer(OneNode):
    """It drops a field of the status, as Kubernetes does before 1.35."""

    is_http = True
    release = "v1.33.5+k3s1"
    writes = 0

    async def version(self) -> VersionResponse:
        return VersionResponse(version=self.release)

    async def update_status(self, node: core.Node) -> core.Node:
        self.node, self.writes = meta.copy_of(node), self.writes + 1
        self.node.status.ClearField("declaredFeatures")
        self.node.metadata.resourceVersion = str(self.writes)
        return meta.copy_of(self.node)


async def test_a_node_follows_the_version_of_its_server_and_repeats_no_status(tmp_path: Path) -> None:
    api: Any = OlderServer()
    reporter: Any = NodeReporter(api, FakeRuntime(), Identity("n", "192.0.2.1"), read_machine(tmp_path))
    for release, expected in (
        ("v1.33.5+k3s1", "v1.33.5"),
        ("v1.34.0", "v1.34.0"),
        ("v1.99.1", f"v{KUBERNETES_MINOR}.0"),
    ):
        api.release = release
        await reporter._report()
        writes = api.writes
        await reporter._report()
        assert (api.node.status.nodeInfo.kubeletVersion, api.writes) == (f"{expected}-knarr", writes)


async def test_the_runtime_receives_the_pod_cidr_of_the_node(tmp_path: Path) -> None:
    api = OneNode()
    runtime = FakeRuntime()
    reporter: Any = NodeReporter(api, runtime, Identity("n", "192.0.2.1"), read_machine(tmp_path))  # type: ignore[arg-type]
    await reporter._report()
    assert runtime.cidrs == []
    api.node.spec.podCIDR = "10.1.2.0/24"
    await reporter._report()
    await reporter._report()
    assert runtime.cidrs == ["10.1.2.0/24"]


async def test_a_node_is_not_ready_while_its_runtime_rejects_the_pod_cidr(tmp_path: Path) -> None:
    api = OneNode()
    runtime = FakeRuntime()
    reporter: Any = NodeReporter(api, runtime, Identity("n", "192.0.2.1"), read_machine(tmp_path))  # type: ignore[arg-type]
    await reporter._report()
    api.node.spec.podCIDR = "10.1.2.0/24"
    for refusal, message in (
        (RuntimeCallError("", grpc.StatusCode.UNAVAILABLE, "restarting"), ""),
        (
            RuntimeCallError("", grpc.StatusCode.UNKNOWN, "no"),
            "the runtime rejected the pod CIDR 10.1.2.0/24: no",
        ),
        (None, ""),
    ):
        runtime.refusal = refusal
        await reporter._report()
        ready = meta.find_condition(api.node.status.conditions, "Ready")
        assert (ready.message if ready.status == "False" else "") == message


async def test_the_log_says_once_why_the_node_is_not_ready(tmp_path, caplog):
    runtime = FakeRuntime()
    reporter = NodeReporter(OneNode(), runtime, Identity("n", "192.0.2.1"), read_machine(tmp_path))
    with caplog.at_level("INFO"):
        for runtime.up in (False, False, True, True):
            await reporter._report()
    records = [record for record in caplog.records if record.message.startswith("node is")]
    assert [(record.message, getattr(record, "cause", "")) for record in records] == [
        ("node is not ready", "container runtime is down: connection refused"),
        ("node is ready", ""),
    ]


async def test_a_node_reports_the_pod_cidr_of_its_runtime(tmp_path: Path) -> None:
    api = OneNode()
    runtime = FakeRuntime()
    identity = Identity("n", "10.1.3.1", pod_cidr="10.1.3.0/24", machine_ip="192.0.2.1")
    reporter: Any = NodeReporter(api, runtime, identity, read_machine(tmp_path))  # type: ignore[arg-type]
    await reporter._report()
    assert (api.node.spec.podCIDR, list(api.node.spec.podCIDRs)) == ("10.1.3.0/24", ["10.1.3.0/24"])
    assert api.node.metadata.annotations["knarr.dev/machine"] == "192.0.2.1"


@pytest.mark.parametrize("refusal", [errors.Conflict, errors.Forbidden])
async def test_a_status_update_that_races_with_a_new_taint_is_retried(
    tmp_path: Path, refusal: type[errors.ApiError]
) -> None:
    """The upstream apiserver forbids a node to change its taints before it notices that the write is stale."""
    api = OneNode()
    runtime = FakeRuntime()
    write = api.update_status

    async def taint_first(node: core.Node) -> core.Node:
        api.node.spec.taints.add(key="node.kubernetes.io/not-ready", effect="NoSchedule")
        api.update_status = write  # type: ignore[method-assign]
        raise refusal("node n is not allowed to modify taints")

    reporter: Any = NodeReporter(api, runtime, Identity("n", "192.0.2.1"), read_machine(tmp_path))  # type: ignore[arg-type]
    reporter.node = await api.get(core.Node, "n")
    api.update_status = taint_first  # type: ignore[method-assign]
    await reporter._report()
    assert meta.condition_is(api.node.status.conditions, "Ready") and len(api.node.spec.taints) == 1


async def test_a_lease_is_owned_by_its_node(tmp_path: Path) -> None:
    class Leases:
        async def create(self, lease: Lease) -> Lease:
            return lease

        async def get(self, *_: object, **__: object) -> Lease:
            raise errors.NotFound("there is none")

    reporter: Any = NodeReporter(Leases(), FakeRuntime(), Identity("n", "192.0.2.1"), read_machine(tmp_path))  # type: ignore[arg-type]
    reporter.node = core.Node(metadata={"name": "n", "uid": "u"})
    await reporter._renew()
    (owner,) = reporter._lease.metadata.ownerReferences
    assert (owner.apiVersion, owner.kind, owner.name, owner.uid) == ("v1", "Node", "n", "u")


async def test_a_node_has_the_beta_labels_and_lists_its_largest_images(tmp_path: Path) -> None:
    api: Any = OneNode()
    reporter: Any = NodeReporter(api, FakeRuntime(), Identity("n", "192.0.2.1"), read_machine(tmp_path))  # type: ignore[arg-type]
    await reporter._report()
    labels = api.node.metadata.labels
    images = api.node.status.images
    assert (labels["beta.kubernetes.io/os"], labels["beta.kubernetes.io/arch"]) == (
        "linux",
        labels["kubernetes.io/arch"],
    )
    assert (len(images), images[0].names, images[0].sizeBytes) == (50, ["app:59"], 59)
