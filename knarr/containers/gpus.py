"""Finds the host's GPUs and their driver, and describes them as a vendor's CDI specification would.

Nothing is cached, because a driver update renames the driver's files. The search does not depend on /proc, which shows
little in a rented container. Source: NVIDIA's container toolkit (pkg/nvcdi), and ROCm's guide to Docker.
"""

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
lazy import json
lazy import shutil
lazy import subprocess

lazy from knarr.linux import linker_cache

NVIDIA = "nvidia.com/gpu"
AMD = "amd.com/gpu"
NVML_TIMEOUT_S = 30
_LIBRARIES = f"/usr/lib/{os.uname().machine}-linux-gnu"
"""The directory in which a container finds NVIDIA's libraries, wherever the host keeps them."""
_STANDARD_DIRECTORIES = (
    f"{_LIBRARIES}/nvidia/current",
    _LIBRARIES,
    "/usr/lib64",
    "/usr/lib",
    "/usr/local/nvidia/lib64",
)
_WSL_LIBRARIES = "/usr/lib/wsl/lib"
_PROGRAMS = ("smi", "debugdump", "persistenced", "cuda-mps-control", "cuda-mps-server")
_ALIASES = {
    "libcuda.so": "libcuda.so",
    "libnvidia-opticalflow.so": "libnvidia-opticalflow.so",
    "libGLX_nvidia.so": "libGLX_indirect.so.0",
}
"""The names under which programs load some libraries, besides their SONAMEs."""


@dataclass(frozen=True)
class Gpu:
    """A GPU of this host. ``resource`` is both its resource name in Kubernetes and its kind in CDI."""

    index: int
    uuid: str
    product: str
    resource: str
    node: str
    """The path of its device node."""

    @property
    def cdi_name(self) -> str:
        """The name under which the runtime accepts this GPU in a container's ``CDI_devices``."""
        return f"{self.resource}={self.uuid}"


@dataclass(frozen=True)
class Problem:
    """Something that is missing. Until it is fixed, the runtime refuses the GPUs of ``resource``."""

    resource: str
    cause: str
    remedy: str


@dataclass
class HostGpus:
    """The result of a search for GPUs. Everything is empty on a host without a driver."""

    gpus: list[Gpu] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    edits: dict[str, dict[str, Any]] = field(default_factory=dict)
    """For each resource name, the CDI ``containerEdits`` that all of its GPUs need."""


def find_gpus() -> HostGpus:
    """Return the host's GPUs, and what they lack. This blocks while a child process asks NVIDIA's driver."""
    found = HostGpus()
    if Path("/dev/dxg").exists() and Path(_WSL_LIBRARIES, "libcuda.so.1").exists():
        _find_wsl(found)
    elif any(map(os.path.exists, ("/dev/nvidiactl", "/proc/driver/nvidia", "/usr/bin/nvidia-smi"))):
        _find_nvidia(found)
    if Path("/dev/kfd").exists():
        _find_amd(found)
    return found


def load_uvm() -> None:
    """Try to load nvidia-uvm, which is often missing after a boot. This has no effect inside a user namespace."""
    if Path("/dev/nvidiactl").exists() and not Path("/dev/nvidia-uvm").exists():
        with suppress(OSError, subprocess.TimeoutExpired):  # find_gpus reports what is still missing
            subprocess.run(["nvidia-modprobe", "-u", "-c=0"], capture_output=True, timeout=NVML_TIMEOUT_S)


def _find_nvidia(found: HostGpus) -> None:
    directories = _library_directories()
    # NVML's library reveals the driver's version. libcuda would not, because CUDA's toolkit has copies of it.
    links = [(directory / "libnvidia-ml.so.1").resolve() for directory in directories]
    candidates = [path for path in links if path.match("libnvidia-ml.so.*.*") and _is_library(path)]
    candidates += _libraries(directories, "libnvidia-ml.so.*.*")
    if not candidates:
        remedy = "Install the libraries of NVIDIA's driver, or add their directory to LD_LIBRARY_PATH."
        found.problems.append(Problem(NVIDIA, "The NVIDIA driver's library libnvidia-ml.so was not found.", remedy))
        return
    nvml = candidates[0]
    _ask_nvml(found, nvml, "/dev/nvidia{}")
    load_uvm()
    version = nvml.name.removeprefix("libnvidia-ml.so.")
    patterns = (f"*.so.{version}", f"vdpau/*.so.{version}", "libnvidia-nvvm70.so.*")
    libraries = {path.name: path for path in reversed(_libraries([nvml.parent, *directories], *patterns))}
    if f"libcuda.so.{version}" not in libraries:
        remedy = "Install the driver's CUDA library, which is libcuda1 on Debian and libnvidia-compute on Ubuntu."
        found.problems.append(Problem(NVIDIA, f"The NVIDIA driver's libcuda.so.{version} was not found.", remedy))
    if found.gpus and not Path("/dev/nvidia-uvm").exists():
        remedy = "Run 'sudo nvidia-modprobe -u -c=0' on the host to load the module nvidia-uvm."
        found.problems.append(Problem(NVIDIA, "CUDA needs /dev/nvidia-uvm, which does not exist.", remedy))
    files = {
        f"{_LIBRARIES}/{'vdpau/' if path.parent.name == 'vdpau' else ''}{name}": str(path)
        for name, path in libraries.items()
    }
    search_path = f"{os.environ.get('PATH', '')}:/usr/bin:/usr/local/nvidia/bin:/usr/lib/nvidia/current"
    for name in _PROGRAMS:
        if program := shutil.which(f"nvidia-{name}", path=search_path):
            files[f"/usr/bin/nvidia-{name}"] = program
    extras = [*Path("/run").glob("nvidia-*/socket"), *Path("/lib/firmware/nvidia", version).glob("gsp*.bin")]
    files.update({str(path): str(path) for path in extras})
    links_to_add = [
        f"{name}.{version}::{_LIBRARIES}/{alias}"
        for name, alias in _ALIASES.items()
        if f"{name}.{version}" in libraries
    ]
    nodes = filter(os.path.exists, ("/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools"))
    found.edits[NVIDIA] = _nvidia_edits(nodes, files, links_to_add, _LIBRARIES)


def _find_wsl(found: HostGpus) -> None:
    _ask_nvml(found, Path(_WSL_LIBRARIES, "libnvidia-ml.so.1"), "/dev/dxg")
    # The libraries load the rest of the driver from Windows' driver store, which is in /usr/lib/wsl/drivers.
    files = {path: path for path in (_WSL_LIBRARIES, "/usr/lib/wsl/drivers") if Path(path).exists()}
    links = [f"{_WSL_LIBRARIES}/nvidia-smi::/usr/bin/nvidia-smi"]
    found.edits[NVIDIA] = _nvidia_edits((), files, links, _WSL_LIBRARIES)


def _nvidia_edits(nodes: Iterable[str], files: dict[str, str], links: list[str], directory: str) -> dict[str, Any]:
    """Return CDI edits that mount ``files``, which are keyed by their paths in the container.

    The hooks are those of NVIDIA's toolkit. It need not be installed, because the runtime does their work itself.
    """
    commands = (["create-symlinks", *(f"--link={link}" for link in links)], ["update-ldcache", f"--folder={directory}"])
    hook = {"hookName": "createContainer", "path": "/usr/bin/nvidia-cdi-hook"}
    return {
        "env": ["NVIDIA_VISIBLE_DEVICES=void"],
        "deviceNodes": [{"path": node} for node in nodes],
        "mounts": [{"containerPath": inside, "hostPath": path, "options": ["ro"]} for inside, path in files.items()],
        "hooks": [{**hook, "args": ["nvidia-cdi-hook", *command]} for command in commands],
    }


def _library_directories() -> list[Path]:
    """Return the directories that may contain the driver's libraries, in the order in which to search them."""
    names = os.environ.get("LD_LIBRARY_PATH", "").split(":")
    with suppress(OSError):
        entries = linker_cache.parse(Path("/etc/ld.so.cache").read_bytes())
        names += [str(Path(entry.path).resolve().parent) for entry in entries if entry.name.startswith("libnvidia-ml.")]
    directories = (Path(name).resolve() for name in (*names, *_STANDARD_DIRECTORIES) if name.startswith("/"))
    return [path for path in dict.fromkeys(directories) if not {"compat", "stubs"} & {*path.parts[-2:]}]


def _libraries(directories: Iterable[Path], *patterns: str) -> list[Path]:
    paths = (path for parent in directories for pattern in patterns for path in sorted(parent.glob(pattern))[::-1])
    return [*filter(_is_library, paths)]


def _is_library(path: Path) -> bool:
    """Return whether a file is a 64-bit ELF file. A rented container may have empty files, which were mount points."""
    with suppress(OSError), path.open("rb") as file:
        return file.read(5) == b"\x7fELF\x02"
    return False


def _ask_nvml(found: HostGpus, library: Path, node_format: str) -> None:
    """Add the GPUs that NVML lists. It runs in a child process, because it can hang or crash, and is never unloaded."""
    command = [sys.executable, "-P", "-m", "knarr.containers.nvml", str(library)]
    try:
        child = subprocess.run(command, capture_output=True, text=True, errors="replace", timeout=NVML_TIMEOUT_S)
        failure = child.stderr.strip().rpartition("\n")[2] or f"exit code {child.returncode}"
        rows = [] if child.returncode else json.loads(child.stdout.splitlines()[-1])
    except subprocess.TimeoutExpired:
        failure = f"no response in {NVML_TIMEOUT_S} s"
        rows = []
    for uuid, product, minor in rows:
        if Path(node := node_format.format(minor)).exists():
            found.gpus.append(Gpu(len(found.gpus), uuid, product, NVIDIA, node))
        else:
            failure = f"{node} does not exist"
    if not found.gpus:
        remedy = "Check that 'nvidia-smi' works for this user. After a driver update, reboot the host."
        found.problems.append(Problem(NVIDIA, f"The NVIDIA driver provides no GPU ({failure}).", remedy))


def _find_amd(found: HostGpus) -> None:
    """Add AMD's GPUs. They need only device nodes, because images bring their own libraries."""
    nodes = [path for path in sorted(Path("/dev/dri").glob("renderD*")) if _drm_fact(path, "vendor") in ("", "0x1002")]
    for index, node in enumerate(nodes):
        uuid = _drm_fact(node, "unique_id") or node.name
        found.gpus.append(Gpu(index, uuid, _drm_fact(node, "product_name") or "AMD GPU", AMD, str(node)))
    paths = [Path("/dev/kfd"), *nodes]
    if not nodes:
        remedy = "Load the module amdgpu. In a container, ask for /dev/dri as well as /dev/kfd."
        found.problems.append(Problem(AMD, "The AMD driver has no device /dev/dri/renderD*.", remedy))
    elif not all(os.access(path, os.R_OK | os.W_OK) for path in paths):
        remedy = "Add this user to the group that owns them, which is usually 'render', and log in again."
        found.problems.append(Problem(AMD, "This user may not open /dev/kfd or /dev/dri/renderD*.", remedy))
    groups = {info.st_gid for info in map(Path.stat, paths) if info.st_mode & 0o006 != 0o006}
    found.edits[AMD] = {"deviceNodes": [{"path": "/dev/kfd"}], "additionalGids": sorted(groups)}


def _drm_fact(node: Path, name: str) -> str:
    """Return an attribute of a render node's device, or "" if /sys does not show it."""
    with suppress(OSError):
        return Path("/sys/class/drm", node.name, "device", name).read_text().strip()
    return ""
