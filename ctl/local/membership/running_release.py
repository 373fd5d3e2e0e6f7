"""Checks that the knarr release of a running cluster is compatible with the installed release."""

from contextlib import suppress

from knarr.ctl.local.host import processes
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.membership.discovery import TIMEOUT_S, ClusterApi
from knarr.ctl.local.membership.upgrade_order import are_compatible
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.installation.release import VERSION
from knarr.rpc.blocking_client import CallFailed, Service, methods_of, run_blocking
lazy from knarr.control.api import meta
lazy from knarr.control.api.cluster.nodes import HOLLOW, release_of, runs_knarr_kubelet
lazy from knarr.control.api.codec import from_json
lazy from knarr.control.client import errors
lazy from knarr.protos.cri import runtime_pb2 as cri


def check_this_host(cluster: LocalCluster) -> None:
    """Raise LocalClusterError if this host's components run a release that is incompatible with the installed one.

    Components that do not respond pass the check, because the user may be restarting them in order to fix that.
    """
    running = _runtime_release(cluster) or _api_server_release(cluster)
    if running and not are_compatible(VERSION, running):
        raise LocalClusterError(
            f"this host runs knarr {running}, which cannot run beside {VERSION}: run 'ctl down' and then 'ctl up', "
            "which keep your data. If the cluster has several hosts, stop all of them before you start any"
        )


def _runtime_release(cluster: LocalCluster) -> str:
    if not cluster.layout.runtime_socket.exists():
        return ""
    methods = methods_of(cri.DESCRIPTOR.services_by_name["RuntimeService"])

    async def ask() -> str:
        with Service(cluster.layout.runtime_endpoint, methods) as runtime:
            response = await runtime.Version(cri.VersionRequest(), timeout=TIMEOUT_S)
        return str(response.runtime_version) if response.runtime_name == "knarr" else ""

    with suppress(CallFailed):
        return run_blocking(ask())
    return ""


def _api_server_release(cluster: LocalCluster) -> str:
    if not (cluster.settings.grpc_server and processes.read_pid_file(cluster.layout.pid_file("apiserver"))):
        return ""

    async def ask() -> str:
        async with client_of(cluster, blocking=True, timeout_s=TIMEOUT_S) as client:
            return (await client.version()).version

    with suppress(errors.ApiError, OSError):
        return run_blocking(ask())
    return ""


def check_other_hosts(api: ClusterApi) -> None:
    """Raise LocalClusterError if a ready node runs a release that is incompatible with the installed one.

    ``api`` must have permission to list nodes.
    """
    for item in api.call("GET", f"/api/v1/nodes?labelSelector=!{HOLLOW}")["items"]:
        node = from_json({**item, "apiVersion": "v1", "kind": "Node"}, unknown=[])
        is_running = runs_knarr_kubelet(node) and meta.condition_is(node.status.conditions, "Ready")
        if is_running and not are_compatible(VERSION, release_of(node)):
            raise LocalClusterError(
                f"{node.metadata.name} runs knarr {release_of(node) or '0.1'}, which cannot run beside {VERSION}: run "
                "'ctl down' on every host, install the same version on all, and run 'ctl up' on each"
            )
