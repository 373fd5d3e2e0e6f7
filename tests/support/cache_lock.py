"""Keeps parallel test processes from building the same directory in ``.cache`` at once."""

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def cache_lock(directory: Path) -> Iterator[None]:
    """Wait until no other process is building ``directory``, and keep the others waiting during the block."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with directory.with_name(f"{directory.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
