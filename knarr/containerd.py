"""containerd's information about itself, beyond CRI, and its program ``ctr``, which brings images in.

Source: containerd's documentation of its CRI plugin; the answers of Debian's containerd 1.6.
"""

import json
import shutil
import subprocess
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import IO, Any

PLUGINS = Path("/opt/cni/bin")
CONFIGURATIONS = Path("/etc/cni/net.d")
NETWORK = "10-knarr.conflist"
"""The file with which a node gives containerd a network for pods, if it has none."""
NAMESPACE = "k8s.io"
"""Where containerd keeps what CRI shows. Containers of docker and nerdctl are in others."""


def settings_of(info: Mapping[str, str]) -> dict[str, Any]:
    """The settings of the CRI plugin, from the information of a verbose status; empty for other runtimes."""
    try:
        config = json.loads(info.get("config", "{}"))
    except ValueError:
        return {}
    return config if isinstance(config, dict) else {}


def configurations_of(info: Mapping[str, str]) -> Path | None:
    """Where it looks for CNI configurations; None if it makes its own from a template."""
    cni = settings_of(info).get("cni") or {}
    return None if cni.get("confTemplate") else Path(cni.get("confDir") or CONFIGURATIONS)


def missing_plugins(info: Mapping[str, str], wanted: Collection[str]) -> tuple[Path, list[str]]:
    """Where it looks for CNI plugins, and which of ``wanted`` are not there."""
    cni = settings_of(info).get("cni") or {}
    directories = [Path(each) for each in cni.get("binDirs") or [cni.get("binDir") or PLUGINS]]
    return directories[0], [name for name in wanted if not any((each / name).exists() for each in directories)]


def wants_systemd(info: Mapping[str, str]) -> bool:
    """Whether it takes systemd's names for cgroups. Before version 2.0, CRI has no other way to tell."""
    engines = settings_of(info).get("containerd") or {}
    chosen = (engines.get("runtimes") or {}).get(engines.get("defaultRuntimeName")) or {}
    return bool((chosen.get("options") or {}).get("SystemdCgroup"))


def images(endpoint: str) -> list[str]:
    """The full names of its images. Raises OSError."""
    return _ctr(endpoint, "images", "ls", "-q").decode().split()


def load(endpoint: str, archive: IO[bytes]) -> None:
    """Add the images in an archive. Raises OSError."""
    _ctr(endpoint, "images", "import", "-", archive=archive)


def _ctr(endpoint: str, *words: str, archive: IO[bytes] | None = None) -> bytes:
    program = shutil.which("ctr")
    if program is None:
        raise OSError("containerd's program ctr is not installed")
    command = [program, "--address", endpoint.removeprefix("unix://"), "--namespace", NAMESPACE, *words]
    done = subprocess.run(command, stdin=archive or subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        raise OSError(done.stderr.decode(errors="replace").strip() or f"ctr ended with exit code {done.returncode}")
    return done.stdout
