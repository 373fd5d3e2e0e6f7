"""Defines findings and checks, and runs checks. This module is pure (it does no I/O)."""

import errno
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple
lazy import traceback

from knarr.ctl.lib.libraries import library_remedy
from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.ctl.local.state.errors import LocalClusterError

if TYPE_CHECKING:
    from knarr.ctl.local.doctor.facts import Facts

REINSTALL = "reinstall knarr; if that does not help, report this as a bug"


class Level(IntEnum):
    """The severity of a finding."""

    OK = 0
    NOTE = 1
    """An informational finding that needs no action."""
    WARNING = 2
    """A cluster starts, but a part of it will not work."""
    ERROR = 3
    """A cluster does not start, or cannot run pods."""

    def __str__(self) -> str:
        return self.name.lower()


class Finding(NamedTuple):
    """One result of a check. ``remedy`` tells the user how to fix the problem, and may be empty."""

    level: Level
    text: str
    remedy: str = ""
    is_skipped: bool = False
    """Whether the check could not be carried out."""
    is_certain: bool = True
    """False if the check had to guess. Such an error does not keep ``ctl up`` from trying."""
    is_general: bool = False
    """Whether the problem remains with ptrace, although the check is otherwise about what namespaces need."""
    is_prominent: bool = False
    """Whether a terminal shows the finding without ``--verbose``, although it needs no action."""


class Check(NamedTuple):
    """A named check of the host. If ``is_quick`` is true, ``ctl up`` runs the check too."""

    name: str
    run: Callable[[Facts], Iterable[Finding]]
    is_quick: bool = False


class Result(NamedTuple):
    """A finding, and the check that produced it."""

    check: str
    finding: Finding


def ok(text: str) -> Finding:
    """Create a finding for a check that passed."""
    return Finding(Level.OK, text)


def note(text: str, remedy: str = "") -> Finding:
    """Create an informational finding."""
    return Finding(Level.NOTE, text, remedy)


def warning(text: str, remedy: str) -> Finding:
    """Create a finding for a problem that breaks only part of the cluster."""
    return Finding(Level.WARNING, text, remedy)


def error(text: str, remedy: str) -> Finding:
    """Create a finding for a problem that keeps the cluster from starting or from running pods."""
    return Finding(Level.ERROR, text, remedy)


def as_root(command: str) -> str:
    """Return advice that tells the user to run ``command`` as root."""
    return f"as root, run: {command}"


def run_checks(checks: Iterable[Check], facts: Facts) -> list[Result]:
    """Run ``checks`` in order. If a check fails or its facts are unavailable, report that and continue."""
    return [Result(check.name, finding) for check in checks for finding in _run_check(check, facts)]


def _run_check(check: Check, facts: Facts) -> Sequence[Finding]:
    try:
        return list(check.run(facts))
    except LocalClusterError as err:  # the cluster's settings are unknown; the message has the remedy
        return [error(str(err), "")]
    except (FactUnavailable, OSError, ValueError) as err:  # ValueError: a file on this host has unexpected content
        if isinstance(err, OSError) and err.errno in (errno.EPERM, errno.EACCES):
            message = f"not checked: requires root ({err.filename or err.strerror})"
            return [Finding(Level.NOTE, message, facts.as_root, is_skipped=True)]
        return [Finding(Level.NOTE, f"not checked: {err}", is_skipped=True)]
    except ImportError as err:
        return [cannot_import(err.__cause__ or err)]
    except Exception as err:  # a bug, or a Python that lacks something; this command must work where others do not
        text = f"not checked: the check failed with {_describe(err)}"
        return [Finding(Level.WARNING, text, "report this as a bug", is_skipped=True)]


def cannot_import(cause: BaseException) -> Finding:
    """Create an error finding for a module that cannot be imported."""
    text = f"not checked: a module cannot be imported: {_describe(cause)}"
    return Finding(Level.ERROR, text, library_remedy(cause) or REINSTALL, is_skipped=True)


def _describe(err: BaseException) -> str:
    """Format an exception as one line, including the file and line that raised it."""
    frames = [frame for frame in traceback.extract_tb(err.__traceback__) if not frame.filename.startswith("<")]
    place = f" ({frames[-1].filename}:{frames[-1].lineno})" if frames else ""
    return f"{type(err).__name__}: {' '.join(str(err).split())}{place}"
