"""The programs that tests need from system packages."""

import os
import shutil
import sys
from pathlib import Path

import pytest


def system_program(name: str) -> str | None:
    """Find the system's program, even if this Python environment has another with the same name."""
    environment = Path(sys.prefix, "bin") if sys.prefix != sys.base_prefix else None
    directories = [directory for directory in os.get_exec_path() if Path(directory) != environment]
    return shutil.which(name, path=os.pathsep.join(directories))


def require(*names: str) -> None:
    """Skip the test unless these programs, or the files with these absolute paths, are installed.

    The marker ``needs`` calls this, and also keeps the test out of ``make test``.
    """
    missing = [name for name in names if not (Path(name).exists() if name.startswith("/") else system_program(name))]
    if missing:
        pytest.skip(f"not installed: {', '.join(missing)}")
