"""Detects whether ctl was started with sudo, and builds command lines with sudo."""

import os
import sys
from typing import TYPE_CHECKING
lazy import shlex
lazy import shutil
lazy from pathlib import Path

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

SHELLS = ("sh", "bash", "dash", "zsh", "fish", "ksh", "su")
PRESERVED_VARIABLES = ("KNARR_STATE_DIR", "CONTAINER_RUNTIME_ENDPOINT")
"""Variables that change what a command means, and that sudo does not pass on by itself."""


def caller(environment: Mapping[str, str] | None = None) -> int | None:
    """Return the UID of the user who ran ``sudo ctl``, or None if ctl was run without sudo or from a root shell."""
    environment = os.environ if environment is None else environment
    uid = environment.get("SUDO_UID", "")
    command = environment.get("SUDO_COMMAND", "").split()
    program = command[0].rpartition("/")[2] if command else ""
    is_shell = program in SHELLS and (len(command) == 1 or program == "su")
    return int(uid) if uid.isdecimal() and int(uid) and not is_shell else None


def with_sudo(words: Sequence[str]) -> str:
    """Return the shell command that runs ctl with these arguments under sudo.

    It uses ctl's absolute path, because a virtual environment is not on root's PATH.
    """
    program = [shutil.which(sys.argv[0]) or sys.argv[0]]
    if program[0].endswith("__main__.py") or not os.access(program[0], os.X_OK):
        program = [sys.executable, "-m", "knarr.ctl"]
    variables = [f"{name}={os.environ[name]}" for name in PRESERVED_VARIABLES if os.environ.get(name)]
    return shlex.join(["sudo", *variables, str(Path(program[0]).absolute()), *program[1:], *words])


def as_typed(words: Sequence[str]) -> str:
    """Return a ctl command line to suggest to the user, with sudo if the current command was run with sudo."""
    return shlex.join(["ctl", *words]) if caller() is None else with_sudo(words)
