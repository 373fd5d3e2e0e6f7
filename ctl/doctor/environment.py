"""Checks of Python and its installed packages. Pure."""

import re
from collections.abc import Iterator

from ctl.doctor.facts import Facts
from ctl.doctor.finding import Finding, error, note, ok

TESTED = ((3, 11), (3, 14))
"""The oldest and the newest Python that knarr is tested with."""
OWN_ENVIRONMENT = "install knarr into an environment of its own, as 'pipx install' does"


def python(facts: Facts) -> Iterator[Finding]:
    """Whether the version of Python is supported."""
    text = ".".join(map(str, facts.python))
    oldest, newest = TESTED
    if facts.python[:2] < oldest:
        yield error(f"Python {text} is older than {oldest[0]}.{oldest[1]}", OWN_ENVIRONMENT)
    elif facts.python[:2] > newest:
        yield note(f"Python {text} is newer than what knarr is tested with, {newest[0]}.{newest[1]}")
    else:
        yield ok(f"Python {text}")


def system_calls(facts: Facts) -> Iterator[Finding]:
    """Whether this Python can make the system calls that every component needs."""
    if failure := facts.system_call_failure:
        remedy = "use a Python with the module ctypes, on Linux 5.3 or newer, without a seccomp filter against the call"
        yield error(f"Python cannot make a system call that knarr needs: {failure}", remedy)
    else:
        yield ok("pidfd_open, pidfd_send_signal, memfd_create and posix_spawn work")


def dependencies(facts: Facts) -> Iterator[Finding]:
    """Whether the installed packages have the versions that knarr requires."""
    bad = 0
    for requirement, installed in facts.requirements.items():
        if not installed or not satisfies(installed, requirement):
            bad += 1
            what = f"{requirement} is needed, and {f'{installed} is' if installed else 'none is'} installed"
            yield error(what, f"{facts.interpreter} -m pip install '{requirement}'")
    if not bad:
        yield ok(f"{len(facts.requirements)} packages are there as needed")


def names(facts: Facts) -> Iterator[Finding]:
    """Whether other packages conflict with ours, whose names are common words."""
    for name, place in facts.foreign_packages.items():
        what = f"knarr has a package '{name}', but Python finds another one of that name, {place}"
        yield error(what, OWN_ENVIRONMENT)
    for name, distribution in facts.shared_packages.items():
        what = f"the package {distribution} has written into the same directory '{name}' as knarr"
        yield error(what, f"{facts.interpreter} -m pip uninstall {distribution}, then install knarr again")
    if not facts.foreign_packages and not facts.shared_packages:
        yield ok("no other package has a name of ours")


def satisfies(version: str, requirement: str) -> bool:
    """Whether a version is in the range of a requirement such as ``name>=1.2,<2``. Source: PEP 440, plain releases."""
    have = _release(version)
    for operator, wanted in re.findall(r"([<>=!]=|[<>])\s*([\w.]+)", requirement):
        limit = _release(wanted)
        size = max(len(have), len(limit))
        one, other = (release + (0,) * (size - len(release)) for release in (have, limit))
        holds = {
            ">=": one >= other,
            "<=": one <= other,
            "==": one == other,
            "!=": one != other,
            ">": one > other,
            "<": one < other,
        }
        if not holds[operator]:
            return False
    return True


def _release(version: str) -> tuple[int, ...]:
    match = re.match(r"\d+(\.\d+)*", version)
    return tuple(map(int, match[0].split("."))) if match else ()
