"""Applies the container adjustments that NRI plugins request to CRI messages.

Unsupported adjustments cause an error instead of being ignored.
"""

import os
import stat
from collections.abc import Iterator, MutableSequence
from typing import TYPE_CHECKING, Any

from knarr.cri_runtime.pod.errors import PluginRefused
from knarr.protos.cri import nri_pb2 as nri
from knarr.protos.cri import runtime_pb2 as cri

if TYPE_CHECKING:
    from google.protobuf.message import Message

PROPAGATION = {
    "private": cri.PROPAGATION_PRIVATE,
    "slave": cri.PROPAGATION_HOST_TO_CONTAINER,
    "shared": cri.PROPAGATION_BIDIRECTIONAL,
}
MOUNT_OPTIONS = {"ro", "rw", "bind", "rbind", *PROPAGATION, *(f"r{name}" for name in PROPAGATION)}
NUMBERS = (
    ("memory", "limit", "memory_limit_in_bytes"),
    ("memory", "swap", "memory_swap_limit_in_bytes"),
    ("cpu", "shares", "cpu_shares"),
    ("cpu", "quota", "cpu_quota"),
    ("cpu", "period", "cpu_period"),
)
"""The numeric resource limits, as (NRI group, NRI field, CRI field)."""


class Adjuster:
    """Applies the adjustments of several plugins to one container. Two plugins must not change the same field."""

    def __init__(self, config: cri.ContainerConfig) -> None:
        self.config = config
        self._owners: dict[tuple[str, str], str] = {}

    def apply(self, plugin: str, adjustment: nri.ContainerAdjustment) -> None:
        """Apply a plugin's adjustment to the container config.

        Raises PluginRefused, in which case the config may be partly changed.
        """
        if unknown := sorted(
            {*_unsupported_fields(adjustment, SUPPORTED), *_unsupported_fields(adjustment.linux, SUPPORTED_LINUX)}
        ):
            raise PluginRefused(
                f"NRI plugin {plugin} adjusts {', '.join(unknown)} of the container, which is not supported"
            )
        for key, value in adjustment.annotations.items():
            self._annotation(plugin, key, value)
        for pair in adjustment.env:
            self._env(plugin, pair)
        for mount in adjustment.mounts:
            self._mount(plugin, mount)
        for device in adjustment.linux.devices:
            self._device(plugin, device)
        if adjustment.args:
            self._claim(plugin, "args", "")
            self.config.command[:] = adjustment.args
            self.config.args[:] = []
        if adjustment.linux.HasField("oom_score_adj"):
            self._claim(plugin, "oom_score_adj", "")
            self.config.linux.resources.oom_score_adj = adjustment.linux.oom_score_adj.value
        for name in resource_fields(adjustment.linux.resources):
            self._claim(plugin, "resources", name)
        change_resources(plugin, self.config.linux.resources, adjustment.linux.resources)

    def _claim(self, plugin: str, kind: str, key: str) -> None:
        owner = self._owners.setdefault((kind, key), plugin)
        if owner != plugin:
            raise PluginRefused(f"NRI plugins {owner} and {plugin} both change {kind} {key}".rstrip())

    def _annotation(self, plugin: str, key: str, value: str) -> None:
        self._claim(plugin, "annotation", key.removeprefix("-"))
        if key.startswith("-"):
            self.config.annotations.pop(key[1:], None)
        else:
            self.config.annotations[key] = value

    def _env(self, plugin: str, pair: nri.KeyValue) -> None:
        key = pair.key.removeprefix("-")
        self._claim(plugin, "env", key)
        _remove(self.config.envs, "key", key)
        if not pair.key.startswith("-"):
            self.config.envs.add(key=key, value=pair.value.encode())

    def _mount(self, plugin: str, mount: nri.Mount) -> None:
        target = mount.destination.removeprefix("-")
        self._claim(plugin, "mount", target)
        _remove(self.config.mounts, "container_path", target)
        if mount.destination.startswith("-"):
            return
        if mount.type not in ("", "bind") or set(mount.options) - MOUNT_OPTIONS:
            raise PluginRefused(
                f"NRI plugin {plugin} requests an unsupported {mount.type} mount "
                f"with {','.join(mount.options)} at {target}"
            )
        modes = [mode for name, mode in PROPAGATION.items() if {name, f"r{name}"} & set(mount.options)]
        self.config.mounts.add(
            container_path=target,
            host_path=mount.source,
            readonly="ro" in mount.options,
            propagation=modes[-1] if modes else cri.PROPAGATION_PRIVATE,
        )

    def _device(self, plugin: str, device: nri.LinuxDevice) -> None:
        path = device.path.removeprefix("-")
        self._claim(plugin, "device", path)
        _remove(self.config.devices, "container_path", path)
        if device.path.startswith("-"):
            return
        if not _is_device(path, device):
            raise PluginRefused(
                f"NRI plugin {plugin} requests the device {path} ({device.type} {device.major}:{device.minor}), "
                f"which does not exist at that path on this node"
            )
        self.config.devices.add(container_path=path, host_path=path, permissions="rwm")


SUPPORTED = {"annotations", "mounts", "env", "linux", "args"}
SUPPORTED_LINUX = {"devices", "resources", "oom_score_adj"}
SUPPORTED_RESOURCES = {"memory", "cpu", "hugepage_limits", "unified"}


def change_resources(plugin: str, resources: cri.LinuxContainerResources, requested: nri.LinuxResources) -> None:
    """Write the limits that a plugin requests into CRI's ``resources``. Raises PluginRefused."""
    unknown = {
        *_unsupported_fields(requested, SUPPORTED_RESOURCES),
        *_unsupported_fields(requested.memory, {"limit", "swap"}),
    }
    if unknown:
        raise PluginRefused(f"NRI plugin {plugin} limits {', '.join(sorted(unknown))}, which is not supported")
    for group, field, name in NUMBERS:
        if getattr(requested, group).HasField(field):
            setattr(resources, name, getattr(getattr(requested, group), field).value)
    resources.cpuset_cpus = requested.cpu.cpus or resources.cpuset_cpus
    resources.cpuset_mems = requested.cpu.mems or resources.cpuset_mems
    for limit in requested.hugepage_limits:
        _remove(resources.hugepage_limits, "page_size", limit.page_size)
        resources.hugepage_limits.add(page_size=limit.page_size, limit=limit.limit)
    resources.unified.update(requested.unified)


def resource_fields(requested: nri.LinuxResources) -> Iterator[str]:
    """The names of the limits that are set."""
    for group, field, name in NUMBERS:
        if getattr(requested, group).HasField(field):
            yield name
    yield from (f"cpuset_{name}" for name in ("cpus", "mems") if getattr(requested.cpu, name))
    yield from (f"hugepages {limit.page_size}" for limit in requested.hugepage_limits)
    yield from requested.unified


def _unsupported_fields(message: Message, supported: set[str]) -> Iterator[str]:
    return (field.name for field, _ in message.ListFields() if field.name not in supported)


def _remove(items: MutableSequence[Any], field: str, value: str) -> None:
    for index in reversed(range(len(items))):
        if getattr(items[index], field) == value:
            del items[index]


def _is_device(path: str, device: nri.LinuxDevice) -> bool:
    try:
        st = os.stat(path)  # noqa: PTH116
    except OSError:
        return False
    if stat.S_ISBLK(st.st_mode):
        kind = "b"
    elif stat.S_ISCHR(st.st_mode):
        kind = "c"
    else:
        kind = ""
    same_kind = device.type in (kind, {"c": "u"}.get(kind, kind))
    return bool(kind) and same_kind and st.st_rdev == os.makedev(device.major, device.minor)
