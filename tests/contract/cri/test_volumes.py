"""Image volumes, metrics and the streamed lists: a raw CRI client against the real kernel."""

from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2

pytestmark = pytest.mark.root
IMAGE = "contract:1"


def rejection_code(call: Any) -> grpc.StatusCode:
    with pytest.raises(grpc.RpcError) as caught:
        call()
    return caught.value.code()


def _volume(**fields: Any) -> cri.Mount:
    mount_fields = {"container_path": "/mnt/image", "readonly": True, "image": cri.ImageSpec(image=IMAGE), **fields}
    return cri.Mount(**mount_fields)


def _with(mount: cri.Mount) -> Any:
    return lambda config: config.mounts.append(mount)


def test_an_image_is_a_read_only_volume(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, change=_with(_volume()))
    assert runtime.sh(container, "/mnt/image/bin/echo from the volume") == "from the volume"
    result = runtime.exec(container, "touch", "/mnt/image/new")
    assert (result.exit_code != 0, b"Read-only file system" in result.stderr) == (True, True)
    (mount,) = runtime.status(container).mounts
    assert mount.image.image_ref == runtime.status(container).image_id
    assert "/volume" not in runtime.sh(container, "cat /proc/self/mountinfo | grep -v upperdir || true")


def test_an_image_volume_with_a_sub_path(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, change=_with(_volume(image_sub_path="bin")))
    assert runtime.sh(container, "/mnt/image/echo part") == "part"
    other = runtime.run(
        sandbox, name="file", change=_with(_volume(image_sub_path="etc/passwd", container_path="/mnt/passwd"))
    )
    assert "root:" in runtime.sh(other, "cat /mnt/passwd")


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"readonly": False}, grpc.StatusCode.INVALID_ARGUMENT),
        ({"image_sub_path": "not-there"}, grpc.StatusCode.INVALID_ARGUMENT),
        ({"image_sub_path": "../../etc"}, grpc.StatusCode.INVALID_ARGUMENT),
        ({"image_sub_path": "/etc"}, grpc.StatusCode.INVALID_ARGUMENT),
        ({"host_path": "/etc"}, grpc.StatusCode.INVALID_ARGUMENT),
        ({"image": cri.ImageSpec(image="nobody/has:this")}, grpc.StatusCode.NOT_FOUND),
    ],
)
def test_image_volumes_that_are_refused(runtime: Any, sandbox: Any, fields: Any, code: grpc.StatusCode) -> None:
    config = runtime.container_config("true", mounts=[_volume(**fields)])
    assert rejection_code(lambda: runtime.create(sandbox, config)) is code


def test_every_metric_has_the_labels_of_its_descriptor(runtime: Any, sandbox: Any) -> None:
    container = runtime.run(sandbox, "sh", "-c", "while true; do :; done")
    described = {d.name: d for d in runtime.cri.ListMetricDescriptors(cri.ListMetricDescriptorsRequest()).descriptors}
    assert all(d.help and d.label_keys for d in described.values())

    def metrics_of_one_process() -> cri.PodSandboxMetrics | None:
        """The process that has forked the program into the pod's namespace may still be exiting."""
        (pod,) = runtime.cri.ListPodSandboxMetrics(cri.ListPodSandboxMetricsRequest()).pod_metrics
        values = {metric.name: metric.value.value for metric in pod.container_metrics[0].metrics}
        return pod if values["container_processes"] == values["container_threads"] == 1 else None

    pod = until(metrics_of_one_process, "the container to have one process and one thread")
    assert pod.pod_sandbox_id == sandbox[0]
    (own,) = pod.container_metrics
    assert own.container_id == container
    for metric in [*pod.metrics, *own.metrics]:
        assert len(metric.label_values) == len(described[metric.name].label_keys), metric.name
    values = {metric.name: metric.value.value for metric in own.metrics}
    assert values["container_memory_usage_bytes"] > 0
    assert values["container_file_descriptors"] >= 3
    names = {metric.name for metric in [*pod.metrics, *own.metrics]}
    need_a_disk = {name for name in described if "blkio" in name or "_reads_" in name or "_writes_" in name}
    assert names >= set(described) - need_a_disk - {"container_spec_cpu_quota"} - _pressure(described)


def _pressure(described: Any) -> set[str]:
    """The fields that a kernel without pressure stall information omits."""
    return set() if Path("/proc/pressure").exists() else {name for name in described if "pressure" in name}


def test_the_streaming_rpcs_return_the_same_as_the_lists(runtime: Any, sandbox: Any) -> None:
    runtime.run(sandbox)
    stub = runtime.cri
    pods = [p for m in stub.StreamPodSandboxes(cri.StreamPodSandboxesRequest()) for p in m.pod_sandboxes]
    assert pods == list(stub.ListPodSandbox(cri.ListPodSandboxRequest()).items)
    streamed = [c for m in stub.StreamContainers(cri.StreamContainersRequest()) for c in m.containers]
    assert streamed == list(stub.ListContainers(cri.ListContainersRequest()).containers)
    stats = [s for m in stub.StreamContainerStats(cri.StreamContainerStatsRequest()) for s in m.container_stats]
    assert [s.attributes.id for s in stats] == [c.id for c in streamed]
    pod_stats = [s for m in stub.StreamPodSandboxStats(cri.StreamPodSandboxStatsRequest()) for s in m.pod_sandbox_stats]
    assert [s.attributes.id for s in pod_stats] == [sandbox[0]]
    request = cri.StreamPodSandboxMetricsRequest()
    metrics = [s for m in stub.StreamPodSandboxMetrics(request) for s in m.pod_sandbox_metrics]
    assert [m.pod_sandbox_id for m in metrics] == [sandbox[0]]


def test_resources_of_a_pod(runtime: Any, sandbox: Any) -> None:
    resources = cri.LinuxContainerResources(cpu_shares=512)
    request = cri.UpdatePodSandboxResourcesRequest(pod_sandbox_id=sandbox[0], resources=resources)
    runtime.cri.UpdatePodSandboxResources(request)
    request.pod_sandbox_id = "nobody"
    assert rejection_code(lambda: runtime.cri.UpdatePodSandboxResources(request)) is grpc.StatusCode.NOT_FOUND


def test_an_image_that_is_a_volume_survives_its_removal(own_runtime: Any) -> None:
    request = images_pb2.FromHostRequest(programs=["sh", "seq"], tag="volume:1")
    assert list(own_runtime.images.FromHost(request))
    sandbox = own_runtime.run_sandbox()
    container = own_runtime.run(sandbox, change=_with(_volume(image=cri.ImageSpec(image="volume:1"))))
    own_runtime.kill()
    own_runtime.start()
    own_runtime.images.Remove(images_pb2.RemoveRequest(image="volume:1", force=True))
    assert own_runtime.sh(container, "/mnt/image/bin/seq 1") == "1"
