"""Chooses the CDI devices for a container's GPUs, and generates a CDI spec if the vendor has installed none."""

import functools
from collections.abc import Mapping, Sequence
from typing import Any

from knarr.containers.gpus import AMD, NVIDIA, HostGpus, find_gpus
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import GPU_REQUEST, UNSET_ENV
from knarr.protos.cri import runtime_pb2 as cri

_VARIABLE = "NVIDIA_VISIBLE_DEVICES"


def add_visible_devices(config: cri.ContainerConfig, image_environment: Mapping[str, str]) -> None:
    """Request the GPUs that NVIDIA_VISIBLE_DEVICES lists, unless the container has requested particular ones."""
    if any("nvidia.com/" in device.name for device in config.CDI_devices):
        return
    is_unset = _VARIABLE in config.annotations.get(UNSET_ENV, "").split("=")
    values = [pair.value.decode(errors="replace") for pair in config.envs if pair.key == _VARIABLE]
    value = values[-1] if values else "" if is_unset else image_environment.get(_VARIABLE, "")
    for name in map(str.strip, value.split(",")):
        if name not in ("", "void"):
            config.CDI_devices.add(name=name if "=" in name else f"{NVIDIA}={name}")


class GpuChooser:
    """Resolves the GPU names of one container. It searches the host only if the installed specs are not enough."""

    def __init__(self, config: cri.ContainerConfig, installed: Sequence[Mapping[str, Any]]) -> None:
        self._request = config.annotations.get(GPU_REQUEST, "").split(",")
        self._installed = {spec["kind"] for spec in installed}
        self.specs = [*installed]
        """The installed specs, followed by those that :meth:`resolve` has generated."""

    @functools.cached_property
    def _host(self) -> HostGpus:
        return find_gpus()

    def resolve(self, name: str, field: str) -> str:
        """Return the name under which ``specs`` lists a device. Blocks, and raises InvalidConfig."""
        kind, _, short = name.partition("=")
        if kind not in (NVIDIA, AMD):
            return name
        if "any-vendor" in self._request and not self._has_driver(kind) and self._has_driver(AMD):
            kind = AMD
        if not any(spec["kind"] == kind for spec in self.specs):
            self.specs.append(self._generate(kind, field))
        names = [
            device.get("name") for spec in self.specs if spec["kind"] == kind for device in spec.get("devices") or ()
        ]
        if short in (*names, "none"):
            return f"{kind}={short}"
        if "count" in self._request and names == ["all"]:  # as in NVIDIA's spec for WSL
            return f"{kind}=all"
        gpus = [gpu for gpu in self._host.gpus if gpu.resource == kind]
        is_wsl = any(gpu.node == "/dev/dxg" for gpu in gpus)  # all of its GPUs share this device
        matches = [
            gpu
            for gpu in gpus
            if short in (str(gpu.index), gpu.uuid) or (short[4:] and gpu.uuid.lower().startswith(short.lower()))
        ]
        aliases = [str(matches[0].index), matches[0].uuid] if len(matches) == 1 else []
        if (aliases and (is_wsl or len(gpus) == 1)) or (is_wsl and "count" in self._request):
            aliases.append("all")
        for alias in aliases:
            if alias in names:
                return f"{kind}={alias}"
        source = "this node's CDI spec" if kind in self._installed else "this node"
        choices = [f"{gpu.index} ({gpu.uuid})" for gpu in gpus] if kind not in self._installed else map(str, names)
        raise InvalidConfig(field, f'{source} has no GPU "{kind}={short}": it has only {", ".join(choices)}')

    def _has_driver(self, kind: str) -> bool:
        return (
            kind in self._installed
            or kind in self._host.edits
            or any(problem.resource == kind for problem in self._host.problems)
        )

    def _generate(self, kind: str, field: str) -> dict[str, Any]:
        """Return a CDI spec for the host's GPUs of one kind. Raises InvalidConfig if they would not work."""
        if problems := [problem for problem in self._host.problems if problem.resource == kind]:
            raise InvalidConfig(field, " ".join(f"{problem.cause} {problem.remedy}" for problem in problems))
        gpus = [gpu for gpu in self._host.gpus if gpu.resource == kind]
        if not gpus:
            node = "/dev/nvidiactl" if kind == NVIDIA else "/dev/kfd"
            remedy = "install the GPU's driver on the host, or, in a container, start that container with a GPU"
            raise InvalidConfig(field, f"this node has no {kind}, because {node} does not exist: {remedy}")
        groups = {"all": gpus} | {name: [gpu] for gpu in gpus for name in (str(gpu.index), gpu.uuid)}
        devices = [
            {"name": name, "containerEdits": {"deviceNodes": [{"path": gpu.node} for gpu in group]}}
            for name, group in groups.items()
        ]
        return {"kind": kind, "devices": devices, "containerEdits": self._host.edits[kind]}
