"""Detects long-running commands that were interrupted, so that later commands can warn about them.

While such a command runs, it holds a lock on an empty marker file. An unlocked marker therefore means an interruption.

- If the command succeeds, it removes its marker, and any older markers that are now obsolete.
- If it reports an error or undoes its work, it removes its marker, unless an earlier attempt was also interrupted.
- If it is killed, or fails after losing its terminal, the marker stays.

The marker directory is removed when empty, so that the usual check takes one system call. Errors in writing a marker
are ignored, because a full disk must not prevent ``ctl down``.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from knarr.ctl.lib.console.hangup import has_hung_up
from knarr.ctl.lib.defaults import UNFINISHED
from knarr.ctl.local.state.layout import Layout
from knarr.storage.files import make_directory, sync_directory


@dataclass(frozen=True)
class Operation:
    """A long-running command whose interruption is reported to the user later."""

    name: str
    """The name of the operation's marker file. It must stay the same across releases."""
    command: str
    advice: str
    """A message that explains the effect of an interruption, and how to recover."""
    settled_by: tuple[str, ...]
    """The names of other operations that, if they succeed, clear the warning about this operation."""
    advice_without_cluster: str = ""
    """The message to show instead of ``advice`` if no cluster exists in the state directory."""


UP = Operation("up", "ctl up", "components may be missing: run it again, or run 'ctl down'", ("down",))
DOWN = Operation("down", "ctl down", "the cluster may be partly stopped: run it again, or run 'ctl up'", ("up",))
PURGE = Operation("purge", "ctl down --purge", "the cluster may be partly removed: run it again", ("up",))
BACKUP = Operation(
    "backup",
    "ctl backup create --full",
    "the cluster may be stopped and the backup missing: run 'ctl up', and create the backup again",
    ("up", "down"),
)
RESTORE = Operation(
    "restore",
    "ctl backup restore",
    "the cluster may be missing: run it again before 'ctl up'; if it finds a cluster, that is complete",
    ("up", "down"),
)
UPGRADE = Operation("upgrade", "ctl upgrade", "components may be missing or outdated: run it again", ("down",))
JOIN = Operation(
    "join",
    "ctl join",
    "this host may have partly joined: run 'ctl up'; if that fails, repeat the join with --again",
    ("up", "down", "rejoin"),
    "this host has not joined: run it again",
)
REJOIN = Operation(
    "rejoin",
    "ctl join --again",
    "this host may have partly joined: run it again; if that finds its node in the cluster, run 'ctl up'",
    ("up",),
)
LEAVE = Operation(
    "leave",
    "ctl leave",
    "this host may have partly left: run it again; if that fails, run 'ctl down --purge'",
    ("up", "join", "rejoin"),
)
RECOVER = Operation("recover", "ctl recover", "the cluster may be stopped: run it again", ("up", "new-keys"))
NEW_KEYS = Operation("new-keys", "ctl recover --new-keys", "the old keys may still be valid: run it again", ())
PEERS = Operation(
    "peers",
    "ctl token create --control-plane",
    "the store may be stopped: run 'ctl up', and create the token again",
    ("up", "down"),
)
LAB_UP = Operation(
    "lab-up", "ctl lab up", "machines may be missing: run it again, or run 'ctl lab down'", ("lab-down",)
)
LAB_DOWN = Operation("lab-down", "ctl lab down", "the lab may be partly removed: run it again", ())
OPERATIONS = (
    *(UP, DOWN, PURGE, BACKUP, RESTORE, UPGRADE),
    *(JOIN, REJOIN, LEAVE, RECOVER, NEW_KEYS, PEERS, LAB_UP, LAB_DOWN),
)


@dataclass
class Attempt:
    """One run of an operation."""

    is_resumed: bool
    """Whether an earlier attempt was interrupted."""
    is_undone: bool = False
    """Whether the command has rolled back its changes, so that an interruption needs no warning."""


def settles(finished: Operation, earlier: Operation) -> bool:
    """Return whether the success of ``finished`` clears the warning that ``earlier`` was interrupted."""
    return finished in (earlier, PURGE) or finished.name in earlier.settled_by


def keeps_record(attempt: Attempt, failure: BaseException, is_output_lost: bool) -> bool:
    """Return whether to keep the marker file after ``failure``, so that later commands warn of an interruption."""
    is_signal = not isinstance(failure, Exception)
    return attempt.is_resumed or is_output_lost or (is_signal and not attempt.is_undone)


@contextmanager
def recorded(directory: Path, operation: Operation) -> Iterator[Attempt]:
    """Mark ``operation`` as in progress in ``directory`` during the block, so that an interruption can be detected."""
    attempt = Attempt(is_resumed=operation in interrupted(directory))
    with ExitStack() as stack:
        with suppress(OSError):
            _create(directory / UNFINISHED / operation.name, stack)
        try:
            yield attempt
        except BaseException as failure:
            if not keeps_record(attempt, failure, has_hung_up()):
                _remove(directory, [operation])
            raise
        _remove(directory, [operation])
    settle(directory, operation)


def settle(directory: Path, finished: Operation) -> None:
    """Clear the interruption warnings that no longer apply now that ``finished`` has succeeded."""
    _remove(directory, [earlier for earlier in interrupted(directory) if settles(finished, earlier)])


def interrupted(directory: Path) -> list[Operation]:
    """Return the operations that were started in ``directory`` and then interrupted."""
    return [operation for operation in OPERATIONS if _is_abandoned(directory / UNFINISHED / operation.name)]


def warnings(directory: Path) -> list[str]:
    """Return a warning message for each interrupted operation."""
    lines = []
    for operation in interrupted(directory):
        advice = operation.advice
        if operation.advice_without_cluster and not Layout(directory).settings.exists():
            advice = operation.advice_without_cluster
        lines.append(f"warning: '{operation.command}' was interrupted in {directory}, so {advice}")
    return lines


def _create(record: Path, stack: ExitStack) -> None:
    """Create a marker file, and keep it locked until ``stack`` is closed. Raises OSError."""
    make_directory(record.parent, 0o755)
    draft = record.with_name("draft")  # the same for all, so that the next command removes an abandoned one
    file = stack.enter_context(draft.open("wb"))
    # Lock before the rename, so that no other command sees an unlocked marker.
    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    draft.rename(record)
    sync_directory(record.parent)


def _is_abandoned(record: Path) -> bool:
    try:
        with record.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return os.fstat(file.fileno()).st_nlink > 0  # otherwise its command has just finished
    except OSError:
        return False


def _remove(directory: Path, operations: list[Operation]) -> None:
    with suppress(OSError):  # other records remain
        for operation in operations:
            (directory / UNFINISHED / operation.name).unlink(missing_ok=True)
        (directory / UNFINISHED).rmdir()
