"""Applying NRI adjustments to CRI configs."""

import pytest

from knarr.cri_runtime.nri.adjust import Adjuster, change_resources
from knarr.cri_runtime.nri.messages import new_container, resources_of
from knarr.cri_runtime.pod.errors import PluginRefused
from knarr.protos.cri import nri_pb2 as nri
from knarr.protos.cri import runtime_pb2 as cri


def apply_adjustment(adjustment: nri.ContainerAdjustment, **config: object) -> cri.ContainerConfig:
    result = cri.ContainerConfig(**config)  # type: ignore[arg-type]
    Adjuster(result).apply("p", adjustment)
    return result


def test_an_adjustment_replaces_or_removes_existing_values() -> None:
    envs = [cri.KeyValue(key="A", value=b"1"), cri.KeyValue(key="B", value=b"2")]
    adjustment = nri.ContainerAdjustment(env=[nri.KeyValue(key="-A"), nri.KeyValue(key="B", value="3")])
    assert [(e.key, e.value) for e in apply_adjustment(adjustment, envs=envs).envs] == [("B", b"3")]
    mounts = [cri.Mount(container_path="/a", host_path="/x"), cri.Mount(container_path="/b", host_path="/y")]
    adjustment = nri.ContainerAdjustment(mounts=[nri.Mount(destination="-/a")])
    adjustment.mounts.add(destination="/b", source="/z", type="bind", options=["bind", "rslave", "ro"])
    (mount,) = apply_adjustment(adjustment, mounts=mounts).mounts
    assert (mount.host_path, mount.readonly) == ("/z", True)
    assert mount.propagation == cri.PROPAGATION_HOST_TO_CONTAINER
    adjustment = nri.ContainerAdjustment(annotations={"-a": "", "b": "2"})
    assert dict(apply_adjustment(adjustment, annotations={"a": "1"}).annotations) == {"b": "2"}
    adjustment = nri.ContainerAdjustment(args=["new", "words"])
    result = apply_adjustment(adjustment, command=["old"], args=["x"])
    assert (list(result.command), list(result.args)) == (["new", "words"], [])


def test_limits_are_merged_with_the_existing_ones() -> None:
    resources = cri.LinuxContainerResources(cpu_shares=2, memory_limit_in_bytes=5, cpuset_cpus="0")
    resources.hugepage_limits.add(page_size="2MB", limit=1)
    update = nri.LinuxResources(cpu=nri.LinuxCPU(quota=nri.OptionalInt(value=7), mems="1"), unified={"cpu.weight": "9"})
    update.hugepage_limits.add(page_size="2MB", limit=4)
    change_resources("p", resources, update)
    assert (resources.cpu_shares, resources.cpu_quota, resources.memory_limit_in_bytes) == (2, 7, 5)
    assert (resources.cpuset_cpus, resources.cpuset_mems, dict(resources.unified)) == ("0", "1", {"cpu.weight": "9"})
    assert [limit.limit for limit in resources.hugepage_limits] == [4]
    again = cri.LinuxContainerResources()
    change_resources("p", again, resources_of(resources))
    assert again == resources


@pytest.mark.parametrize(
    "adjustment",
    [
        nri.ContainerAdjustment(CDI_devices=[b""]),
        nri.ContainerAdjustment(mounts=[nri.Mount(destination="/a", source="/b", options=["noexec"])]),
        nri.ContainerAdjustment(linux=nri.LinuxContainerAdjustment(namespaces=[b""])),
        nri.ContainerAdjustment(linux=nri.LinuxContainerAdjustment(devices=[nri.LinuxDevice(path="/dev/none")])),
        nri.ContainerAdjustment(
            linux=nri.LinuxContainerAdjustment(resources=nri.LinuxResources(rdt_class=b"\n\x01x")),
        ),
        nri.ContainerAdjustment(
            linux=nri.LinuxContainerAdjustment(
                resources=nri.LinuxResources(memory=nri.LinuxMemory(reservation=nri.OptionalInt(value=1)))
            ),
        ),
    ],
)
def test_an_unsupported_adjustment_is_refused(adjustment: nri.ContainerAdjustment) -> None:
    with pytest.raises(PluginRefused, match="plugin p"):
        apply_adjustment(adjustment)


def test_two_plugins_may_change_different_things() -> None:
    config = cri.ContainerConfig()
    adjuster = Adjuster(config)
    adjuster.apply("a", nri.ContainerAdjustment(env=[nri.KeyValue(key="A", value="1")]))
    adjuster.apply("b", nri.ContainerAdjustment(env=[nri.KeyValue(key="B", value="2")]))
    assert [pair.key for pair in config.envs] == ["A", "B"]
    with pytest.raises(PluginRefused, match="a and b both change env A"):
        adjuster.apply("b", nri.ContainerAdjustment(env=[nri.KeyValue(key="-A")]))


def test_a_plugin_sees_devices_by_number() -> None:
    config = cri.ContainerConfig(devices=[cri.Device(container_path="/dev/x", host_path="/dev/null", permissions="r")])
    config.devices.add(container_path="/dev/y", host_path="/no/such")
    (device,) = new_container("c", "s", config).linux.devices
    assert (device.path, device.type, device.major, device.minor) == ("/dev/x", "c", 1, 3)
