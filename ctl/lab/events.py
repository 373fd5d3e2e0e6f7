"""Publishes a lab's timeline as events: ``python -m knarr.ctl.lab.events LAB``, run in one of the lab's machines.

Each entry becomes an event of the machine's node, so that ``ctl get events`` shows it next to its consequences.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lab import timeline
from knarr.ctl.lab.machine import Machine
from knarr.ctl.lab.switch import Cut
from knarr.ctl.lab.timeline import Entry
from knarr.installation import installed
lazy from knarr.control.client import errors
lazy from knarr.ctl.client.context import Context
lazy from knarr.protos.k8s import core_v1_pb2 as core

DEADLINE_S = 120.0
"""How long to keep trying to publish events, for example while the cluster has no quorum."""
RETRY_S = 1.0


def start_publisher(machine: Machine, directory: Path) -> None:
    """Start a background process on ``machine`` that publishes the lab's timeline as Kubernetes Events."""
    argv = machine.words(installed.python, "-P", "-m", __name__, str(directory))
    subprocess.run(
        ["sh", "-c", '"$@" >/dev/null 2>&1 &', "send", *argv],
        env=machine.environment(),
        stdin=subprocess.DEVNULL,
        cwd="/",
        check=False,
        start_new_session=True,
    )


def best_connected(planes: Sequence[str], cuts: Collection[Cut]) -> str | None:
    """Return the control plane that has two-way connectivity to the most other control planes."""

    def reached(plane: str) -> int:
        return sum((plane, other) not in cuts and (other, plane) not in cuts for other in planes)

    return max(planes, key=reached, default=None)


async def publish_events(directory: Path, state_dir: Path) -> None:
    """Create a Kubernetes Event for each entry in the lab's timeline that has not been published yet."""
    marker = directory / "told"
    deadline = time.monotonic() + DEADLINE_S
    async with Context(state_dir=state_dir).client() as client:
        while time.monotonic() < deadline:
            count = int(marker.read_text()) if marker.exists() else 0
            entries = timeline.read(directory)
            if count >= len(entries):
                return
            try:
                with suppress(errors.AlreadyExists):  # created by a publisher that died before recording it
                    await client.create(event_of(entries[count]))
            except errors.ApiError:
                await asyncio.sleep(RETRY_S)
            else:
                marker.write_text(str(count + 1))


def event_of(entry: Entry) -> core.Event:
    """Convert a timeline entry to a Kubernetes Event."""
    kind = "Warning" if entry.what in timeline.WARNING_REASONS else "Normal"
    event = core.Event(type=kind, reason=entry.what, message=entry.message, count=1, reportingComponent="lab")
    event.metadata.namespace, event.metadata.name = "default", f"{entry.machine}.{int(entry.at * 1e9):x}"
    involved = event.involvedObject
    # The uid is the node's name, as in the kubelet's events.
    involved.apiVersion = "v1"
    involved.kind = "Node"
    involved.name = entry.machine
    involved.uid = entry.machine
    event.source.component = "lab"
    event.source.host = entry.machine
    event.firstTimestamp.seconds = event.lastTimestamp.seconds = int(entry.at)
    return event


if __name__ == "__main__":
    asyncio.run(publish_events(Path(sys.argv[1]), Path(os.environ["KNARR_STATE_DIR"])))
