"""Checks a directory with the three programs of Kubernetes' control plane, and reads their version."""

import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.lib.errors import CtlError
from knarr.installation.release import KUBERNETES_MINOR
from knarr.linux.architecture import architecture
from knarr.linux.constants import ST_NOEXEC

PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
DIRECTORY_FORM = "a directory that has kube-apiserver, kube-controller-manager and kube-scheduler"
OLDEST = (1, 31)
NEWEST_TESTED = (1, 36)
"""The newest version of Kubernetes' own control plane that has been tested with knarr's nodes."""
NEWEST = (1, int(KUBERNETES_MINOR.removeprefix("1.")) + 3)
"""The newest supported Kubernetes. Its skew policy lets a control plane be three minor versions ahead of its nodes."""
VERSION_TIMEOUT_S = 30

_ELF_MACHINES = {3: "386", 21: "ppc64le", 22: "s390x", 40: "arm", 62: "amd64", 183: "arm64", 243: "riscv64"}
_OTHER_SYSTEMS = {b"\xcf\xfa\xed\xfe": "macOS", b"\xca\xfe\xba\xbe": "macOS", b"MZ": "Windows"}
_SUBDIRECTORIES = ("bin", "server/bin", "kubernetes/server/bin")
"""The subdirectories that contain the binaries in a conda environment or a Kubernetes server archive."""


class Version(NamedTuple):
    """A version of Kubernetes, without a suffix such as ``-rc.1``."""

    major: int
    minor: int
    patch: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"

    @classmethod
    def parse(cls, text: str) -> Version | None:
        """Parse ``1.33.2``, with an optional ``v`` and suffix. Returns None for any other text."""
        match = re.fullmatch(r"v?(\d{1,4})\.(\d{1,4})\.(\d{1,4})([-+][\w.+$:%-]*)?", text, re.ASCII)
        return cls(int(match[1]), int(match[2]), int(match[3])) if match else None


class Binaries(NamedTuple):
    """A verified directory of Kubernetes control plane binaries, and their version."""

    directory: Path
    version: Version


def require_supported(major: int, minor: int, origin: str = "") -> None:
    """Raise CtlError unless knarr's nodes may be used with this version."""
    if not OLDEST <= (major, minor) <= NEWEST:
        supported = "{}.{} to {}.{}".format(*OLDEST, *NEWEST)
        raise CtlError(f"Kubernetes {major}.{minor}{origin} is not supported: choose a version from {supported}")


def untested_warning(version: str) -> str:
    """Return a warning if a version such as ``1.33.2`` is newer than the tested ones, and otherwise ""."""
    parsed = Version.parse(version)
    if parsed is None or parsed[:2] <= NEWEST_TESTED:
        return ""
    if f"{parsed.major}.{parsed.minor}" == KUBERNETES_MINOR:
        return f"Kubernetes {version} is untested with knarr"
    return (
        f"Kubernetes {version} is untested with knarr, whose nodes and ctl implement {KUBERNETES_MINOR}: "
        "use kubectl for newer fields, and expect the nodes to ignore them"
    )


def check_directory(directory: Path) -> Binaries:
    """Check that all programs exist, run on this host, and have the same supported version. Raises CtlError."""
    directory = Path(os.path.realpath(directory))
    _require_programs(directory)
    for name in PROGRAMS:
        _require_executable(directory / name)
    versions = {name: _read_version(directory / name) for name in PROGRAMS}
    version, *others = set(versions.values())
    if others:
        listing = ", ".join(f"{name} {version}" for name, version in versions.items())
        raise CtlError(f"{directory} has mixed versions ({listing}): take all three programs from one release")
    require_supported(version.major, version.minor, f" (in {directory})")
    return Binaries(directory, version)


def _require_programs(directory: Path) -> None:
    try:
        files = {path.name for path in directory.iterdir() if path.name in PROGRAMS and path.is_file()}
    except OSError as err:
        raise CtlError(
            f"cannot read {directory}: {err.strerror}; --kubernetes takes a version such as 1.33, or {DIRECTORY_FORM}"
        ) from err
    missing = [name for name in PROGRAMS if name not in files]
    if missing:
        nearby = [directory / name for name in _SUBDIRECTORIES if os.access(directory / name / missing[0], os.R_OK)]
        remedy = f"did you mean {nearby[0]}?" if nearby else f"--kubernetes needs {DIRECTORY_FORM}"
        raise CtlError(f"{directory} has no {' and no '.join(missing)}: {remedy}")


def _require_executable(program: Path) -> None:
    try:
        with program.open("rb") as file:
            platform = _platform_of(file.read(20))
    except OSError as err:
        raise CtlError(f"cannot read {program}: {err.strerror}") from err
    host = f"linux/{architecture()}"
    if platform not in (None, host):
        raise CtlError(f"{program} is built for {platform}, but this host's architecture is {host}: get that build")
    if os.statvfs(program).f_flag & ST_NOEXEC:
        raise CtlError(f"{program} is on a file system that is mounted with noexec: use a directory on another")
    if not os.access(program, os.X_OK):
        raise CtlError(f"{program} is not executable: fix that with 'chmod +x'")


def _platform_of(header: bytes) -> str | None:
    """Detect an executable's platform from its first bytes. Returns None for scripts and unknown formats."""
    if header.startswith(b"\x7fELF") and len(header) >= 20:
        machine = int.from_bytes(header[18:20], "big" if header[5] == 2 else "little")
        return f"linux/{_ELF_MACHINES.get(machine, 'unknown')}"
    return next((system for magic, system in _OTHER_SYSTEMS.items() if header.startswith(magic)), None)


def _read_version(program: Path) -> Version:
    remedy = f"replace it with the {program.name} of a Kubernetes release"
    try:
        result = subprocess.run(
            [program, "--version"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=VERSION_TIMEOUT_S,
            check=False,
        )
    except OSError as err:
        raise CtlError(f"cannot run {program} ({err.strerror}): {remedy}") from err
    except subprocess.TimeoutExpired as err:
        raise CtlError(f"'{program} --version' did not exit within {VERSION_TIMEOUT_S} s: {remedy}") from err
    version = Version.parse(result.stdout.strip().removeprefix("Kubernetes "))
    if result.returncode or version is None:
        output = (result.stderr or result.stdout).strip().partition("\n")[0][:200]
        cause = f"exit code {result.returncode}" + (f", output {output!r}" if output else "")
        raise CtlError(f"'{program} --version' reported no version of Kubernetes ({cause}): {remedy}")
    return version
