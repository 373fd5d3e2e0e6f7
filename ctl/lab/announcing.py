"""Tells the cluster on the machines of their time line: ``python -m ctl.lab.announcing LAB``, in one of them.

Each entry becomes an event of the machine's node, so that ``ctl get events`` shows it beside what followed from it.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from ctl.lab import timeline
from ctl.lab.machine import Machine
from ctl.lab.switch import Cut
from ctl.lab.timeline import Entry

if TYPE_CHECKING:
    from protos.k8s import core_v1_pb2 as core

DEADLINE_S = 120.0
"""How long to try. Without a majority of its control planes, a cluster takes no events. The next messenger has them."""
RETRY_S = 1.0


def send(machine: Machine, directory: Path) -> None:
    """Start the messenger in ``machine``, with which it also ends."""
    words = machine.words(sys.executable, "-P", "-m", __name__, str(directory))
    subprocess.run(
        ["sh", "-c", '"$@" >/dev/null 2>&1 &', "send", *words],
        env=machine.environment(),
        stdin=subprocess.DEVNULL,
        cwd="/",
        check=False,
        start_new_session=True,
    )


def teller(planes: Sequence[str], cuts: Collection[Cut]) -> str | None:
    """The control plane that reaches most of the others, both ways: the cluster can go on where it is. Pure."""

    def reached(plane: str) -> int:
        return sum((plane, other) not in cuts and (other, plane) not in cuts for other in planes)

    return max(planes, key=reached, default=None)


async def tell(directory: Path, state_dir: Path) -> None:
    """Create the events that the cluster does not have yet."""
    from control.client import errors
    from ctl.connecting.context import Context

    marker = directory / "told"
    end = time.monotonic() + DEADLINE_S
    async with Context(state_dir=state_dir).client() as client:
        while time.monotonic() < end:
            count = int(marker.read_text()) if marker.exists() else 0
            entries = timeline.read(directory)
            if count >= len(entries):
                return
            try:
                with suppress(errors.AlreadyExists):  # told by a messenger that could not say so any more
                    await client.create(event_of(entries[count]))
            except errors.ApiError:
                await asyncio.sleep(RETRY_S)
            else:
                marker.write_text(str(count + 1))


def event_of(entry: Entry) -> "core.Event":
    """The event for an entry. Pure."""
    from protos.k8s import core_v1_pb2 as core

    kind = "Warning" if entry.what in timeline.TROUBLES else "Normal"
    event = core.Event(type=kind, reason=entry.what, message=entry.message, count=1, reportingComponent="lab")
    event.metadata.namespace, event.metadata.name = "default", f"{entry.machine}.{int(entry.at * 1e9):x}"
    about = event.involvedObject
    # The uid is the node's name, as in the kubelet's events.
    about.apiVersion, about.kind, about.name, about.uid = "v1", "Node", entry.machine, entry.machine
    event.source.component, event.source.host = "lab", entry.machine
    event.firstTimestamp.seconds = event.lastTimestamp.seconds = int(entry.at)
    return event


if __name__ == "__main__":
    asyncio.run(tell(Path(sys.argv[1]), Path(os.environ["KNARR_STATE_DIR"])))
