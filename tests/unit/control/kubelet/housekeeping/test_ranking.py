"""The eviction order, and eviction messages that match those of Kubernetes."""

from typing import Any

from knarr.control.api.codec import from_json
from knarr.control.kubelet.config.thresholds import Threshold, parse_thresholds
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.decisions.eviction.ranking import (
    Disks,
    eviction_message,
    exceeded_limit,
    limits_storage,
    pressure_rejection,
    rank,
)
from knarr.control.kubelet.decisions.eviction.usage import ContainerUsage, PodUsage, Space
from knarr.protos.k8s import core_v1_pb2 as core

MI = 1 << 20


def pod(name: str, priority: int = 0, volumes: Any = (), **resources: Any) -> core.Pod:
    spec = {"containers": [{"name": "main", "image": "i", "resources": resources}], "priority": priority}
    metadata = {"name": name, "namespace": "default", "uid": name}
    body = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {**spec, "volumes": list(volumes)}}
    obj: core.Pod = from_json(body)
    return obj


def memory(mebibytes: int) -> PodUsage:
    return PodUsage({"main": ContainerUsage(mebibytes * MI)})


def threshold(signal: str, text: str) -> Threshold:
    return parse_thresholds({signal: text}, {}, {}, {})[0]


def test_order_for_memory() -> None:
    pods = [
        pod("modest", requests={"memory": "100Mi"}),
        pod("important", 1000),
        pod("greedy"),
        pod("small"),
        pod("vital", 2_000_000_000),
        pod("over-request", requests={"memory": "100Mi"}),
    ]
    usage = {
        "modest": memory(90), "important": memory(900), "greedy": memory(80), "small": memory(5), "vital": memory(999),
        "over-request": memory(130),
    }  # fmt: skip
    ranked = rank(pods, usage, threshold("memory.available", "1Gi"))
    assert [item.metadata.name for item in ranked] == ["greedy", "over-request", "small", "important", "modest"]


def test_order_for_disks_counts_what_is_on_that_disk() -> None:
    pods = [pod("writer"), pod("talker")]
    usage = {
        "writer": PodUsage({"main": ContainerUsage(layer=Space(500, 1))}),
        "talker": PodUsage({"main": ContainerUsage(logs=Space(100, 9))}),
    }
    both = Disks()
    split = Disks(has_image_disk=True)
    first = [
        rank(pods, usage, threshold(signal, "1%"), disks)[0].metadata.name
        for signal, disks in [
            ("nodefs.available", both), ("nodefs.available", split), ("imagefs.available", split),
            ("nodefs.inodesFree", both),
        ]
    ]  # fmt: skip
    assert first == ["writer", "talker", "writer", "talker"]


def test_messages() -> None:
    levels = {"memory.available": Level(50 * MI, 1000 * MI)}
    assert eviction_message(
        pod("a", requests={"memory": "10Mi"}), memory(64), threshold("memory.available", "100Mi"), levels
    ) == (
        "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. "
        "Container main was using 64Mi, request is 10Mi, has larger consumption of memory. "
    )
    shared = pod("a", requests={"memory": "100Mi"})
    shared.spec.resources.requests["memory"].string = "200Mi"
    message = eviction_message(shared, memory(256), threshold("memory.available", "100Mi"), levels)
    assert "Pod a was using 256Mi, request is 200Mi, has larger consumption of memory. Container main" in message
    levels = {"nodefs.inodesFree": Level(4, 1000)}
    assert eviction_message(pod("a"), None, threshold("nodefs.inodesFree", "5%"), levels) == (
        "The node was low on resource: inodes. Threshold quantity: 50, available: 4. "
    )


def test_a_memory_backed_volume_is_not_local_storage() -> None:
    usage = PodUsage({"main": ContainerUsage()}, {"scratch": Space(2 * MI)})
    excesses = {
        medium: exceeded_limit(
            pod(
                "a", volumes=[{"name": "scratch", "emptyDir": {"medium": medium}}], limits={"ephemeral-storage": "1Mi"}
            ),
            usage,
        )
        for medium in ("", "Memory")
    }
    assert "exceeds the total limit" in excesses[""] and not excesses["Memory"]


def test_limits_of_local_storage() -> None:
    scratch = {"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}}
    full = PodUsage({"main": ContainerUsage(layer=Space(2 * MI), logs=Space(MI))}, {"scratch": Space(2 * MI)})
    assert (
        exceeded_limit(pod("a", volumes=[scratch]), full)
        == 'Usage of EmptyDir volume "scratch" exceeds the limit "1Mi". '
    )
    limited = pod("a", limits={"ephemeral-storage": "4Mi"})
    assert (
        exceeded_limit(limited, full) == "Pod ephemeral local storage usage exceeds the total limit of containers 4Mi. "
    )
    assert not exceeded_limit(pod("a", limits={"ephemeral-storage": "5Mi"}), full)
    assert limits_storage(limited)
    assert not limits_storage(pod("a", volumes=[{"name": "scratch", "emptyDir": {}}], limits={"memory": "1Gi"}))


def test_a_node_under_pressure_refuses_pods_without_a_toleration() -> None:
    burstable = pod("a", requests={"cpu": "1"})
    best_effort = pod("b")
    only_memory = frozenset({"MemoryPressure"})
    disk = frozenset({"DiskPressure"})
    assert pressure_rejection(best_effort, only_memory) == "The node had condition: [MemoryPressure]. "
    assert not pressure_rejection(burstable, only_memory)
    assert pressure_rejection(burstable, disk) == "The node had condition: [DiskPressure]. "
    assert not pressure_rejection(pod("c", 2_000_000_000), disk | only_memory)
    best_effort.spec.tolerations.add(key="node.kubernetes.io/memory-pressure", operator="Exists")
    assert not pressure_rejection(best_effort, only_memory)
    assert not pressure_rejection(best_effort, frozenset())
