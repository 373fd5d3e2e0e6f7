"""Support for an external CRI runtime, such as containerd, as the runtime of this host's node."""

import asyncio
from pathlib import Path

import grpc

from knarr.concurrency.tasks import gather
from knarr.containers import containerd
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings_file import read_settings
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import RuntimeServiceStub
from knarr.rpc.serving import open_channel

TIMEOUT_S = 5.0
REMOVAL_S = 60.0
OWNER = "knarr.dev/kubelet"
"""The annotation that marks this cluster's pods, see ``knarr.control.kubelet.decisions.state``."""
PLUGINS = ("ptp", "host-local", "loopback")
"""The CNI plugins with which the kubelet gives pods a network."""


def endpoint_of(text: str, layout: Layout) -> str:
    """Return a socket path as a ``unix://`` URL, or "" for the built-in runtime's socket. Raises LocalClusterError."""
    path = text.removeprefix("unix://")
    if not path.startswith("/"):
        raise LocalClusterError(
            f"--runtime-endpoint {text} is not a socket such as unix:///run/containerd/containerd.sock"
        )
    return "" if Path(path) == layout.runtime_socket else f"unix://{path}"


def choose_runtime(layout: Layout, flag: str | None) -> str | None:
    """Convert ``--runtime-endpoint`` to the ``runtime`` setting, or return None if the flag was not given.

    Raises LocalClusterError if an existing node would switch runtimes, because its pods depend on the old runtime.
    """
    if not flag:
        return None
    requested = endpoint_of(flag, layout)
    if layout.config.exists() and (before := read_settings(layout)).runtime != requested:
        current = before.runtime or "the built-in runtime"
        raise LocalClusterError(
            f"node {before.node_name} runs its pods with {current}, which cannot be changed: choose another "
            "--state-dir, or remove the cluster with all its objects, volumes and images ('ctl down --purge')"
        )
    return requested


def check(endpoint: str) -> str:
    """Check that the runtime can run pods, and return its name and version. Raises LocalClusterError."""
    return asyncio.run(_check(endpoint))


async def _check(endpoint: str) -> str:
    async with open_channel(endpoint) as channel:
        runtime = RuntimeServiceStub(channel)
        try:
            version = await runtime.Version(cri.VersionRequest(), timeout=TIMEOUT_S)
            status = await runtime.Status(cri.StatusRequest(verbose=True), timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as err:
            raise LocalClusterError(_describe_error(endpoint, err)) from err
    name = f"{version.runtime_name} {version.runtime_version}"
    states = {condition.type: condition for condition in status.status.conditions}
    if "RuntimeReady" in states and not states["RuntimeReady"].status:
        raise LocalClusterError(f"{name} at {endpoint} is not ready: {states['RuntimeReady'].message}")
    if "NetworkReady" in states and not states["NetworkReady"].status:
        directory, absent = containerd.missing_plugins(status.info, PLUGINS)
        if absent:
            raise LocalClusterError(
                f"{name} has no network for pods, and lacks the CNI plugins {', '.join(absent)} in {directory}: "
                "install them (on Debian the package containernetworking-plugins)"
            )
    return name


def _describe_error(endpoint: str, err: grpc.aio.AioRpcError) -> str:
    if err.code() is grpc.StatusCode.UNIMPLEMENTED:
        return (
            f'{endpoint} does not serve CRI. Docker\'s package of containerd disables it: remove "cri" from '
            "disabled_plugins in /etc/containerd/config.toml, and restart containerd"
        )
    return f"no runtime responds at {endpoint}: start it, for example with 'systemctl start containerd' ({_cause(err)})"


def _cause(err: grpc.aio.AioRpcError) -> str:
    """Extract the underlying OS error from the end of a gRPC error message."""
    reason: str = (err.details() or err.code().name).rpartition("error: ")[2]
    return reason


def health(endpoint: str) -> tuple[bool, str]:
    """Return whether the runtime can run pods, and a message with its version or the error."""
    try:
        return True, check(endpoint)
    except LocalClusterError as err:
        return False, str(err)


async def remove_pods(cluster: LocalCluster) -> int:
    """Remove this cluster's pods from the runtime, and their network configuration. Return how many there were.

    Other pods and containers are kept. Raises LocalClusterError.
    """
    async with open_channel(cluster.settings.runtime) as channel:
        runtime = RuntimeServiceStub(channel)
        try:
            sandboxes = (await runtime.ListPodSandbox(cri.ListPodSandboxRequest(), timeout=REMOVAL_S)).items
            own_ids = [
                sandbox.id for sandbox in sandboxes if sandbox.annotations.get(OWNER) == cluster.layout.cgroup_root
            ]
            await gather([_remove(runtime, id) for id in own_ids])
            status = await runtime.Status(cri.StatusRequest(verbose=True), timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as err:
            raise LocalClusterError(
                f"this node's pods are still in {cluster.settings.runtime}, which failed to remove them: "
                f"start or repair it, and repeat this command ({_cause(err)})"
            ) from err
    if directory := containerd.cni_conf_dir(status.info):
        (directory / containerd.NETWORK).unlink(missing_ok=True)
    return len(own_ids)


async def _remove(runtime: RuntimeServiceStub, id: str) -> None:
    await runtime.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=id), timeout=REMOVAL_S)
    await runtime.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=id), timeout=REMOVAL_S)
