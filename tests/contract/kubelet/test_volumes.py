"""Resources that pods on a real runtime get in addition to their image: volumes, devices and huge pages."""

import asyncio
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.csi_driver import NAME as DRIVER
from support.csi_driver import HostPath
from support.device_plugin import RESOURCE, Dongles
from support.dra_driver import Gpus
from support.kubelet_pods import (
    CALM,
    FOREVER,
    Manifest,
    is_alone,
    log_of,
    pod_in_phase,
    pods_in_runtime,
    run_in,
    waiting_pod,
)

from knarr.control.api.codec import from_json
from knarr.control.kubelet.cri.runtime import Runtime
from knarr.control.kubelet.storage.csi import plugins
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.resource_v1_pb2 import DeviceTaintRule, ResourceClaim, ResourceSlice
from knarr.protos.k8s.storage_v1_pb2 import CSIDriver, CSINode

# One worker runs all these tests: they share a control plane per runtime, and need exclusive use of the pod CIDRs.
pytestmark = [pytest.mark.root, pytest.mark.asyncio(loop_scope="module"), pytest.mark.xdist_group("kubelet")]


@pytest.fixture
def huge_pages() -> Iterator[None]:
    """Reserve two additional 2 MiB huge pages."""
    number = Path("/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages")
    if not number.exists():
        pytest.skip("this processor has no huge pages of 2 MiB")
    before = int(number.read_text())
    number.write_text(str(before + 2))
    try:
        if int(number.read_text()) < before + 2:
            pytest.skip("the kernel finds no free memory for huge pages")
        yield
    finally:
        number.write_text(str(before))


async def test_a_pod_gets_huge_pages(plane: Any, manifest: Manifest, huge_pages: None) -> None:
    await plane.restart_kubelet(*CALM)

    async def offers_pages() -> bool:
        node = await plane.client.get(core.Node, "test-node")
        return node.status.allocatable["hugepages-2Mi"].string not in ("", "0")

    await plane.until(offers_pages)
    requested = {"resources": {"limits": {"hugepages-2Mi": "4Mi", "memory": "64Mi", "cpu": "1"}}}
    mounts = {"volumeMounts": [{"name": "pages", "mountPath": "/pages"}]}
    volume = {"name": "pages", "emptyDir": {"medium": "HugePages"}}
    command = [
        "sh",
        "-c",
        "while read -r _ at kind rest; do case $at in /pages) echo $kind $rest;; esac; done</proc/mounts",
    ]
    await plane.client.create(
        manifest("big", command, {**requested, **mounts}, volumes=[volume], restartPolicy="Never")
    )
    await plane.until(lambda: pod_in_phase(plane, "big", "Succeeded"))
    assert re.match("hugetlbfs rw,.*pagesize=2M", await log_of(plane, "big"))
    await plane.client.delete(core.Pod, "big", namespace="default")


@pytest.fixture
def nested(tmp_path: Path) -> Iterator[Path]:
    """A directory with a mount below it."""
    (tmp_path / "below").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "below", tmp_path / "below"], check=True)
    yield tmp_path
    subprocess.run(["umount", tmp_path / "below"], check=True)


async def test_recursive_read_only_protects_the_mounts_below(plane: Any, manifest: Manifest, nested: Path) -> None:
    command = ["sh", "-c", "(echo x > /data/below/file) 2>/dev/null && echo written || echo protected"]
    volumes = [{"name": "data", "hostPath": {"path": str(nested)}}]
    for mode in ("Disabled", "IfPossible", "Enabled"):
        mounts = {"volumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": True, "recursiveReadOnly": mode}]}
        await plane.client.create(manifest(mode.lower(), command, mounts, volumes=volumes, restartPolicy="Never"))

    async def outcome(name: str) -> str:
        await plane.until(lambda: pod_in_phase(plane, name, "Succeeded"))
        return (await log_of(plane, name)).strip()

    async def is_refused() -> bool:
        statuses = (await plane.pod("enabled")).status.containerStatuses
        return any("does not support recursiveReadOnly" in status.state.waiting.message for status in statuses)

    assert await outcome("disabled") == "written"
    if plane.runtime.name == "containerd":  # version 1.6 would ignore the request
        assert await outcome("ifpossible") == "written"
        await plane.until(is_refused)
    else:
        assert [await outcome("ifpossible"), await outcome("enabled")] == ["protected", "protected"]


async def test_a_file_that_a_pod_writes_to_its_claim_persists_for_the_next_pod(plane: Any, manifest: Manifest) -> None:
    claim = core.PersistentVolumeClaim()
    claim.metadata.name, claim.metadata.namespace = "data", "default"
    claim.spec.accessModes.append("ReadWriteOnce")
    claim.spec.resources.requests["storage"].string = "1Mi"
    await plane.client.create(claim)
    mounted = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    for script in ("echo kept > /data/file", "cat /data/file"):
        name = script.partition(" ")[0]
        await plane.client.create(manifest(name, ["sh", "-c", script], mounted, volumes=volumes, restartPolicy="Never"))
        await plane.until(lambda name=name: pod_in_phase(plane, name, "Succeeded"))
    assert await log_of(plane, "cat") == "kept\n"
    await plane.client.delete_collection(core.Pod, "default", grace_period_seconds=0)
    await plane.client.delete(core.PersistentVolumeClaim, "data", namespace="default")
    await plane.until(lambda: _no_volumes(plane))


async def test_one_pod_at_a_time_uses_a_read_write_once_pod_claim(plane: Any, manifest: Manifest) -> None:
    spec = {"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "1Mi"}}}
    head = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "one", "namespace": "default"}}
    await plane.client.create(from_json({**head, "spec": spec}))
    mounted = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "one"}}]

    async def create(name: str, **fields: Any) -> None:
        await plane.client.create(manifest(name, FOREVER, mounted, volumes=volumes, **fields))

    async def is_refused(name: str, text: str) -> bool:
        return text in str((await plane.pod(name)).status)

    await create("first")
    await plane.until(lambda: plane.running("first"))
    await plane.restart_kubelet(*plane._kubelet_flags)
    await create("scheduled")
    await create("placed", nodeName="test-node")
    await plane.until(lambda: is_refused("scheduled", "ReadWriteOncePod access mode already in-use by another pod"))
    await plane.until(lambda: is_refused("placed", "ReadWriteOncePod access mode and is already in use by another pod"))
    for done, following in (("first", "placed"), ("placed", "scheduled")):
        assert not (await plane.pod("scheduled")).spec.nodeName
        await plane.client.delete(core.Pod, done, namespace="default", grace_period_seconds=1)
        await plane.until(lambda following=following: plane.running(following))
    await plane.client.delete_collection(core.Pod, "default", grace_period_seconds=0)
    await plane.client.delete(core.PersistentVolumeClaim, "one", namespace="default")
    await plane.until(lambda: _no_volumes(plane))


async def test_a_storage_driver_mounts_volumes(plane: Any, manifest: Manifest, tmp_path: Path) -> None:
    root = plane.runtime.socket.parent / "kubelet"
    driver = HostPath(tmp_path, root / "plugins_registry/hostpath.sock")
    (tmp_path / "vol-1").mkdir()
    settings = {"attachRequired": False, "volumeLifecycleModes": ["Persistent", "Ephemeral"]}
    await plane.client.create(CSIDriver(metadata={"name": DRIVER}, spec=settings))
    await driver.start()

    async def is_registered() -> bool:
        drivers = (await plane.client.get(CSINode, "test-node")).spec.drivers
        return [(csi_driver.name, csi_driver.nodeID, csi_driver.allocatable.count) for csi_driver in drivers] == [
            (DRIVER, "here", 9)
        ]

    await plane.until(is_registered)
    assert (await plane.client.get(core.Node, "test-node")).metadata.labels["test/zone"] == "z1"
    spec = {
        "capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteMany"], "storageClassName": "none",
        "csi": {"driver": DRIVER, "volumeHandle": "vol-1", "volumeAttributes": {"a": "b"}},
    }  # fmt: skip
    head = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "far"}}
    await plane.client.create(from_json({**head, "spec": spec}))
    claim_spec = {"accessModes": ["ReadWriteMany"], "storageClassName": "none", "volumeName": "far"}
    head = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "far", "namespace": "default"}}
    await plane.client.create(
        from_json({**head, "spec": {**claim_spec, "resources": {"requests": {"storage": "1Mi"}}}})
    )
    mounts = {"volumeMounts": [{"name": "far", "mountPath": "/far"}, {"name": "own", "mountPath": "/own"}]}
    volumes = [
        {"name": "far", "persistentVolumeClaim": {"claimName": "far"}},
        {"name": "own", "csi": {"driver": DRIVER}},
    ]
    script = "echo kept > /far/file; echo gone > /own/file; exec sleep 1000"
    for name in ("one", "two"):
        await plane.client.create(manifest(name, ["sh", "-c", script], mounts, volumes=volumes))
    for name in ("one", "two"):
        await plane.until(lambda name=name: plane.running(name))
    published = [request for call, request in driver.received if call == "publish"]
    assert [request.volume_context.get("a") for request in published if request.volume_id == "vol-1"] == ["b", "b"]
    assert {request.volume_context.get("csi.storage.k8s.io/pod.name") for request in published} == {None, "one", "two"}
    await plane.restart_kubelet(*CALM)  # it knows what the previous instance mounted
    await plane.client.delete(core.Pod, "one", namespace="default")
    await plane.until(lambda: is_alone(plane, "two"))
    await plane.until(lambda: _count(driver, "unpublish", 2))
    assert "unstage" not in driver.calls()
    await plane.client.delete(core.Pod, "two", namespace="default")
    await plane.until(lambda: _count(driver, "unstage", 1))
    assert (tmp_path / "vol-1/file").read_text() == "kept\n"
    await plane.until(lambda: _nothing_in(root / "pods"))
    assert [path.name for path in tmp_path.iterdir()] == ["vol-1"]
    await driver.server.stop(None)
    await plane.client.delete(core.PersistentVolumeClaim, "far", namespace="default")
    await plane.client.delete(core.PersistentVolume, "far")
    await plane.client.delete(CSIDriver, DRIVER)


async def test_a_pod_gets_the_devices_that_it_claims(
    plane: Any, manifest: Manifest, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = plane.runtime.socket.parent
    if plane.runtime.name == "containerd":
        pytest.skip("does not apply: containerd 1.6 knows no devices by name")
    driver = Gpus(plane.client, directory / "cdi", directory / "kubelet/plugins_registry/gpu.sock")
    await driver.start("test-node", "a", "b")
    request = {"name": "one", "exactly": {"deviceClassName": "gpu"}}
    head = {"apiVersion": "resource.k8s.io/v1", "metadata": {"name": "gpu", "namespace": "default"}}
    body = {"spec": {"devices": {"requests": [request]}}}
    await plane.client.create(from_json({**head, "kind": "ResourceClaimTemplate", "spec": body}))
    claimed = {"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "gpu"}]}
    using = {"resources": {"claims": [{"name": "gpu"}]}}
    taint = {"deviceSelector": {}, "taint": {"key": "broken", "effect": "NoSchedule"}}
    await plane.client.create(DeviceTaintRule(metadata={"name": "broken"}, spec=taint))
    for name in ("one", "two", "three"):
        await plane.client.create(
            manifest(name, ["sh", "-c", "echo a=$GPU_a b=$GPU_b; exec sleep 1000"], using, **claimed)
        )

    async def running() -> list[str]:
        names = [name for name in ("one", "two", "three") if await plane.running(name)]
        return names if len(names) == 2 else []

    async def is_unschedulable(name: str) -> bool:
        conditions = (await plane.pod(name)).status.conditions
        return any("cannot allocate all claims" in condition.message for condition in conditions)

    for name in ("one", "two", "three"):
        await plane.until(lambda name=name: is_unschedulable(name))
    await plane.client.delete(DeviceTaintRule, "broken")
    first = await plane.until(running)
    for name in first:
        await plane.until(lambda name=name: log_of(plane, name))
    assert sorted([await log_of(plane, name) for name in first]) == ["a= b=yes\n", "a=yes b=\n"]
    (third,) = {"one", "two", "three"} - {*first}
    await plane.until(lambda: is_unschedulable(third))
    await plane.client.delete(core.Pod, first[0], namespace="default")  # its device is for the third pod
    await plane.until(lambda: plane.running(third))
    assert [call for call, _ in driver.received].count("unprepare") == 1
    for name in (first[1], third):
        await plane.client.delete(core.Pod, name, namespace="default")
    await plane.until(lambda: _nothing_in(directory / "kubelet/pods"))

    async def released() -> bool:
        return not (await plane.client.list(ResourceClaim, "default")).items

    await plane.until(released)
    assert [call for call, _ in driver.received].count("unprepare") == 3
    monkeypatch.setattr(plugins, "WIPE_DELAY_S", 0.1)
    await driver.server.stop(None)
    driver.socket.unlink(missing_ok=True)

    async def withdrawn() -> bool:
        return not (await plane.client.list(ResourceSlice)).items

    await plane.until(withdrawn)


async def test_a_device_plugin_gives_each_pod_its_own_device(plane: Any, manifest: Manifest) -> None:
    plugin = Dongles(plane.runtime.socket.parent / "kubelet/device-plugins", "a", "b")
    serving = asyncio.create_task(plugin.run())

    async def offers(capacity: str, allocatable: str) -> bool:
        status = (await plane.client.get(core.Node, "test-node")).status
        return (status.capacity[RESOURCE].string, status.allocatable[RESOURCE].string) == (capacity, allocatable)

    async def create(name: str, **spec: Any) -> None:
        script = "test -c /dev/dongle -a -f /firmware -a -S /plugins/kubelet.sock && echo has $DONGLES; exec sleep 1000"
        usual = [{"name": "plugins", "hostPath": {"path": "/var/lib/kubelet/device-plugins"}}]
        wants = {
            "resources": {"limits": {RESOURCE: "1"}},
            "volumeMounts": [{"name": "plugins", "mountPath": "/plugins"}],
        }
        await plane.client.create(manifest(name, ["sh", "-c", script], wants, volumes=usual, **spec))

    try:
        await plane.until(lambda: offers("2", "2"))
        await create("one")
        await plane.until(lambda: has_logged(plane, "one", "has b"))
        await plane.restart_kubelet(*CALM)  # the plugin registers again, and "b" stays allocated
        await create("two")
        await plane.until(lambda: has_logged(plane, "two", "has a"))
        await create("three", nodeName="test-node")
        assert (await plane.until(lambda: pod_in_phase(plane, "three", "Failed"))).status.reason == f"OutOf{RESOURCE}"
        await plane.client.delete(core.Pod, "one", namespace="default")
        await create("four")
        await plane.until(lambda: has_logged(plane, "four", "has b"))
        assert plugin.started == [["b"], ["a"], ["b"]]
        plugin.health["a"] = "Unhealthy"
        plugin.changed.set()
        await plane.until(lambda: offers("2", "1"))
    finally:
        serving.cancel()
        await asyncio.wait([serving])
    await plane.until(lambda: offers("0", "0"))


async def test_pods_without_host_users_have_distinct_ids_and_own_their_volumes(plane: Any, manifest: Manifest) -> None:
    script = (
        "read _ first _ < /proc/self/uid_map; echo x > /data/f && test -O /data/f -a -O /info/name && cat /info/name"
    )
    script += " && echo ' from' $first > /dev/stdout; exec sleep 1000"
    name = {"path": "name", "mode": 0o600, "fieldRef": {"fieldPath": "metadata.name"}}
    volumes = [{"name": "data", "emptyDir": {}}, {"name": "info", "downwardAPI": {"items": [name]}}]
    mounts = [{"name": "data", "mountPath": "/data", "subPath": "part"}, {"name": "info", "mountPath": "/info"}]
    for pod in ("one", "two"):
        await plane.client.create(
            manifest(pod, ["sh", "-c", script], {"volumeMounts": mounts}, volumes=volumes, hostUsers=False)
        )

    async def refused() -> bool:
        events = (await plane.client.list(core.Event, "default")).items
        return any(e.reason == "FailedCreatePodSandBox" and "not support user namespaces" in e.message for e in events)

    if plane.runtime.name == "containerd":  # version 1.6 would ignore the request
        await plane.until(refused)
        assert not await pods_in_runtime(plane)
        return
    for pod in ("one", "two"):
        await plane.until(lambda pod=pod: has_logged(plane, pod, f"{pod} from "))
    one, two = [int((await log_of(plane, pod)).split()[-1]) for pod in ("one", "two")]
    assert min(one, two) >= 65536 and abs(one - two) >= 65536
    await plane.services["kubelet"].stop()
    runtime = Runtime(plane.runtime.endpoint)
    for sandbox in (await runtime.call("ListPodSandbox", cri.ListPodSandboxRequest())).items:  # as a reboot does
        await runtime.call("StopPodSandbox", cri.StopPodSandboxRequest(pod_sandbox_id=sandbox.id))
    await runtime.aclose()
    plane.services["kubelet"].start()

    async def runs_again() -> bool:
        restarts = (await plane.pod("one")).status.containerStatuses[0].restartCount
        return restarts == 1 and await has_logged(plane, "one", f"one from {one}\n")

    await plane.until(runs_again)


async def _count(driver: HostPath, call: str, number: int) -> bool:
    return driver.calls().count(call) == number


async def _nothing_in(directory: Path) -> bool:
    return not list(directory.iterdir())


async def _no_volumes(plane: Any) -> bool:
    return not (await plane.client.list(core.PersistentVolume)).items


async def test_sub_path_is_made_and_a_link_out_of_the_volume_refused(plane: Any, manifest: Manifest) -> None:
    volumes = [{"name": "data", "emptyDir": {}}]
    image = manifest("x", []).spec.containers[0].image
    plant = {"name": "init", "image": image, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    part = {"volumeMounts": [{"name": "data", "mountPath": "/part", "subPath": "deep/part"}]}
    show = {**plant, "name": "show", "command": ["sh", "-c", "until cat /data/deep/part/f; do sleep 0.1; done"]}
    good = manifest("good", ["sh", "-c", "echo here > /part/f"], part, volumes=volumes, restartPolicy="Never")
    good.spec.containers.append(
        from_json({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [show]}}).spec.containers[0]
    )
    await plane.client.create(good)
    escape = {**plant, "command": ["sh", "-c", "ln -s / /data/sub"]}
    into = {"volumeMounts": [{"name": "data", "mountPath": "/host", "subPath": "sub"}]}
    await plane.client.create(manifest("bad", FOREVER, into, volumes=volumes, initContainers=[escape]))
    await plane.until(lambda: pod_in_phase(plane, "good", "Succeeded"))
    pod = await plane.until(lambda: waiting_pod(plane, "bad", "CreateContainerConfigError"))
    assert "subPath sub leads out of the volume" in pod.status.containerStatuses[0].state.waiting.message


async def test_a_memory_backed_empty_dir_is_removed_with_its_pod(plane: Any, manifest: Manifest) -> None:
    volumes = [{"name": "secrets", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}]
    mount = {"volumeMounts": [{"name": "secrets", "mountPath": "/secrets"}]}
    await plane.client.create(
        manifest("inmemory", ["sh", "-c", "echo x > /secrets/a; sleep 1000"], mount, volumes=volumes)
    )
    pod = await plane.until(lambda: plane.running("inmemory"))
    mounts = (await run_in(plane, "inmemory", ["cat", "/proc/mounts"]))[0].splitlines()
    assert any(line.startswith("tmpfs /secrets tmpfs") and "size=1024k" in line for line in mounts), mounts
    await plane.services["kubelet"].stop()
    assert pod.metadata.uid in Path("/proc/mounts").read_text()
    plane.services["kubelet"].start()
    await plane.client.delete(core.Pod, "inmemory", namespace="default")
    await plane.until(plane.empty)
    await plane.until(lambda: _unmounted(pod.metadata.uid))


async def _unmounted(text: str) -> bool:
    return text not in Path("/proc/mounts").read_text()


async def test_an_image_is_a_volume(plane: Any, manifest: Manifest) -> None:
    if plane.runtime.name == "containerd":
        pytest.skip("does not apply: Debian's containerd does not mount images")
    image = manifest("x", []).spec.containers[0].image
    volumes = [{"name": "tools", "image": {"reference": image, "pullPolicy": "IfNotPresent"}}]
    mounts = [
        {"name": "tools", "mountPath": "/whole"},
        {"name": "tools", "mountPath": "/part", "subPath": "etc"},
    ]
    script = "/whole/bin/cat /part/passwd; touch /part/x || echo read-only; sleep 1000"
    await plane.client.create(manifest("tools", ["sh", "-c", script], {"volumeMounts": mounts}, volumes=volumes))
    await plane.until(lambda: has_logged(plane, "tools", "root:x:0:0:root:/:/bin/sh\n", "read-only\n"))
    volumes[0]["image"] = {"reference": "localhost/absent:1", "pullPolicy": "Never"}
    await plane.client.create(manifest("none", FOREVER, {"volumeMounts": mounts}, volumes=volumes))
    await plane.until(lambda: waiting_pod(plane, "none", "ErrImageNeverPull"))


async def has_logged(plane: Any, name: str, *texts: str) -> bool:
    log = await log_of(plane, name) if await plane.running(name) else ""
    return all(text in log for text in texts)
