"""Checkouts of released versions, for tests of upgrades. They come from the project's git history."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

PROJECT = Path(__file__).parents[2]
WITH_ENGINE, BEFORE_ENGINE = "192c479b", "0d933ba"
WITH_SNAPSHOTS = "ed8828ca"
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


def unpack(commit: str, directory: Path) -> Path:
    """Write the packages of a commit and their generated code to ``directory``, for use as PYTHONPATH."""
    archive = subprocess.run(["git", "-C", PROJECT, "archive", commit, *PACKAGES], capture_output=True)
    if archive.returncode:
        pytest.skip(f"needs the commit {commit}: run the tests in a complete clone")
    directory.chmod(0o755)
    subprocess.run(["tar", "-xC", directory], input=archive.stdout, check=True)
    if (directory / "knarr/installation/aliases.py").exists():
        for name in PACKAGES[1:]:
            (directory / "knarr" / name).symlink_to(f"../{name}")
        subprocess.run([sys.executable, "-m", "knarr.protos.generate"], check=True, cwd=directory)
        return directory
    subprocess.run([sys.executable, directory / "protos/generate.py"], check=True, cwd=directory)
    give_todays_names(directory)
    return directory


def give_todays_names(directory: Path) -> None:
    """Let ``knarr.ctl`` and the like lead to the top-level packages of the older commit in ``directory``."""
    shutil.copy(Path(__file__).with_name("old_layout.py"), directory / "knarr")
    with (directory / "knarr/__init__.py").open("a") as package:
        package.write("\nfrom knarr import old_layout\n")
