"""Build progress in BuildKit's format: each step is a vertex with its transfers and logs."""

import asyncio
import json
import secrets
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager

from knarr.formats.redaction import redact
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import failure_of
from knarr.storage import full_disk

CANCELLED = "context canceled"
"""The error text that makes BuildKit clients show a step as CANCELED."""
_LOGS_MAX = 64
"""The maximum number of lines per message. A line may be 64 KiB long, and a client accepts 16 MiB."""
_VISIBLE_INSTRUCTIONS = ("FROM", "RUN", "COPY", "ADD", "WORKDIR")
_UNUSED_ARGS = "no ARG takes"
"""The prefix of the warning about unused build arguments.

The warning is hidden, because BuildKit has no such warning and its clients add build arguments automatically.
"""


class Feed:
    """The queue of a build's status messages that the client has not read yet."""

    def __init__(self) -> None:
        self._pending: deque[bk.Status] = deque()
        self._changed = asyncio.Event()
        self._is_closed = False
        self._warned: set[str] = set()

    def next(self) -> bk.Status:
        """Return the queued status message to which the caller should add its update, creating one if needed."""
        if not self._pending or len(self._pending[-1].logs) >= _LOGS_MAX:
            self._pending.append(bk.Status())
        self._changed.set()
        return self._pending[-1]

    def warn(self, *texts: str) -> None:
        """Send warnings to the client, skipping any that were already sent."""
        if new := [text for text in dict.fromkeys(texts) if text not in self._warned]:
            self._warned.update(new)
            # Clients drop a warning that does not belong to a step.
            with self.step("[internal] warnings") as step:
                for text in new:
                    self.next().warnings.add(vertex=step.vertex.digest, level=1, text=text.encode())

    @contextmanager
    def step(self, name: str) -> Iterator[Step]:
        """Report a build step that starts when the ``with`` block is entered and ends when it exits."""
        step = Step(self, name)
        try:
            yield step
        except BaseException as err:
            step.end(error_message(err))
            raise
        step.end()

    def close(self) -> None:
        """Stop the iteration after the pending messages."""
        self._is_closed = True
        self._changed.set()

    async def __aiter__(self) -> AsyncIterator[bk.Status]:
        while self._pending or not self._is_closed:
            if self._pending:
                yield self._pending.popleft()
            else:
                self._changed.clear()
                await self._changed.wait()


class Step:
    """A step in the build's progress display, which BuildKit calls a vertex. Creating the object starts the step."""

    def __init__(self, feed: Feed, name: str) -> None:
        self._feed = feed
        self.vertex = bk.Vertex(digest=f"sha256:{secrets.token_hex(32)}", name=redact(name), started=_now())
        self._transfers: dict[str, bk.Transfer] = {}
        feed.next().vertexes.append(self.vertex)

    def transfer(self, name: str, current: int = 0, total: int = 0, is_done: bool = False) -> None:
        """Add or update a progress line for a data transfer within this step."""
        transfer = self._transfers.setdefault(name, bk.Transfer(id=name, vertex=self.vertex.digest, started=_now()))
        transfer.MergeFrom(bk.Transfer(current=current, total=total, time=_now()))
        if is_done:
            self._transfers.pop(name).completed.CopyFrom(_now())
        self._feed.next().transfers.append(transfer)

    def work(self, activity: str, done_bytes: int) -> None:
        """Report the progress of the step's current activity, and mark the previous one as done."""
        for name in self._transfers.keys() - {f"{activity}:"}:
            self.transfer(name, is_done=True)
        self.transfer(f"{activity}:", done_bytes)

    def blob(self, progress: pb.Progress) -> None:
        """Report the progress of pulling, unpacking or pushing a blob."""
        if progress.id:
            name = f"extracting {progress.id}" if progress.status in ("unpacking", "unpacked") else progress.id
            is_done = progress.status in ("done", "exists", "mounted", "unpacked")
            self.transfer(name, progress.current_bytes, progress.total_bytes, is_done)

    def log(self, line: str, is_stderr: bool) -> None:
        """Show a line of output."""
        text = f"{line}\n".encode()
        self._feed.next().logs.add(vertex=self.vertex.digest, time=_now(), stream=1 + is_stderr, text=text)

    def end(self, error: str = "") -> None:
        """Mark the step and its transfers as completed."""
        for name in list(self._transfers):
            self.transfer(name, is_done=True)
        self.vertex.MergeFrom(bk.Vertex(completed=_now(), error=error))
        self._feed.next().vertexes.append(self.vertex)


class InstructionProgress:
    """Converts the builder's messages to steps. ``totals`` holds the number of steps in each stage."""

    def __init__(self, feed: Feed, totals: Mapping[str, int]) -> None:
        self._feed = feed
        self._totals = totals
        self._started: Counter[tuple[str, str]] = Counter()
        self._running: dict[str, tuple[Step, int]] = {}
        """Maps the builder's ID for each running step to the step and its Dockerfile line number."""
        self.exit_text = ""
        """The error of the first failed command, in BuildKit's format."""

    def show(self, progress: pb.Progress) -> None:
        """Process one message from the builder."""
        step, _ = self._running.get(progress.id, (None, 0))
        match progress.status:
            case "running" if (keyword := progress.text.split()[0].upper()) in _VISIBLE_INSTRUCTIONS:
                step = Step(self._feed, self._name(progress))
                if keyword == "FROM":  # the builder does not report its completion
                    step.end()
                else:
                    self._running[progress.id] = step, progress.line
            case "cached" if step:
                step.vertex.cached = True
            case "working" if step:
                step.work(progress.text, progress.current_bytes)
            case "output" if step:
                step.log(progress.text, progress.is_stderr)
            case "ended" if step:
                del self._running[progress.id]
                step.end()
            case "exited" if not self.exit_text:
                command = json.dumps(" ".join(progress.command), ensure_ascii=False)
                self.exit_text = f"process {command} did not complete successfully: exit code: {progress.exit_code}"
                self.exit_text += progress.text
            case "warning" if not progress.text.startswith(_UNUSED_ARGS):
                self._feed.warn(progress.text)

    def fail(self, line: int, error: str) -> None:
        """Mark the step at ``line`` as failed and the other steps as canceled."""
        for step, step_line in self._running.values():
            step.end(error if step_line == line else CANCELLED)

    def _name(self, progress: pb.Progress) -> str:
        """Return a step's display name, such as ``[linux/arm64 builder 2/5] RUN make``."""
        platform = progress.id.rpartition(" ")[0]
        stage = progress.stage
        self._started[platform, stage] += 1
        if not stage.isdecimal():
            title = stage
        elif len(self._totals) > 1:
            title = f"stage-{stage}"
        else:
            title = ""
        count = f"{self._started[platform, stage]}/{self._totals.get(stage, '?')}"
        return f"[{' '.join(filter(None, (platform, title, count)))}] {progress.text}"


def error_message(err: BaseException) -> str:
    """Format an error for the client."""
    if isinstance(err, asyncio.CancelledError):
        return CANCELLED
    return redact(failure.details if (failure := failure_of(err)) else full_disk.explain(err))


def _now() -> bk.Time:
    seconds, nanos = divmod(time.time_ns(), 10**9)
    return bk.Time(seconds=seconds, nanos=nanos)
