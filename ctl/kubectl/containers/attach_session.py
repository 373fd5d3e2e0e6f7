"""Attaches to a new container, or prints its log if it has already exited."""

import asyncio

from knarr.control.api.kinds import by_message
from knarr.control.client import Client, errors
from knarr.ctl.kubectl.containers.logs import print_all
from knarr.ctl.kubectl.read.wait import until
from knarr.ctl.lib.console.streams import RUNNING_DEADLINE_S, attach_to
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream

EXIT_STATUS_TIMEOUT_S = 5.0
"""How long a pod's status may still report a container as running after it has exited."""


async def attach_or_print_log(
    client: Client, pod: core.Pod, container: str, stdin: bool, tty: bool, stays: bool = False
) -> int:
    """Attach to a container, or print its log if it has already exited, and return its exit code.

    If ``stays`` is set, EOF on stdin does not detach. Raises ApiError or CtlError.
    """
    meta = pod.metadata
    try:
        return await attach_to(client, pod, container, stdin, tty, stays)
    except errors.ApiError, CtlError:  # the error depends on which component noticed the exit
        try:
            async with asyncio.timeout(EXIT_STATUS_TIMEOUT_S):
                await until(
                    client, by_message(pod), meta.name, meta.namespace, lambda pod: bool(_exit_codes(pod, container))
                )
        except TimeoutError:
            pass  # the container is still running, so the error has another cause
        else:
            target = stream.ContainerRef(namespace=meta.namespace, pod=meta.name, container=container)
            await print_all(client, stream.LogRequest(target=target), prefix=False)
            return _exit_codes(await client.get(core.Pod, meta.name, namespace=meta.namespace), container)[0]
        raise


async def wait_until_started(client: Client, pod: core.Pod, container: str) -> None:
    """Wait until the container is running or has terminated. Raises CtlError on a timeout."""
    name, namespace = pod.metadata.name, pod.metadata.namespace

    def has_started(pod: core.Pod | None) -> bool:
        return any(state.HasField("running") or state.HasField("terminated") for state in _states(pod, container))

    try:
        async with asyncio.timeout(RUNNING_DEADLINE_S):
            await until(client, by_message(pod), name, namespace, has_started)
    except TimeoutError:
        raise CtlError(f"timed out waiting for container {container} to run: describe the pod {name}") from None


def _states(pod: core.Pod | None, container: str) -> list[core.ContainerState]:
    """The container's current and previous state."""
    statuses = () if pod is None else (*pod.status.containerStatuses, *pod.status.ephemeralContainerStatuses)
    return [state for status in statuses if status.name == container for state in (status.state, status.lastState)]


def _exit_codes(pod: core.Pod | None, container: str) -> list[int]:
    """Return the exit codes in the container's current and previous states, newest first."""
    return [state.terminated.exitCode for state in _states(pod, container) if state.HasField("terminated")]
