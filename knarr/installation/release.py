"""The version of knarr, with the commit that it was built from if that is known."""

import re
import time
from contextlib import suppress
from pathlib import Path
lazy import subprocess
lazy from importlib import metadata

VERSION = "0.11.0"
"""The version of knarr. Each release increments the minor version, and docs/upgrading.md is ordered by it."""
KUBERNETES_MINOR = "1.37"
"""The version of Kubernetes whose API knarr serves."""
HOME = Path(__file__).resolve().parents[2]
"""The directory that contains the package ``knarr``."""
DIGITS = 8
"""The number of digits of a commit hash that are shown."""
ARCHIVED = "$Format:%ct %H$"
"""A placeholder that ``git archive`` replaces with the commit's time and hash (see .gitattributes)."""


def release(home: Path = HOME) -> str:
    """Return the installed version, followed by the commit if it is known, as in ``0.3.0+fc3e2329``."""
    commit = _checkout_commit(home) or _installed_commit()
    return f"{VERSION}+{commit[:DIGITS]}" if commit else VERSION


def package_version(home: Path = HOME) -> str:
    """The version of a package that is built from ``home``, such as ``0.8.0.dev20261225182423+fc3e2329``.

    It increases with each commit, because pip and pipx do not upgrade to an equal version. It uses the commit time in
    UTC instead of a commit count, which is unavailable in shallow clones and archives.

    It sorts below the plain version of the release, which comes from a PKG-INFO file that ``make dist`` writes.
    """
    commit = ARCHIVED
    with suppress(OSError, subprocess.CalledProcessError):
        if (home / "PKG-INFO").exists():  # a source distribution
            return str(re.findall(r"^Version: (.*)", (home / "PKG-INFO").read_text("utf-8"), re.MULTILINE)[0])
        # With --git-dir, git also reads a checkout of another user, and never the repository around ``home``.
        log = ["git", f"--git-dir={home / '.git'}", "log", "-1", "--no-show-signature", "--format=%ct %H"]
        commit = subprocess.run(log, capture_output=True, text=True, check=True).stdout
    if not (match := re.match(r"(\d+) (\w+)", commit)):
        return f"{VERSION}.dev0"
    return f"{VERSION}.dev{time.strftime('%Y%m%d%H%M%S', time.gmtime(int(match[1])))}+{match[2][:DIGITS]}"


def _checkout_commit(home: Path) -> str:
    """Return the commit that is checked out in ``home``, or an empty string. Source: gitrepository-layout(5)."""
    with suppress(OSError):
        git = home / ".git"
        if git.is_file():  # a linked worktree has a file here
            git = home / git.read_text().removeprefix("gitdir:").strip()
        head = (git / "HEAD").read_text().strip()
        if not head.startswith("ref:"):
            return head
        name = head.removeprefix("ref:").strip()
        shared = git / (git / "commondir").read_text().strip() if (git / "commondir").exists() else git
        if (shared / name).exists():
            return (shared / name).read_text().strip()
        lines = (shared / "packed-refs").read_text().splitlines()
        return next((line.split()[0] for line in lines if line.endswith(f" {name}")), "")
    return ""


def _installed_commit() -> str:
    """Return the commit from which the installed package was built, or an empty string if it is unknown."""
    try:
        commit = metadata.version("knarr").partition("+")[2]
    except metadata.PackageNotFoundError:
        return ""
    return commit.zfill(DIGITS) if commit else ""  # the build drops the leading zeros of a hash without letters
