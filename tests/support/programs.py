"""The programs that tests need from system packages."""

import os
import shutil
from pathlib import Path

import pytest


def system_program(name: str) -> str | None:
    """Find the system's program, even if a virtual environment on the PATH has another with the same name."""
    directories = [
        directory for directory in os.get_exec_path() if not os.access(f"{directory}/../pyvenv.cfg", os.F_OK)
    ]
    return shutil.which(name, path=os.pathsep.join(directories))


def require(*names: str) -> None:
    """Skip the test unless these programs, or the files with these absolute paths, are installed.

    The marker ``needs`` calls this, and also keeps the test out of ``make test``.
    """
    missing = [name for name in names if not (Path(name).exists() if name.startswith("/") else system_program(name))]
    if missing:
        pytest.skip(f"not installed: {', '.join(missing)}")
