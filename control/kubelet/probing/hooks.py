"""Runs lifecycle hooks: postStart right after a container starts, preStop right before it is stopped."""

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.probing.http import Http
from knarr.control.kubelet.probing.loopback import from_node
from knarr.control.kubelet.probing.probes import http_headers, http_url, port_number
from knarr.control.relay import http_error
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.containers.stop_plan import PreStop


class HookFailed(Exception):
    """A lifecycle hook failed."""


async def run_hook(
    handler: core.LifecycleHandler,
    spec: core.Container,
    container_id: str,
    ip: str,
    runtime: Runtime,
    http: Http,
) -> None:
    """Run an exec, httpGet or sleep lifecycle hook. The caller must apply a timeout. Raises HookFailed."""
    try:
        if handler.HasField("exec"):
            await _exec(list(handler.exec.command), container_id, runtime)
        elif handler.HasField("httpGet"):
            url = http_url(handler.httpGet, ip, port_number(spec, handler.httpGet.port))
            headers = http_headers(handler.httpGet, "lifecycle")
            await from_node(http, handler.httpGet.host, lambda client: _get(client, url, headers))
        elif handler.HasField("sleep"):
            await asyncio.sleep(handler.sleep.seconds)
    except (RuntimeCallError, OSError, ValueError, http_error()) as err:  # ValueError: a bad host or header
        raise HookFailed(str(err)) from err


def describe_pre_stop(spec: core.Container, ip: str) -> PreStop | None:
    """Convert a container's preStop hook to the form that the runtime stores.

    Return None if there is no usable hook.
    """
    handler = spec.lifecycle.preStop
    if handler.exec.command:
        return {"command": list(handler.exec.command)}
    if handler.HasField("httpGet"):
        with suppress(OSError):  # no port has this name
            url = http_url(handler.httpGet, ip, port_number(spec, handler.httpGet.port))
            return {"url": url, "headers": http_headers(handler.httpGet, "lifecycle")}
    return {"sleep_s": handler.sleep.seconds} if handler.HasField("sleep") else None


async def _get(http: Http, url: str, headers: dict[str, str]) -> None:
    """Send a lifecycle hook's HTTP request. As in Kubernetes, any status code counts as success."""
    async with http.get(url, headers=headers, ssl=False):
        pass


async def _exec(command: list[str], container_id: str, runtime: Runtime) -> None:
    response = await runtime.call("ExecSync", cri.ExecSyncRequest(container_id=container_id, cmd=command), None)
    if response.exit_code:
        output = (response.stderr or response.stdout)[:1024].decode(errors="replace").strip()
        raise HookFailed(f"command '{' '.join(command)}' exited with {response.exit_code}: {output}")
