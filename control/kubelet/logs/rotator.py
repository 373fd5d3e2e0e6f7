"""Rotates the logs of running containers. ``plan_rotation`` plans the steps."""

import asyncio
import gzip
import logging
import shutil
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from knarr.concurrency.tasks import in_thread, run_all
from knarr.control.kubelet.config.settings import LogPolicy
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.logs.rotation_plan import Rotation, plan_rotation
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class RunningLog:
    """The log of a running container."""

    container_id: str
    path: str
    on_rotated: Callable[[], None] | None = None


class Rotator:
    """Checks the logs that ``logs()`` lists and rotates those that are too large."""

    def __init__(
        self,
        runtime: Runtime,
        policy: LogPolicy,
        logs: Callable[[], Iterable[RunningLog]],
        now: Callable[[], float] = time.time,
    ) -> None:
        self._runtime = runtime
        self._policy = policy
        self._logs = logs
        self._now = now
        self._slots = asyncio.Semaphore(policy.workers)

    async def run(self) -> None:
        """Rotate until canceled."""
        while True:
            # Not at the evictor's tick: two threads that make system calls at once wake each other for the GIL.
            await asyncio.sleep(self._policy.every_s)
            await self.check_once()

    async def check_once(self) -> None:
        """Check all logs once and rotate those that are due."""
        logs = list(self._logs())
        due = await asyncio.to_thread(self._due, logs) if logs else []
        await run_all(*(self._rotate(running_log) for running_log in due))

    def _due(self, logs: list[RunningLog]) -> list[RunningLog]:
        """The logs that are too large, or missing because a kubelet exited between renaming and reopening them."""
        return [
            running_log
            for running_log in logs
            if (size := _size(running_log.path)) is None or size >= self._policy.bytes_max
        ]

    async def _rotate(self, running_log: RunningLog) -> None:
        async with self._slots:
            fields = {"container": running_log.container_id[:13], "log": running_log.path}
            try:
                if await self._renew(running_log.container_id, Path(running_log.path)):
                    log.info("rotated log", extra=fields)
                    if running_log.on_rotated is not None:
                        running_log.on_rotated()
            except (OSError, RuntimeCallError) as err:
                log.warning("cannot rotate log", extra={**fields, "cause": str(err)})

    async def _renew(self, container_id: str, path: Path) -> bool:
        """Rename the log, and make the runtime open a new file. Return False if the rotation must be postponed."""
        rotated: Path | None = None
        if path.exists():
            names = [entry.name for entry in path.parent.iterdir()]
            plan = plan_rotation(path.name, names, self._policy.files_max, self._now())
            if plan is None:
                return False
            await in_thread(_clean_up, path.parent, plan)
            rotated = path.rename(path.with_name(plan.target))
        try:
            await self._runtime.call("ReopenContainerLog", cri.ReopenContainerLogRequest(container_id=container_id))
        except RuntimeCallError:
            if rotated is not None and not path.exists():
                rotated.rename(path)  # the container still writes to it, or has exited
            raise
        return True


def _size(path: str) -> int | None:
    try:
        return Path(path).stat().st_size
    except OSError:
        return None


def _clean_up(directory: Path, plan: Rotation) -> None:
    """Remove and compress files. If the disk has no space for a compressed copy, log that and continue."""
    for name in plan.remove:
        (directory / name).unlink(missing_ok=True)
    for name in plan.compress:
        try:
            compress(directory / name)
        except OSError as err:
            log.warning("cannot compress log", extra={"log": str(directory / name), "cause": str(err)})


def compress(path: Path) -> None:
    """Replace a file with ``<name>.gz``, preserving its times and mode. The original is kept if compression fails."""
    scratch = path.with_name(f"{path.name}.tmp")
    try:
        with path.open("rb") as source, gzip.open(scratch, "wb", compresslevel=6) as target:
            shutil.copyfileobj(source, target, 1 << 20)
        shutil.copystat(path, scratch)
        scratch.rename(path.with_name(f"{path.name}.gz"))
    except OSError:
        scratch.unlink(missing_ok=True)
        raise
    path.unlink()
