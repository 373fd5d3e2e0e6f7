"""Checkouts of released versions, for tests of upgrades. They come from the project's git history."""

import re
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from support.cache_lock import cache_lock

PROJECT = Path(__file__).parents[2]
CACHE = PROJECT / ".cache/runnable-releases"
WITH_ENGINE = "192c479b"
BEFORE_ENGINE = "0d933ba"
WITH_SNAPSHOTS = "ed8828ca"
WITH_KIND = "c2e0cbe7"
BEFORE_MOVES = "d82ec96e"
BEFORE_RECORDED_OWNERS = "104700a96"
BEFORE_ENFORCED_MODES = WITH_KUBERNETES_1_36 = "3d4c7cbc0"
BEFORE_DERIVED_LIMITS = "06f9722f0"
PREVIOUS = "0960817b5"
"""The only release that may run beside this one. Of the others, only the stored data must open."""
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


def unpack(commit: str, directory: Path) -> Path:
    """Write the packages of a commit and their generated code to ``directory``, for use as PYTHONPATH."""
    shutil.copytree(_build_once(commit), directory, symlinks=True, dirs_exist_ok=True)
    return directory


def _build_once(commit: str) -> Path:
    """The commit in ``.cache``, with its bytecode, which a test's unprivileged user could not save."""
    resolved = subprocess.run(["git", "-C", PROJECT, "rev-parse", "--verify", "-q", commit], capture_output=True)
    if resolved.returncode:
        pytest.skip(f"needs the commit {commit}: run the tests in a complete clone")
    tree = CACHE / resolved.stdout.decode().strip()
    with cache_lock(tree):
        if not tree.exists():
            partial = tree.with_suffix(".new")
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            _build(commit, partial)
            subprocess.run([sys.executable, "-m", "compileall", "-q", partial], check=True)
            partial.rename(tree)
    return tree


def _build(commit: str, directory: Path) -> None:
    archive = subprocess.run(["git", "-C", PROJECT, "archive", commit, *PACKAGES], capture_output=True, check=True)
    directory.chmod(0o755)
    subprocess.run(["tar", "-xC", directory], input=archive.stdout, check=True)
    if _has_one_package(directory):
        for name in PACKAGES[1:]:
            with suppress(FileExistsError):  # later commits track the links
                (directory / "knarr" / name).symlink_to(f"../{name}")
        subprocess.run([sys.executable, "-m", "knarr.protos.generate"], check=True, cwd=directory)
    else:
        subprocess.run([sys.executable, directory / "protos/generate.py"], check=True, cwd=directory)
        _give_todays_names(directory)
        calls = Path(__file__).with_name("old_calls.py").read_text()
        for path in directory.rglob("*.py"):
            if re.search("pidfd|posix_spawn|RWF_|memfd|SEAL", text := path.read_text()):
                path.write_text(text.replace("\nimport os\n", f"\nimport os\nexec({calls!r}, {{}})\n", 1))


def _has_one_package(directory: Path) -> bool:
    """Return whether the commit in ``directory`` imports its packages as subpackages of ``knarr``."""
    return any((directory / "knarr/installation" / name).exists() for name in ("aliases.py", "packages.py"))


def _give_todays_names(directory: Path) -> None:
    """Let ``knarr.ctl`` and the like lead to the top-level packages of the older commit in ``directory``."""
    shutil.copy(Path(__file__).with_name("old_layout.py"), directory / "knarr")
    with (directory / "knarr/__init__.py").open("a") as package:
        package.write("\nfrom knarr import old_layout\n")
