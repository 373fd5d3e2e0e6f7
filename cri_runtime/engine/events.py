"""Events of containers, images, volumes and networks. A file preserves recent events while no engine is running.

The file is not synced, so the latest events may be lost in a power failure.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import cast

from knarr.containers.docker_responses import Actor, Event, LegacyEventFields
from knarr.cri_runtime.engine import stored
from knarr.cri_runtime.engine.errors import Unavailable
from knarr.cri_runtime.engine.filters import Filters
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)

HISTORY_MAX = 256
"""How many past events clients can get, as in Docker."""
LINES_MAX = 4 * HISTORY_MAX
UNREAD_MAX = 4096
"""How many unread events a client may have before its stream is closed."""
KINDS = (
    "container",
    "image",
    "volume",
    "network",
    "builder",
    "daemon",
    "plugin",
    "service",
    "node",
    "secret",
    "config",
)
FILTERS = (*KINDS, "event", "label", "type", "scope")


class Events:
    """Publishes events, without waiting for slow clients."""

    def __init__(self, path: Path) -> None:
        """Load the event history from ``path``. Raises UnsupportedVersion."""
        self._path = path
        self._history: deque[str] = deque(maxlen=HISTORY_MAX)
        self._lines = 0  # in the file
        self._queues: set[asyncio.Queue[Event | None]] = set()
        with suppress(FileNotFoundError):
            lines = path.read_text(errors="replace").splitlines(keepends=True)
            self._history.extend(line for line in lines if self._is_event(line))
            is_truncated = lines and not lines[-1].endswith("\n")
            self._lines = LINES_MAX if is_truncated else len(lines)  # the next event then rewrites the file

    def _is_event(self, line: str) -> bool:
        try:
            return line.endswith("\n") and "timeNano" in stored.decode(line, self._path)
        except stored.DAMAGED:
            return False

    def publish(self, kind: str, action: str, id: str, attributes: Mapping[str, str], at_ns: int = 0) -> None:
        """Record an event and send it to all subscribers. ``at_ns`` defaults to the current time."""
        at_ns = at_ns or time.time_ns()
        legacy: LegacyEventFields = {"status": action, "id": id} if kind in ("container", "image") else {}
        if kind == "container":
            legacy["from"] = attributes.get("image", "")
        actor: Actor = {"ID": id, "Attributes": dict(sorted(attributes.items()))}
        event: Event = {
            **legacy,
            "Type": kind,
            "Action": action,
            "Actor": actor,
            "scope": "local",
            "time": at_ns // 10**9,
            "timeNano": at_ns,
        }
        self._append(stored.encode(event) + "\n")
        for queue in list(self._queues):
            if queue.qsize() >= UNREAD_MAX:
                self._queues.remove(queue)
            queue.put_nowait(event if queue in self._queues else None)

    def _append(self, line: str) -> None:
        self._history.append(line)
        self._lines += 1
        try:
            if self._lines > LINES_MAX:
                replace_file(self._path, "".join(self._history), 0o600, durable=False)
                self._lines = len(self._history)
            else:
                self._path.touch(0o600)
                with self._path.open("a") as file:
                    file.write(line)
        except OSError as err:  # a full disk must not prevent containers from exiting
            log.warning("cannot write an event", extra={"cause": str(err)})

    async def follow(self, since_ns: int | None, until_ns: int | None) -> AsyncGenerator[Event | None]:
        """Yield past events since ``since_ns`` (if given), and then live events until ``until_ns``.

        The first item is None, which signals that the subscription is active. Raises Unavailable if the client reads
        too slowly.
        """
        queue: asyncio.Queue[Event | None] = asyncio.Queue()
        past = [] if since_ns is None else list(self._history)
        self._queues.add(queue)
        try:
            yield None
            for line in past:
                old = cast(Event, stored.decode(line, self._path))  # publish() wrote it
                if (since_ns or 0) <= old["timeNano"] <= (until_ns or old["timeNano"]):
                    yield old
            while (
                remaining_s := None if until_ns is None else (until_ns - time.time_ns()) / 1e9
            ) is None or remaining_s > 0:
                try:
                    async with asyncio.timeout(remaining_s):
                        event = await queue.get()
                except TimeoutError:
                    return
                if event is None:
                    raise Unavailable(f"more than {UNREAD_MAX} events were not read: reconnect with 'since'")
                yield event
        finally:
            self._queues.discard(queue)


def matches_filters(event: Event, filters: Filters) -> bool:
    actor = event["Actor"]
    kind = event["Type"]
    name = actor["Attributes"].get("name", "")
    image = name if kind == "image" else actor["Attributes"].get("image", "")

    def matches_actor(value: str) -> bool:
        return name.startswith(value) or actor["ID"].startswith(value)

    return (
        filters.matches("event", event["Action"], event["Action"].partition(":")[0])
        and filters.matches("type", kind)
        and filters.matches("scope", event["scope"])
        and filters.has_labels(actor["Attributes"])
        and filters.matches("image", actor["ID"], image, *(text.rpartition(":")[0] for text in (actor["ID"], image)))
        and all(filters.passes(filter_name, matches_actor) for filter_name in KINDS if filter_name != "image")
    )
