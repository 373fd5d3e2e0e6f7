"""Finds Python interpreters: the host's own, and those from Debian's packages, which run in a separate root."""

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from support.cache_lock import cache_lock
from versions.downloads import CONDA_PREFIX, standalone_python

SUITE, DEBIAN_PYTHON = "forky", "3.15"
"""The Debian release whose packages have the Pythons that this machine lacks, and the version for its test hosts."""
CONDA = "conda-"
"""The name prefix of a conda-forge Python, which is built for old systems and lacks some functions of ``os``."""
STANDALONE = "standalone"
"""The name of a Python from python-build-standalone, whose builds uv installs. They have their own OpenSSL."""

ENTER = """
root=$1; shift
mount --rbind "$root" "$root" && cd "$root" && mkdir -p .before
for place in dev proc sys; do mount --rbind "/$place" "$place"; done
for place in run tmp; do mount -t tmpfs tmpfs "$place"; done
mkdir -p "./$1" && mount --rbind "$1" "./$1" && shift
cp /etc/resolv.conf etc/resolv.conf
pivot_root . .before && cd / && umount -l /.before && exec "$@"
"""


class Missing(Exception):
    """The requested Python is not available; the message gives the reason."""


@dataclass(frozen=True)
class Interpreter:
    """``prefix`` comes before each command and enters the root in which this Python is, if any."""

    version: str
    path: str
    prefix: Sequence[str] = ()


def find(version: str, shared: Path) -> Interpreter:
    """Find the Python ``version``, such as 3.15, conda-3.15 or standalone.

    ``shared`` is also mounted in a separate root. Raises Missing.
    """
    if version == STANDALONE:
        if python := standalone_python():
            return Interpreter(version, str(python))
        raise Missing("install one with 'uv python install'")
    if version.startswith(CONDA):
        return Interpreter(version, str(_conda_python(version.removeprefix(CONDA), shared / f"{version}-prefix")))
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv")) / "versions"
    candidates = [shutil.which(f"python{version}"), *sorted(pyenv.glob(f"{version}.*/bin/python3"))]
    for candidate in candidates:
        if candidate and _version(str(candidate)) == version:
            return Interpreter(version, str(candidate))
    root = debian_root(f"pythons/{version}", version=version)
    return Interpreter(version, f"/usr/bin/python{version}", command_in(root, shared))


def command_in(root: Path, shared: Path) -> tuple[str, ...]:
    """The words before a command that runs in ``root``, where the directory ``shared`` is also mounted."""
    return ("unshare", "--mount", "--propagation", "private", "sh", "-ec", ENTER, "sh", str(root), str(shared))


def _conda_python(version: str, prefix: Path) -> Path:
    """conda-forge's Python: the one of ``make judges``, or else a new one in ``prefix``. Raises Missing."""
    if (installed := CONDA_PREFIX / f"bin/python{version}").exists():
        return installed
    if not shutil.which("micromamba"):
        raise Missing("micromamba is not installed")
    command = ["micromamba", "create", "-qy", "-p", str(prefix), "-c", "conda-forge", f"python={version}"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise Missing(f"micromamba failed: {result.stderr[-500:]}")
    return prefix / "bin/python"


def _version(path: str) -> str:
    """Return the version of the interpreter at ``path``, or an empty string if it fails, as pyenv's shims may."""
    result = subprocess.run([path, "--version"], capture_output=True, text=True, check=False)
    match = re.match(r"Python (\d+\.\d+)", result.stdout)
    return match[1] if match else ""


def debian_root(name: str, *more: str, version: str = DEBIAN_PYTHON) -> Path:
    """Return a Debian root with that Python and ``more`` packages, built once in ``.cache``. Raises Missing."""
    root = Path(__file__).parents[2] / ".cache" / name
    with cache_lock(root):
        if not (root / "usr/bin" / f"python{version}").exists():
            bootstrap(root, SUITE, f"python{version}-venv", "iproute2", *more)
            (root / "usr/bin/python3").unlink(missing_ok=True)
            (root / "usr/bin/python3").symlink_to(f"python{version}")
    return root


def bootstrap(root: Path, suite: str, *more: str) -> None:
    """Create a minimal Debian root with ``more`` packages. Raises Missing."""
    if os.geteuid() != 0 or not shutil.which("debootstrap"):
        raise Missing(f"installing Debian {suite} needs root and debootstrap")
    fresh = root.with_suffix(".new")
    shutil.rmtree(fresh, ignore_errors=True)
    fresh.mkdir(parents=True)
    packages = ",".join(["ca-certificates", *more])
    script = "/usr/share/debootstrap/scripts/sid"  # older debootstraps do not know the suite's name
    command = ["debootstrap", "--variant=minbase", f"--include={packages}", suite, str(fresh), _mirror(), script]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        shutil.rmtree(fresh, ignore_errors=True)
        raise Missing(f"debootstrap failed: {result.stdout[-500:]}")
    shutil.copy("/etc/ssl/certs/ca-certificates.crt", fresh / "etc/ssl/certs/ca-certificates.crt")
    fresh.rename(root)


def _mirror() -> str:
    """The Debian archive that this machine's apt uses. Raises Missing."""
    command = ["apt-get", "indextargets", "--format", "$(REPO_URI) $(ORIGIN)"]
    targets = subprocess.run(command, capture_output=True, text=True, check=False)
    for line in targets.stdout.splitlines():
        uri, _, origin = line.partition(" ")
        if origin == "Debian" and "security" not in uri:
            return uri
    raise Missing("apt knows no Debian archive: run apt-get update")
