"""Translate a CRI container config to the spec from which the shim starts the container.

``shim/spec.py`` documents each field of the spec.
"""

import errno
import os
import re
import stat
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from knarr.containers.emulated_mounts import pinned_path
from knarr.cri_runtime.cgroups import DeviceRule, Limits
from knarr.cri_runtime.cgroups.base import CgroupError, Join
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.linux import bpf, seccomp_profiles
from knarr.cri_runtime.pod import capabilities, extensions
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.system_paths import MASKED, READONLY
from knarr.cri_runtime.pod.users import User, UserRequest, exists_in_layers
from knarr.cri_runtime.pod.validate import has_user_namespace
from knarr.cri_runtime.shim.spec import Cgroup, Device, Mount, PidMode, Process, Propagation, Spec, UserNamespace
from knarr.formats.text import decode_text, reason
from knarr.linux import procfs
from knarr.linux.constants import O_PATH
from knarr.protos.cri import runtime_pb2 as cri

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

DEVICE_RULES = (
    DeviceRule("c", None, None, "m"),
    DeviceRule("b", None, None, "m"),
    *(DeviceRule("c", 1, minor, "rwm") for minor in (3, 5, 7, 8, 9)),
    DeviceRule("c", 5, 0, "rwm"),
    DeviceRule("c", 5, 2, "rwm"),
    DeviceRule("c", 136, None, "rwm"),
)
"""The default device cgroup rules from the OCI runtime spec. Other device nodes may be created but not used."""

PROPAGATION: dict[int, Propagation] = {
    cri.PROPAGATION_PRIVATE: "private",
    cri.PROPAGATION_HOST_TO_CONTAINER: "slave",
    cri.PROPAGATION_BIDIRECTIONAL: "shared",
}

_CGROUP_FILE = re.compile(r"(cpu|cpuset|io|memory|hugetlb|pids|rdma|misc)(\.[A-Za-z0-9_]+)+")
"""Matches the names of cgroup v2 controller files, but not paths or core files such as cgroup.procs."""

SECURITY = "config.linux.security_context"


@dataclass(frozen=True)
class HostPaths:
    """The host paths that a spec refers to."""

    container: Path
    """The directory that holds the container's spec, status and writable layer."""
    shared: Path
    """The symlink-free path of the directory with the pod's hostname, hosts, resolv.conf and shm."""
    lower: Sequence[Path]
    cgroup_mounts: Sequence[tuple[str, str, str]]
    log: str
    volumes: Mapping[str, Sequence[Path]] = field(default_factory=dict)
    """Layers, topmost first, of each image that is mounted as a volume."""


def build(
    name: str,
    config: cri.ContainerConfig,
    sandbox: cri.PodSandboxConfig,
    image: ImageConfig,
    user: User,
    paths: HostPaths,
    machine: str,
    available: int,
) -> Spec:
    """Build the spec from which the shim starts a container. Raises InvalidConfig.

    ``available`` is a bit mask of the capabilities that the host can grant. The caller must fill in the ``cgroup``
    field once the cgroup exists.
    """
    security = config.linux.security_context
    options = sandbox.linux.security_context.namespace_options
    resources = config.linux.resources
    # A request without paths means no masking (procMount: Unmasked). That is safe only in a user namespace.
    bare = has_user_namespace(options)
    process = _process(config, sandbox, image, user, machine, available)
    return {
        "container": name,
        "pid": _pid_mode(security.namespace_options, options),
        "target": security.namespace_options.target_id,
        "oom_score_adj": resources.oom_score_adj if config.linux.HasField("resources") else None,
        "privileged": security.privileged,
        "cgroupns": extensions.cgroup_namespace(config, sandbox),
        "lower": [str(path) for path in paths.lower],
        "upper": f"{paths.container}/upper",
        "work": f"{paths.container}/work",
        "mounts": _mounts(config, paths, security.readonly_rootfs, extensions.submounts(config, sandbox)),
        "volumes": [os.path.normpath("/" + path.lstrip("/")) for path in image.volumes],
        "devices": _device_nodes(config, sandbox),
        "device_paths": {
            os.path.normpath(device.container_path or device.host_path).removeprefix("/dev/"): device.host_path
            for device in config.devices
        },
        "userns": user_namespace(options),
        "shm": os.path.realpath("/dev/shm") if options.ipc == cri.NODE else f"{paths.shared}/shm",
        "cgroup_mounts": list(paths.cgroup_mounts),
        "writable_cgroups": extensions.has_writable_cgroups(config, sandbox),
        "masked": [] if security.privileged else list(security.masked_paths or (() if bare else MASKED)),
        "readonly": [] if security.privileged else list(security.readonly_paths or (() if bare else READONLY)),
        "readonly_rootfs": security.readonly_rootfs,
        "mtab": extensions.trusted_annotation(sandbox, config.annotations, extensions.MTAB) == "true",
        "tty": config.tty,
        "stdin": config.stdin,
        "stdin_once": config.stdin_once,
        "init": extensions.wants_init(config.annotations, machine),
        "log_path": paths.log,
        "log_limits": extensions.log_limits(config.annotations),
        "log_exact": config.annotations.get(extensions.EXACT_LOG) == "true",
        "cgroup": {"tasks": [], "directory": "", "oom_file": ""},
        "process": process,
    }


def cgroup_spec(cgroup: Join) -> Cgroup:
    """Describe a container's cgroup in the format of the shim's spec."""
    document: Cgroup = {"tasks": list(cgroup.tasks), "directory": cgroup.directory, "oom_file": cgroup.oom_file}
    if cgroup.limit_directory:
        document["limit_files"] = [
            {
                "source": cgroup.limit_directory,
                "names": list(hierarchy.names),
                "target": os.path.normpath(f"/sys/fs/cgroup/{hierarchy.controllers}"),
                "filesystem": hierarchy.filesystem,
                "options": hierarchy.controllers,
            }
            for hierarchy in cgroup.hierarchies
        ]
    return document


def user_namespace(options: cri.NamespaceOption) -> UserNamespace | None:
    """Return the host UID and GID ranges of the pod's user namespace, or None if it has no user namespace."""
    if not has_user_namespace(options):
        return None
    uids = options.userns_options.uids[0]
    gids = options.userns_options.gids[0]
    return {"uid": uids.host_id, "uids": uids.length, "gid": gids.host_id, "gids": gids.length}


def command_of(config: cri.ContainerConfig, image: ImageConfig) -> list[str]:
    """Combine the config's command and args with the image's ENTRYPOINT and CMD. Raises InvalidConfig."""
    if config.command:
        return [*config.command, *config.args]
    args = config.args or image.cmd or ()
    command = [*(image.entrypoint or ()), *args]
    if not command:
        raise InvalidConfig("config.command", "no command specified by the container or its image")
    return command


def requested_user(config: cri.ContainerConfig, image: ImageConfig) -> UserRequest:
    """The user and groups that the config or the image asks for."""
    security = config.linux.security_context
    user, _, group = image.user.partition(":")
    if security.HasField("run_as_user"):
        user, group = str(security.run_as_user.value), ""
    elif security.run_as_username:
        user, _, group = security.run_as_username.partition(":")  # USER:GROUP, for group names: CRI has only numbers
    if security.HasField("run_as_group"):
        group = str(security.run_as_group.value)
    merge = security.supplemental_groups_policy == cri.Merge
    return UserRequest(user, group, tuple(security.supplemental_groups), merge)


def environment(
    config: cri.ContainerConfig, image: ImageConfig, user: User, hostname: str, unset: Sequence[str] = ()
) -> list[str]:
    """Return the container's environment as ``NAME=value`` strings.

    The config overrides the image, which overrides the defaults. Image variables listed in ``unset`` are omitted.
    """
    values = {"PATH": PATH, "HOSTNAME": hostname, "HOME": user.home}
    if config.tty:
        values["TERM"] = "xterm"
    values.update({name: value for name, value in image.environment.items() if name not in unset})
    values.update({pair.key: os.fsdecode(pair.value) for pair in config.envs})
    return [f"{name}={value}" for name, value in values.items()]


def _process(
    config: cri.ContainerConfig,
    sandbox: cri.PodSandboxConfig,
    image: ImageConfig,
    user: User,
    machine: str,
    available: int,
) -> Process:
    security = config.linux.security_context
    requested = security.capabilities
    field = f"{SECURITY}.capabilities"
    names = capabilities.effective(requested.add_capabilities, requested.drop_capabilities, field)
    names = capabilities.ALL if security.privileged else names
    ambient = capabilities.parse(requested.add_ambient_capabilities, f"{field}.add_ambient_capabilities")
    held = capabilities.mask(names | ambient) & available
    raised = capabilities.mask(ambient) & available
    profile = _seccomp_profile(security, sandbox)
    unset = config.annotations.get(extensions.UNSET_ENV, "").split("=")
    return {
        "args": command_of(config, image),
        "env": environment(config, image, user, sandbox.hostname, unset),
        "cwd": config.working_dir or image.working_dir or "/",
        "uid": user.uid,
        "gid": user.gid,
        "groups": list(user.groups),
        "bounding": held,
        "effective": held,
        "permitted": held,
        "inheritable": raised,
        "ambient": raised,
        "no_new_privs": security.no_new_privs,
        "seccomp": seccomp_program(profile, names | ambient, machine).hex(),
        "rlimits": extensions.rlimits(config.annotations),
    }


def seccomp_program(profile: tuple[int, str], names: frozenset[str], machine: str) -> bytes:
    """Compile a seccomp profile to BPF, or return empty bytes if it is unconfined. Raises InvalidConfig."""
    kind, reference = profile
    if kind == cri.SecurityProfile.RuntimeDefault:
        return seccomp_profiles.default_program(names, machine)
    if kind == cri.SecurityProfile.Unconfined:
        return b""
    try:
        text = decode_text(Path(reference).read_bytes())
        return bpf.assemble(seccomp_profiles.parse_profile(text, names, machine, os.uname().release), machine)
    except (OSError, ValueError) as err:
        raise InvalidConfig(f"{SECURITY}.seccomp.localhost_ref", f'cannot use "{reference}": {reason(err)}') from err


def _seccomp_profile(security: cri.LinuxContainerSecurityContext, sandbox: cri.PodSandboxConfig) -> tuple[int, str]:
    """Return the type and file path of a container's seccomp profile. The default is unconfined.

    Privileged containers are unconfined, except for Docker containers with a custom profile.
    """
    is_provided = extensions.is_restartable(sandbox) and security.seccomp.profile_type == cri.SecurityProfile.Localhost
    if security.privileged and not is_provided:
        return cri.SecurityProfile.Unconfined, ""
    if security.HasField("seccomp"):
        return security.seccomp.profile_type, security.seccomp.localhost_ref
    return _old_seccomp(security.seccomp_profile_path)


def _old_seccomp(path: str) -> tuple[int, str]:
    """Parse the deprecated ``seccomp_profile_path`` field into a profile type and a file path."""
    if path in ("runtime/default", "docker/default"):
        return cri.SecurityProfile.RuntimeDefault, ""
    if path in ("", "unconfined"):
        return cri.SecurityProfile.Unconfined, ""
    return cri.SecurityProfile.Localhost, path.removeprefix("localhost/")


PID_MODES: dict[int, PidMode] = {cri.POD: "pod", cri.CONTAINER: "container", cri.NODE: "host", cri.TARGET: "target"}


def _pid_mode(options: cri.NamespaceOption, pod: cri.NamespaceOption) -> PidMode:
    return PID_MODES[options.pid if options.pid != cri.POD else pod.pid]  # POD selects the sandbox's mode


def _mounts(
    config: cri.ContainerConfig, paths: HostPaths, readonly_root: bool, submounts: Mapping[str, str]
) -> list[Mount]:
    requested = [
        _image_mount(mount, index, paths)
        if mount.image.image
        else _mount(mount, index, submounts.get(mount.container_path, ""))
        for index, mount in enumerate(config.mounts)
    ]
    taken = {mount["target"].rstrip("/") for mount in requested}
    rows = [_row(f"{paths.shared}/{f}", f"/etc/{f}", readonly_root) for f in ("hostname", "hosts", "resolv.conf")]
    return [mount for mount in rows if mount["target"] not in taken] + requested


def _row(source: str, target: str, readonly: bool) -> Mount:
    return {
        "source": source,
        "target": target,
        "readonly": "ro" if readonly else "",
        "propagation": "private",
    }


def _image_mount(mount: cri.Mount, index: int, paths: HostPaths) -> Mount:
    """Describe an image volume's mount, including the image's layers and the subpath. Raises InvalidConfig."""
    layers = paths.volumes[mount.image.image_ref]
    if mount.image_sub_path and not exists_in_layers(layers, mount.image_sub_path):
        text = f'"{mount.image.image}" has no "{mount.image_sub_path}"'
        raise InvalidConfig(f"config.mounts[{index}].image_sub_path", text)
    place = str((paths.container / "volume").resolve())
    row = _row(place, os.path.normpath("/" + mount.container_path.lstrip("/")), True)
    return {**row, "lower": [str(layer) for layer in layers], "sub_path": mount.image_sub_path or "."}


def _mount(mount: cri.Mount, index: int, submounts: str) -> Mount:
    try:
        pinned = pinned_path(Path(mount.host_path))
        source = pinned or Path(mount.host_path).resolve(strict=True)
    except (OSError, RuntimeError) as err:
        text = f'"{mount.host_path}" does not exist on this node; create it'
        raise InvalidConfig(f"config.mounts[{index}].host_path", text) from err
    if mount.propagation == cri.PROPAGATION_BIDIRECTIONAL and (point := private_mount(source)):
        text = (
            f'mounts of the container cannot propagate to this node, since {source} is on "{point}", which is not a '
            f"shared mount: run 'mount --make-shared {point}' on the node, as systemd does at boot"
        )
        raise InvalidConfig(f"config.mounts[{index}].propagation", text)
    target = os.path.normpath("/" + mount.container_path.lstrip("/"))
    readonly: Literal["", "ro"] = "ro" if mount.readonly else ""
    return {
        "source": str(source),
        "target": target,
        "readonly": "rro" if mount.recursive_read_only or submounts == "readonly" else readonly,
        "recursive": submounts != "disabled",
        "propagation": PROPAGATION[mount.propagation],
        "idmap": bool(mount.uidMappings),
        "is_pinned": pinned is not None,
    }


def private_mount(path: Path) -> str:
    """Return the mount point that contains ``path``, or an empty string if that mount has shared propagation."""
    opened = os.open(path, O_PATH | os.O_CLOEXEC)
    try:
        mount_id = procfs.mount_id(opened)
    finally:
        os.close(opened)
    return next((mount.target for mount in procfs.mounts() if mount.id == mount_id and not mount.is_shared), "")


def _device_nodes(config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig) -> list[Device]:
    """List the device nodes to create in a container. A privileged container gets all of the host's devices."""
    is_privileged = config.linux.security_context.privileged
    nodes: list[Device] = []
    for index, device in enumerate(config.devices):
        host = Path(device.host_path)
        inside = os.path.normpath(device.container_path or device.host_path)
        # CRI ignores the devices that a privileged container requests. Docker adds them if their path differs.
        if is_privileged and (inside == str(host) or not extensions.is_restartable(sandbox)):
            continue
        if not inside.startswith("/dev/"):
            raise InvalidConfig(f"config.devices[{index}].container_path", "must be under /dev")
        try:
            paths = _devices_below(host) if host.is_dir() else [host]
            nodes += [_node(path, os.path.normpath(inside[5:] / path.relative_to(host))) for path in paths]
        except (OSError, ValueError) as err:
            raise InvalidConfig(
                f"config.devices[{index}].host_path", f'"{host}" is not a device: {reason(err)}'
            ) from err
    if is_privileged:
        nodes += [_node(path, str(path.relative_to("/dev"))) for path in _devices_below(Path("/dev"))]
    return nodes


_NOT_DEVICES = ("pts", "shm", "mqueue", "fd", "console", "null", "zero", "full", "random", "urandom", "tty", "ptmx")


def _devices_below(directory: Path) -> list[Path]:
    paths: list[Path] = []
    for path in sorted(directory.iterdir()):
        if directory == Path("/dev") and path.name in _NOT_DEVICES:
            continue
        mode = path.lstat().st_mode
        if stat.S_ISDIR(mode):
            paths += _devices_below(path)
        elif stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
            paths.append(path)
    return paths


def _node(path: Path, name: str) -> Device:
    info = path.stat()
    if not (stat.S_ISCHR(info.st_mode) or stat.S_ISBLK(info.st_mode)):
        raise ValueError("neither a character nor a block device")
    kind = "b" if stat.S_ISBLK(info.st_mode) else "c"
    major, minor = os.major(info.st_rdev), os.minor(info.st_rdev)
    return name, kind, major, minor, stat.S_IMODE(info.st_mode), info.st_uid, info.st_gid


def limits_of(resources: cri.LinuxContainerResources) -> Limits:
    """Convert CRI resources to cgroup limits, where zero means unset. Raises InvalidConfig.

    The memory-plus-swap limit defaults to the memory limit, so that a container cannot exceed it by swapping.
    """
    for name in resources.unified:
        if not _CGROUP_FILE.fullmatch(name):
            raise InvalidConfig(f'linux.resources.unified["{name}"]', "is not a cgroup v2 controller file")
    return Limits(
        cpu_shares=resources.cpu_shares,
        cpu_period_us=resources.cpu_period,
        cpu_quota_us=resources.cpu_quota,
        memory_bytes=resources.memory_limit_in_bytes,
        swap_bytes=resources.memory_swap_limit_in_bytes or resources.memory_limit_in_bytes,
        cpuset_cpus=resources.cpuset_cpus,
        cpuset_mems=resources.cpuset_mems,
        hugepage_bytes={limit.page_size: limit.limit for limit in resources.hugepage_limits},
        unified=dict(resources.unified),
    )


_LIMIT_FIELDS = {
    "cpuset.cpus": "cpuset_cpus",
    "cpuset.mems": "cpuset_mems",
    "cpu.cfs_period_us": "cpu_period",
    "cpu.cfs_quota_us": "cpu_quota",
    "cpu.max": "cpu_quota",
    "memory.limit_in_bytes": "memory_limit_in_bytes",
    "memory.max": "memory_limit_in_bytes",
    "memory.memsw.limit_in_bytes": "memory_swap_limit_in_bytes",
    "memory.swap.max": "memory_swap_limit_in_bytes",
}


def limit_error(err: CgroupError) -> CgroupError | InvalidConfig:
    """Convert a limit that the kernel rejected to InvalidConfig, and return any other error unchanged."""
    file = Path(err.filename or "").name
    if file.startswith("hugetlb.") and err.errno == errno.ENOENT:
        text = f"this node has no huge pages of {file.split('.')[1]}: /sys/kernel/mm/hugepages lists its sizes"
        return InvalidConfig("config.linux.resources.hugepage_limits", text)
    field = _LIMIT_FIELDS.get(file)
    if field is None or err.errno not in (errno.EINVAL, errno.ERANGE, errno.EACCES):
        return err
    return InvalidConfig(f"config.linux.resources.{field}", f"rejected by the kernel: {err.strerror}")


def device_rules(
    config: cri.ContainerConfig, sandbox: cri.PodSandboxConfig, nodes: Sequence[Device]
) -> tuple[DeviceRule, ...] | None:
    """Return a container's device cgroup rules, or None for a privileged container, which may use any device."""
    if config.linux.security_context.privileged:
        return None
    access = {
        os.path.normpath(device.container_path or device.host_path): device.permissions or "rwm"
        for device in config.devices
    }
    extra = [DeviceRule(kind, major, minor, _access(access, name)) for name, kind, major, minor, *_ in nodes]
    return (*DEVICE_RULES, *extra, *extensions.device_rules(config, sandbox))


def _access(access: Mapping[str, str], name: str) -> str:
    path = os.path.normpath(f"/dev/{name}")
    permissions = next(value for place, value in access.items() if path == place or path.startswith(f"{place}/"))
    return "".join(letter for letter in "rwm" if letter in permissions)


def merged_resources(
    old: cri.LinuxContainerResources, change: cri.LinuxContainerResources
) -> cri.LinuxContainerResources:
    """Return a copy of ``old`` updated with the nonzero fields of ``change``. Lists and maps are replaced entirely."""
    result = cri.LinuxContainerResources()
    result.CopyFrom(old)
    for changed, value in change.ListFields():
        if changed.name in ("hugepage_limits", "unified"):
            result.ClearField(changed.name)
            result.MergeFrom(cri.LinuxContainerResources(**{changed.name: value}))
        else:
            setattr(result, changed.name, value)
    return result
