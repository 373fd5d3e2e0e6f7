"""Locates the script that starts programs which create user namespaces: see ``ctl/local/host/rootless/apparmor.py``."""

import os
from pathlib import Path

LAUNCHER = Path(__file__).resolve().parents[1] / "host/rootless/userns.sh"


def launcher() -> list[str]:
    """Return the command prefix for a program that creates a user namespace.

    The prefix is empty if the launcher script is not executable.
    """
    return [str(LAUNCHER)] if os.access(LAUNCHER, os.X_OK) else []
