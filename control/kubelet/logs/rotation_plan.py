"""The files of one container's log: the current one, ``0.log``, and the rotated ones.

A rotated file has the time of its rotation in its name, ``0.log.20260131-120000``, and the suffix ``.gz`` once it is
compressed. These are the Kubernetes kubelet's names, which log collectors expect.

This module is pure (it does no I/O).
"""

import re
import time
from collections.abc import Iterable
from dataclasses import dataclass

ROTATED = re.compile(r"\.(\d{8}-\d{6})(\.gz|\.tmp)?\Z")


def rotated_files(log: str, names: Iterable[str]) -> list[str]:
    """Return the file names that are rotated versions of ``log``, oldest first.

    Temporary files are omitted, and so are files that also exist in compressed form.
    """
    rotated = _rotated_files(log, names)
    return sorted(name for name in rotated if not name.endswith(".tmp") and f"{name}.gz" not in rotated)


def _rotated_files(log: str, names: Iterable[str]) -> set[str]:
    return {name for name in names if name.startswith(log) and ROTATED.fullmatch(name, len(log))}


@dataclass(frozen=True)
class Rotation:
    """The steps of a rotation, in order: remove and compress files, rename the log to ``target``, and make the runtime
    open a new one."""

    remove: tuple[str, ...]
    compress: tuple[str, ...]
    target: str


def plan_rotation(log: str, names: Iterable[str], files_max: int, now: float) -> Rotation | None:
    """Plan a log rotation that leaves at most ``files_max`` files, including the new log.

    The newest rotated file stays uncompressed, because a log collector may still be reading it. Return None if the log
    was already rotated in this second, because the file names would collide.
    """
    rotated = _rotated_files(log, names)
    target = f"{log}.{time.strftime('%Y%m%d-%H%M%S', time.gmtime(now))}"
    if target in rotated or f"{target}.gz" in rotated:
        return None
    retained = rotated_files(log, rotated)
    retained = retained[max(len(retained) - (files_max - 2), 0) :]
    compress = tuple(name for name in retained if not name.endswith(".gz"))
    return Rotation(tuple(sorted(rotated - set(retained))), compress, target)
