"""Starts, stops and removes containers."""

import asyncio
import errno
import logging
import os
import time
from pathlib import Path
from typing import Any

from knarr.cri_runtime.cgroups.removal import remove_cgroup
from knarr.cri_runtime.pod import lifecycle
from knarr.cri_runtime.pod.claims import lease_terms
from knarr.cri_runtime.pod.errors import NotFound, ShimFailed, StartFailed, SupervisorExited
from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.reports import apply
from knarr.cri_runtime.pod.shim_client import Supervisor
from knarr.cri_runtime.pod.state import Container, RuntimeState, container_name
from knarr.cri_runtime.shim.status_file import write_last

log = logging.getLogger(__name__)


class Containers:
    """Starts, stops and removes CRI containers.

    Canceling a call never leaves a container half started or half removed.
    """

    def __init__(self, runtime: RuntimeState) -> None:
        self._runtime = runtime

    # --- start

    async def start(self, name: str, size: tuple[int, ...] = ()) -> None:
        """Start a created container. ``size`` is the initial (width, height) of its terminal.

        Raises NotFound, WrongState or StartFailed. A container that fails to start exits with code 128.
        """
        await self._runtime.operations.run(self._start(self._runtime.container(name), size))

    async def _start(self, container: Container, size: tuple[int, ...]) -> None:
        """Start a container under its lock. Do not cancel this call, or the container may be left half started."""
        async with container.lock:
            await self._start_locked(self._runtime.container(container.record.id), size)  # it may have been removed

    async def _start_locked(self, container: Container, size: tuple[int, ...]) -> None:
        record = container.record
        lifecycle.require_created(record)
        sandbox = self._runtime.sandbox(record.sandbox_id)
        lifecycle.require_ready(sandbox.record)
        await self._runtime.hooks.start_container(record)
        lifecycle.require_ready(sandbox.record)  # a stop of the sandbox does not wait for this container's lock
        if record.log_path:
            Path(record.log_path).parent.mkdir(parents=True, exist_ok=True)
        early_pipes, container.early_pipes = (
            container.early_pipes,
            {},
        )  # close_early() must not close them during the start
        try:
            report = await self._run(container, sandbox.require_supervisor(), early_pipes, size)
        except SupervisorExited as err:
            raise StartFailed(f'cannot start container "{record.id[:13]}": {err}') from err
        except ShimFailed as err:
            raise self._start_failed(container, err) from err
        finally:
            for fd in early_pipes.values():
                os.close(fd)
        apply(self._runtime, container, report)
        for warning in report["warnings"]:
            log.warning(warning, extra={"container": record.id[:13]})

    async def _run(
        self, container: Container, supervisor: Supervisor, early_pipes: dict[str, int], size: tuple[int, ...]
    ) -> dict[str, Any]:
        """Ask the pod's supervisor to start the container, and return the status report. Raises ShimFailed."""
        home = self._runtime.container_home(container.record.id)
        fields: dict[str, Any] = {"container": container.record.id, "directory": str(home)}
        fields |= {"attach": list(early_pipes), "size": size}
        if claim := self._runtime.claims.find(container.record):
            fields["lease"] = lease_terms(claim, self._runtime.sandbox(container.record.sandbox_id).record)
        report, _ = await supervisor.request("start", (*early_pipes.values(),), **fields)
        return report

    def _start_failed(self, container: Container, err: ShimFailed) -> StartFailed:
        now = time.time_ns()
        error = {"step": err.step, "errno": err.errno, "path": err.path, "text": err.text}
        report = {"state": "exited", "exit_code": 128, "started_at": 0, "finished_at": now, "error": error}
        if container.record.status.state == "created":  # the supervisor has written no status
            write_last(str(self._runtime.container_home(container.record.id)), report)
            apply(self._runtime, container, report)
        name = container.record.message.metadata.name
        return StartFailed(f'cannot start container "{name}": {lifecycle.start_error_text(error)}', err.step, err.errno)

    # --- stop

    async def stop(self, name: str, timeout_s: float) -> None:
        """Stop a running container, and wait until it has exited. Unknown IDs are ignored.

        SIGKILL follows the stop signal after ``timeout_s``. A timeout of 0 kills the container immediately.
        """
        try:
            container = self._runtime.container(name)
        except NotFound:
            return
        if container.record.status.state == "created":
            async with container.lock:  # wait for a start that is in progress
                pass
        if container.record.status.state == "running":
            await self._stop(container, timeout_s)

    async def _stop(self, container: Container, timeout_s: float) -> None:
        supervisor = self._runtime.sandbox(container.record.sandbox_id).supervisor
        if supervisor is None:
            await container.exited.wait()  # the sandbox is being stopped
            return
        try:
            if timeout_s > 0 and await _send_stop_signal(supervisor, container):
                try:
                    async with asyncio.timeout(timeout_s):
                        await container.exited.wait()
                except TimeoutError:
                    log.info(
                        "container exceeded its grace period; killing it", extra={"container": container.record.id[:13]}
                    )
            if not container.exited.is_set():
                await supervisor.request("kill", container=container.record.id)
        except SupervisorExited:
            pass  # then the kernel kills all processes of the pod
        await container.exited.wait()

    # --- remove

    async def remove(self, name: str) -> None:
        """Stop the container if needed, and remove everything but its log. Ignores unknown ids."""
        try:
            container = self._runtime.container(name)
        except NotFound:
            return
        await self._runtime.operations.run(self._remove(container))

    async def _remove(self, container: Container) -> None:
        async with container.lock:
            await self._clear(container)
            await self._runtime.erase(container.record)
            self.forget(container)

    async def clear(self, container: Container) -> None:
        """Stop the container if needed, and remove everything but its files. Idempotent. Must not be canceled."""
        async with container.lock:
            await self._clear(container)

    async def _clear(self, container: Container) -> None:
        if container.record.status.state == "running" and container.record.sandbox_id in self._runtime.sandboxes:
            await self._stop(container, 0)
        record = container.record
        container.close_early()
        sandbox = self._runtime.sandboxes.get(record.sandbox_id)
        if sandbox and sandbox.supervisor:
            try:
                await sandbox.supervisor.request("forget", container=record.id)
            except ShimFailed:
                pass
        await remove_cgroup(self._runtime.cgroups, record.cgroup)

    def forget(self, container: Container) -> None:
        """Remove the container from memory, once its record is deleted. Idempotent."""
        record = container.record
        if self._runtime.containers.pop(record.id, None) is None:
            return
        for image_id in record.images():
            self._runtime.images.unpin(image_id, record.id)
        self._runtime.names.discard(container_name(record))
        self._runtime.events.publish(record.id, record.sandbox_id, Kind.DELETED)
        self._runtime.hooks.removed(record)

    # --- log

    async def reopen_log(self, name: str) -> None:
        """Continue the log in a new file. Raises NotFound, WrongState, ShimFailed."""
        record = self._runtime.container(name).record
        lifecycle.require_running(record)
        sandbox = self._runtime.sandbox(record.sandbox_id)
        try:
            await sandbox.require_supervisor().request("reopen", container=record.id)
        except ShimFailed:
            lifecycle.require_running(self._runtime.container(name).record)  # raises if it has exited
            raise


async def _send_stop_signal(supervisor: Supervisor, container: Container) -> bool:
    """Send the container's stop signal, and return False if AppArmor blocks the signal. Raises ShimFailed."""
    try:
        await supervisor.request("signal", target=container.record.id, signal=container.record.stop_signal)
    except ShimFailed as err:
        if err.errno != errno.EACCES:
            raise
        log.warning("AppArmor refuses the stop signal; killing the container", extra={"container": container.record.id})
        return False
    return True
