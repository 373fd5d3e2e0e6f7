"""Checks of Python and its installed packages. This module is pure (it does no I/O)."""

import re
from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.finding import Finding, error, note, ok

NEWEST_TESTED = (3, 15)
"""The newest Python that knarr is tested with. ``ctl`` refuses to start on one that is too old."""
OWN_ENVIRONMENT = "install knarr in its own virtual environment, for example with 'pipx install'"


def python(facts: Facts) -> Iterator[Finding]:
    """Check that the Python version is supported."""
    text = ".".join(map(str, facts.python))
    if facts.python[:2] > NEWEST_TESTED:
        yield note(f"Python {text} is newer than the latest tested version, {'.'.join(map(str, NEWEST_TESTED))}")
    else:
        yield ok(f"Python {text}")


def system_calls(facts: Facts) -> Iterator[Finding]:
    """Check that this Python can make the system calls that knarr needs."""
    if failure := facts.system_call_failure:
        remedy = "use a Python with the module ctypes, on Linux 5.3 or newer, without a seccomp filter against the call"
        yield error(f"Python cannot make a system call that knarr needs: {failure}", remedy)
    else:
        yield ok("pidfd_open, pidfd_send_signal, memfd_create and posix_spawn work")


def dependencies(facts: Facts) -> Iterator[Finding]:
    """Check that the installed packages have the versions that knarr requires."""
    bad = 0
    for requirement, installed in facts.requirements.items():
        if not installed or not satisfies(installed, requirement):
            bad += 1
            message = f"{requirement} is needed, and {f'{installed} is' if installed else 'none is'} installed"
            yield error(message, f"{facts.install_command} '{requirement}'")
    if not bad:
        yield ok(f"all {len(facts.requirements)} required packages are installed")


def satisfies(version: str, requirement: str) -> bool:
    """Return whether a version satisfies a PEP 440 requirement such as ``name>=1.2,<2``, ignoring any suffixes."""
    actual = _release(version)
    for operator, bound in re.findall(r"([<>=!]=|[<>])\s*([\w.]+)", requirement):
        limit = _release(bound)
        size = max(len(actual), len(limit))
        one, other = (release + (0,) * (size - len(release)) for release in (actual, limit))
        results = {
            ">=": one >= other,
            "<=": one <= other,
            "==": one == other,
            "!=": one != other,
            ">": one > other,
            "<": one < other,
        }
        if not results[operator]:
            return False
    return True


def _release(version: str) -> tuple[int, ...]:
    match = re.match(r"\d+(\.\d+)*", version)
    return tuple(map(int, match[0].split("."))) if match else ()
