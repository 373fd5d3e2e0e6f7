"""Validate CRI requests before anything is created."""

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import uses_node_hostname
from knarr.cri_runtime.pod.users import ID_MAX
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri

if TYPE_CHECKING:
    from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper

_NAMESPACED_SYSCTLS = ("kernel.shm", "kernel.msg", "fs.mqueue.")
_SYSCTL_NAME = re.compile(r"[a-zA-Z0-9_]+([./][a-zA-Z0-9_-]+)+\Z")
HOSTNAME_BYTES_MAX = 64
PORT_MAX = 65535
OOM_SCORE_MAX = 1000
SELINUX_MODE = "/sys/fs/selinux/enforce"
"""The path of a file that exists only if SELinux is enabled on the node."""


def validate_sandbox(config: cri.PodSandboxConfig, handler: str, handlers: Iterable[str]) -> None:
    """Check the config of RunPodSandbox. Raises InvalidConfig."""
    for name in ("name", "namespace", "uid"):
        if not getattr(config.metadata, name):
            raise InvalidConfig(f"config.metadata.{name}", "must be set")
    if handler not in handlers:
        raise InvalidConfig("runtime_handler", f'there is no runtime handler "{handler}"; leave it empty')
    if len(config.hostname.encode()) > HOSTNAME_BYTES_MAX:
        raise InvalidConfig("config.hostname", f"longer than {HOSTNAME_BYTES_MAX} bytes")
    _validate_line(config.hostname, "config.hostname")
    for name in ("servers", "searches", "options"):
        for index, text in enumerate(getattr(config.dns_config, name)):
            _validate_line(text, f"config.dns_config.{name}[{index}]")
    if ".." in config.linux.cgroup_parent.split("/"):
        raise InvalidConfig("config.linux.cgroup_parent", 'must not contain ".."')
    options = config.linux.security_context.namespace_options
    _validate_namespaces(options, "config.linux.security_context.namespace_options")
    for name in config.linux.sysctls:
        if name != "kernel.domainname" or uses_node_hostname(config):
            _validate_sysctl(name, options)
    for index, mapping in enumerate(config.port_mappings):
        _validate_port_mapping(mapping, f"config.port_mappings[{index}]")


def _validate_line(text: str, field: str) -> None:
    """Refuse text that could add a line to /etc/hostname, /etc/hosts or /etc/resolv.conf."""
    if not text.isprintable():
        raise InvalidConfig(field, f"must not contain line breaks or other control characters, as {text!r} does")


def _validate_known(value: int, enum: EnumTypeWrapper, field: str) -> None:
    """Reject unknown enum values, because protobuf itself accepts any number."""
    if value not in enum.DESCRIPTOR.values_by_number:
        raise InvalidConfig(field, f"must be a {enum.DESCRIPTOR.name} of CRI, not {value}")


def _validate_port_mapping(mapping: cri.PortMapping, field: str) -> None:
    _validate_known(mapping.protocol, cri.Protocol, f"{field}.protocol")
    if mapping.host_port:  # without it nothing is mapped
        for name in ("host_port", "container_port"):
            if not 0 < getattr(mapping, name) <= PORT_MAX:
                raise InvalidConfig(f"{field}.{name}", f"must be from 1 to {PORT_MAX}")


def _validate_namespaces(options: cri.NamespaceOption, field: str) -> None:
    for name in ("network", "pid", "ipc"):
        _validate_known(getattr(options, name), cri.NamespaceMode, f"{field}.{name}")
    if options.HasField("userns_options") and options.userns_options.mode != cri.NODE:
        _validate_user_namespace(options, f"{field}.userns_options")
    if options.pid == cri.TARGET and not options.target_id:
        raise InvalidConfig(f"{field}.target_id", "must name a container for pid mode TARGET")


def _validate_user_namespace(options: cri.NamespaceOption, field: str) -> None:
    userns = options.userns_options
    if userns.mode != cri.POD:
        raise InvalidConfig(f"{field}.mode", "must be POD or NODE")
    for name, rows in (("uids", userns.uids), ("gids", userns.gids)):
        if len(rows) != 1:
            raise InvalidConfig(f"{field}.{name}", f"must be exactly one mapping, not {len(rows)}")
        row = rows[0]
        if row.container_id != 0 or row.length == 0 or row.host_id == 0:
            raise InvalidConfig(
                f"{field}.{name}", "must map container id 0 to a non-zero host id, with a length of at least 1"
            )
        if row.host_id + row.length > 1 << 32:
            raise InvalidConfig(f"{field}.{name}", "extends beyond the last id")
        if PRIVILEGES.is_confined and row.host_id + row.length > (available := getattr(PRIVILEGES, name)):
            raise InvalidConfig(
                f"{field}.{name}", f"extends beyond the {available} ids that this node has without root"
            )
    if cri.NODE in (options.network, options.pid, options.ipc):
        raise InvalidConfig(field, "a pod with a user namespace must not share namespaces with the node")


def has_user_namespace(options: cri.NamespaceOption) -> bool:
    """True if these options ask for a separate user namespace for the pod."""
    return options.HasField("userns_options") and options.userns_options.mode == cri.POD


def validate_user_namespace_of(config: cri.ContainerConfig, pod: cri.PodSandboxConfig) -> None:
    """Check that a container asks for its pod's user namespace, and for the same id mappings in its mounts. Raises
    InvalidConfig."""
    options = pod.linux.security_context.namespace_options
    own = config.linux.security_context.namespace_options
    if own.HasField("userns_options") and own.userns_options != options.userns_options:
        field = "config.linux.security_context.namespace_options.userns_options"
        if has_user_namespace(own) or has_user_namespace(options):
            raise InvalidConfig(field, "must match the pod sandbox")
    for index, mount in enumerate(config.mounts):
        for name, requested, expected in (
            ("uidMappings", mount.uidMappings, options.userns_options.uids),
            ("gidMappings", mount.gidMappings, options.userns_options.gids),
        ):
            if requested and (not has_user_namespace(options) or list(requested) != list(expected)):
                raise InvalidConfig(f"config.mounts[{index}].{name}", "must be the mapping of the pod's user namespace")


def _validate_sysctl(name: str, options: cri.NamespaceOption) -> None:
    field = f'config.linux.sysctls["{name}"]'
    plain = name.replace("/", ".")
    if not _SYSCTL_NAME.match(name) or ".." in plain:
        raise InvalidConfig(field, "is not a valid sysctl name")
    in_ipc = plain.startswith(_NAMESPACED_SYSCTLS) or plain == "kernel.sem"
    if not in_ipc and not plain.startswith("net."):
        raise InvalidConfig(
            field, "would change the node, not the pod: only kernel.{shm*,msg*,sem}, fs.mqueue.*, net.*"
        )
    if (options.ipc if in_ipc else options.network) == cri.NODE:
        raise InvalidConfig(field, "would change the node: the pod shares that namespace with it")


def validate_container(config: cri.ContainerConfig) -> None:
    """Check the config of CreateContainer. Raises InvalidConfig."""
    if not config.metadata.name:
        raise InvalidConfig("config.metadata.name", "must be set")
    if not config.image.image:
        raise InvalidConfig("config.image.image", "must name an image")
    security = config.linux.security_context
    if security.HasField("run_as_group") and not (security.HasField("run_as_user") or security.run_as_username):
        raise InvalidConfig("config.linux.security_context.run_as_group", "needs run_as_user or run_as_username")
    ids = {
        "run_as_user": [security.run_as_user.value],
        "run_as_group": [security.run_as_group.value],
        "supplemental_groups": security.supplemental_groups,
    }
    for name, numbers in ids.items():
        if not all(0 <= number <= ID_MAX for number in numbers):
            raise InvalidConfig(f"config.linux.security_context.{name}", f"must be from 0 to {ID_MAX}")
    _validate_namespaces(security.namespace_options, "config.linux.security_context.namespace_options")
    _validate_selinux(security.selinux_options, "config.linux.security_context.selinux_options")
    _validate_known(config.stop_signal, cri.Signal, "config.stop_signal")
    validate_resources(config.linux.resources, "config.linux.resources")
    for index, mount in enumerate(config.mounts):
        _validate_mount(mount, f"config.mounts[{index}]")
    for index, device in enumerate(config.devices):
        if not set(device.permissions) <= set("rwm"):
            raise InvalidConfig(f"config.devices[{index}].permissions", "must consist of r, w and m")
    for index, pair in enumerate(config.envs):
        if "\0" in pair.key or b"\0" in pair.value:
            raise InvalidConfig(f"config.envs[{index}]", "must not contain a NUL byte")
    if ".." in config.log_path.split("/"):
        raise InvalidConfig("config.log_path", 'must not contain ".."')


def _validate_selinux(options: cri.SELinuxOption, field: str) -> None:
    """Reject a label that SELinux would enforce, because this runtime applies no labels. spc_t is unconfined."""
    if options.ListFields() and options.type != "spc_t" and Path(SELINUX_MODE).exists():
        raise InvalidConfig(field, "SELinux labels are not supported: remove them, or use containerd on this node")


def validate_resources(resources: cri.LinuxContainerResources, field: str) -> None:
    """Validate ``oom_score_adj`` early, as the kernel checks it only at container start. Raises InvalidConfig."""
    if abs(resources.oom_score_adj) > OOM_SCORE_MAX:
        raise InvalidConfig(f"{field}.oom_score_adj", f"must be from -{OOM_SCORE_MAX} to {OOM_SCORE_MAX}")


def _validate_mount(mount: cri.Mount, field: str) -> None:
    if os.path.normpath(f"/{mount.container_path.lstrip('/')}") == "/":
        raise InvalidConfig(f"{field}.container_path", "must be set, and not be the root: the mount would be hidden")
    _validate_known(mount.propagation, cri.MountPropagation, f"{field}.propagation")
    if bool(mount.uidMappings) != bool(mount.gidMappings):
        raise InvalidConfig(f"{field}.uidMappings", "must be set together with gidMappings")
    if mount.image.image:
        _validate_image_mount(mount, field)
        return
    if mount.recursive_read_only:
        if not mount.readonly:
            raise InvalidConfig(f"{field}.recursive_read_only", "needs readonly = true")
        if mount.propagation != cri.PROPAGATION_PRIVATE:
            raise InvalidConfig(f"{field}.recursive_read_only", "needs PROPAGATION_PRIVATE")
    if not os.path.lexists(mount.host_path):
        raise InvalidConfig(f"{field}.host_path", f'"{mount.host_path}" does not exist on this node; create it')


def _validate_image_mount(mount: cri.Mount, field: str) -> None:
    if not mount.readonly:
        raise InvalidConfig(f"{field}.readonly", "must be true: an image volume cannot be written")
    if mount.host_path:
        raise InvalidConfig(f"{field}.host_path", "must be empty for an image volume")
    if mount.propagation != cri.PROPAGATION_PRIVATE:
        raise InvalidConfig(f"{field}.propagation", "must be PROPAGATION_PRIVATE for an image volume")
    parts = mount.image_sub_path.split("/")
    if mount.image_sub_path.startswith("/") or ".." in parts:
        raise InvalidConfig(f"{field}.image_sub_path", 'must be relative, without ".."')
