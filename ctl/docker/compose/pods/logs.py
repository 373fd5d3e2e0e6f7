"""Implements ``ctl compose logs`` for pods."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from knarr.concurrency.tasks import TaskGroup
from knarr.concurrency.unraised import pick_first
from knarr.control.client import Client, errors
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.docker.compose.pods.containers import PodContainer, container_id
from knarr.ctl.docker.compose.pods.project import PodProject
from knarr.ctl.lib.console.prefixed_lines import PrefixedLines
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr.stream_pb2 import ContainerRef, LogRequest

POLL_S = 1.0


@dataclass(frozen=True)
class PodLogs:
    """Prints the logs of a project's pods. The fields after ``lines`` are the flags of ``logs``."""

    pods: PodProject
    lines: PrefixedLines
    follow: bool
    tail: int | str | None
    timestamps: bool
    since: float | None
    until: float | None

    def print(self, services: Sequence[str], index: int) -> None:
        """Print the logs of ``services``, or of all services. An ``index`` other than 0 selects one replica.

        With ``follow``, the logs of the pods that replace the current ones are printed too.
        """
        try:
            run_in_loop(self.pods.context, lambda client: self._print_all(client, services, index))
        except ExceptionGroup as group:
            raise pick_first(group.exceptions) from None

    async def _print_all(self, client: Client, services: Sequence[str], index: int) -> None:
        copy = self.pods.copy
        seen: set[str] = set()
        tail = self.tail if isinstance(self.tail, int) else None
        async with TaskGroup() as tasks:
            while True:
                page = await client.list(Pod, copy.namespace, label_selector=f"{PROJECT}={copy.mark.project}")
                containers = self.pods.to_containers(page.items, services)
                containers = [item for item in containers if not item.is_one_off and index in (0, item.number)]
                containers = [item for item in containers if not services or item.service in services]
                for container in containers:
                    if container_id(container.pod) and container.id not in seen:
                        seen.add(container.id)
                        name = f"{container.service}-{container.number}"
                        self.lines.add_source(name)
                        tasks.create_task(self._print(client, container.pod, name, tail))
                # A service has no pod while it is replaced, so only an exit or the project's deletion ends the wait.
                have_exited = containers and all(_has_ended(container) for container in containers)
                if not self.follow or self.until or have_exited or not (page.items or self.pods.workloads()):
                    return
                tail = None
                await asyncio.sleep(POLL_S)

    async def _print(self, client: Client, pod: Pod, name: str, tail: int | None) -> None:
        metadata = pod.metadata
        request = LogRequest(
            target=ContainerRef(namespace=metadata.namespace, pod=metadata.name, container=pod.spec.containers[0].name),
            follow=self.follow and not self.until,
            timestamps=self.timestamps or bool(self.until),
            since_time_ns=int((self.since or 0) * 1e9),
            tail_lines=tail,
        )
        rest = b""
        with suppress(errors.NotFound):  # the pod was replaced
            async for chunk in client.log(request):
                *lines, rest = (rest + chunk.data).split(b"\n")
                self._write(name, lines)
        self._write(name, [rest] if rest else [])

    def _write(self, name: str, lines: list[bytes]) -> None:
        if self.until:
            lines = [line for line in lines if _time_of(line) < self.until]
            lines = [line if self.timestamps else line.partition(b" ")[2] for line in lines]
        self.lines.write(name, lines)


def _has_ended(container: PodContainer) -> bool:
    """Return whether a container has exited, and is not about to be restarted after a failure."""
    return container.summary["State"] == "exited" and (
        not container.exit_code or container.pod.status.phase == "Failed"
    )


def _time_of(line: bytes) -> float:
    return datetime.fromisoformat(line.partition(b" ")[0].decode()).timestamp()
