"""On an imitation of Windows, installing or running knarr names the manual's page, before anything else can fail."""

import subprocess
import sys
from pathlib import Path

import pytest

PROJECT = Path(__file__).parents[3]
WINDOWS = """
import os, pathlib, runpy, shutil, sys, setuptools.command.build_py
sys.platform = "win32"
del os.geteuid, os.sysconf, os.uname, os.O_DIRECTORY
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
"""

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("statement", ["from knarr.ctl.main import main", "runpy.run_path('tools/build_py.py')"])
def test_the_command_and_the_build_point_to_wsl(statement: str) -> None:
    result = subprocess.run([sys.executable, "-c", WINDOWS + statement], cwd=PROJECT, capture_output=True, text=True)
    assert result.returncode == 1 and result.stderr.startswith("error: knarr needs Linux, and this is Windows")
    assert "docs/start/windows.md" in result.stderr
