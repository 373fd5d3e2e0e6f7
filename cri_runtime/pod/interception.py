"""Implement the ``Pods.Intercept`` RPC, which lets a program on the host run in place of selected containers."""

from knarr.cri_runtime.pod.claims import is_selected, lease_terms
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.errors import ShimFailed, WrongState
from knarr.cri_runtime.pod.extensions import KUBELET_LABEL
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.pod.state import Container, RuntimeState
from knarr.protos.knarr.pods_pb2 import InterceptRequest, InterceptResponse
lazy from knarr.cri_runtime.pod.shared_proxy.variables import DIRECTORY


async def intercept(runtime: RuntimeState, containers: Containers, request: InterceptRequest) -> InterceptResponse:
    """Start intercepting the selected containers, and return the state of each running container.

    The client repeats this call to make progress. Raises WrongState, ShimFailed.
    """
    selected = [container for container in runtime.containers.values() if is_selected(container.record, request)]
    running = [container for container in selected if container.record.status.state == "running"]
    runtime.claims.add(request)
    for container in running:  # check all before one is stopped
        _require_available(runtime, container, request)
    for container in running:
        if not container.record.status.holder_pid:
            await _begin(runtime, container, request)
    for container in selected:
        if _is_backing_off(runtime, container, selected):
            await containers.remove(container.record.id)
    running = [container for container in running if container.record.status.state == "running"]
    return InterceptResponse(replicas=[_describe(runtime, container, request) for container in running])


def _require_available(runtime: RuntimeState, container: Container, request: InterceptRequest) -> None:
    claim = runtime.claims.find(container.record)
    if claim is not None and claim.holder != request.holder:
        raise WrongState(f"it is already served by {claim.description}: stop that first")


async def _begin(runtime: RuntimeState, container: Container, request: InterceptRequest) -> None:
    sandbox = runtime.sandbox(container.record.sandbox_id)
    terms = lease_terms(request, sandbox.record)
    try:
        await sandbox.require_supervisor().request("intercept", container=container.record.id, lease=terms)
    except ShimFailed as err:
        if err.step == "intercept":  # otherwise the container or the holder has just exited
            raise


def _is_backing_off(runtime: RuntimeState, container: Container, selected: list[Container]) -> bool:
    """Return whether a Kubernetes container has exited and may be waiting out the kubelet's restart backoff."""
    record = container.record
    sandbox = runtime.sandboxes.get(record.sandbox_id)
    if sandbox is None or not sandbox.record.ready or KUBELET_LABEL not in record.message.labels:
        return False
    instances = [other.record for other in selected if other.record.sandbox_id == record.sandbox_id]
    return all(instance.status.state == "exited" for instance in instances)


def _describe(runtime: RuntimeState, container: Container, request: InterceptRequest) -> InterceptResponse.Replica:
    record = container.record
    spec = read_spec(runtime.container_home(record.id))
    if spec is None:
        raise WrongState(f'cannot read the spec of container "{record.id[:13]}"')
    is_ready = record.status.is_idle and record.status.holder_pid == request.holder.pid
    environment = [pair for pair in spec["process"]["env"] if DIRECTORY not in pair]  # the host has its own CAs
    return InterceptResponse.Replica(
        container_id=record.id,
        stand_in_pid=record.status.pid if is_ready else 0,
        environment=[pair.encode(errors="surrogateescape") for pair in environment],
        mount_points=[mount["target"] for mount in spec["mounts"]],
        is_host_network=runtime.sandbox(record.sandbox_id).record.host_network,
    )
