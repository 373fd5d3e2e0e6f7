"""Read containerd's configuration beyond what CRI defines, and import images with its ``ctr`` tool.

Source: containerd's documentation of its CRI plugin; the responses of Debian's containerd 1.6.
"""

import json
import shutil
import subprocess
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import IO, Any

CNI_BIN_DIR = Path("/opt/cni/bin")
CNI_CONF_DIR = Path("/etc/cni/net.d")
NETWORK = "10-knarr.conflist"
"""The CNI configuration file that a node writes if containerd has no pod network."""
NAMESPACE = "k8s.io"
"""The containerd namespace that CRI uses. Docker and nerdctl use other namespaces."""


def settings_of(info: Mapping[str, str]) -> dict[str, Any]:
    """Return containerd's CRI settings from a verbose status response, or an empty dict if it contains none."""
    try:
        config = json.loads(info.get("config", "{}"))
    except ValueError:
        return {}
    return config if isinstance(config, dict) else {}


def cni_conf_dir(info: Mapping[str, str]) -> Path | None:
    """Return the CNI configuration directory, or None if containerd generates the configuration from a template."""
    cni = settings_of(info).get("cni") or {}
    return None if cni.get("confTemplate") else Path(cni.get("confDir") or CNI_CONF_DIR)


def missing_plugins(info: Mapping[str, str], required: Collection[str]) -> tuple[Path, list[str]]:
    """Return the CNI plugin directory, and the plugins in ``required`` that are missing."""
    cni = settings_of(info).get("cni") or {}
    directories = [Path(path) for path in cni.get("binDirs") or [cni.get("binDir") or CNI_BIN_DIR]]
    return directories[0], [
        name for name in required if not any((directory / name).exists() for directory in directories)
    ]


def uses_systemd_cgroups(info: Mapping[str, str]) -> bool:
    """Whether containerd uses the systemd cgroup driver. Before version 2.0, CRI does not report this."""
    containerd = settings_of(info).get("containerd") or {}
    runtime = (containerd.get("runtimes") or {}).get(containerd.get("defaultRuntimeName")) or {}
    return bool((runtime.get("options") or {}).get("SystemdCgroup"))


def images(endpoint: str) -> list[str]:
    """Return the full names of containerd's images. Raises OSError."""
    return _ctr(endpoint, "images", "ls", "-q").decode().split()


def load(endpoint: str, archive: IO[bytes]) -> None:
    """Import the images in an archive. Raises OSError."""
    _ctr(endpoint, "images", "import", "-", archive=archive)


def _ctr(endpoint: str, *args: str, archive: IO[bytes] | None = None) -> bytes:
    program = shutil.which("ctr")
    if program is None:
        raise OSError("containerd's ctr tool is not installed")
    command = [program, "--address", endpoint.removeprefix("unix://"), "--namespace", NAMESPACE, *args]
    result = subprocess.run(command, stdin=archive or subprocess.DEVNULL, capture_output=True, check=False)
    if result.returncode:
        raise OSError(result.stderr.decode(errors="replace").strip() or f"ctr exited with code {result.returncode}")
    return result.stdout
