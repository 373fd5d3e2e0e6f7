"""A user's project may contain packages with the same names as knarr's."""

import subprocess
import sys
from pathlib import Path
from typing import Any

from knarr.installation.packages import PACKAGES


def test_a_build_works_in_a_directory_with_shadowing_packages(node: Any, tmp_path: Path) -> None:
    for name in ("knarr", *PACKAGES):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit('this is the package of the user')\n")
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCOPY protos /app\nRUN busybox ls /app\n")
    command = [Path(sys.executable).with_name("ctl"), *node.flags, "image", "build", "-t", "beside", "."]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    assert "__init__.py" in result.stdout and "Successfully tagged beside" in result.stdout
