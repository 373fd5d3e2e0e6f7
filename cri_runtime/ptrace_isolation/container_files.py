"""Builds a container's file tree from the container's spec. The tree has the image, /proc, /sys, /dev and volumes."""

import errno
import os
import re
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

from knarr.containers import shared_memory
from knarr.cri_runtime.ptrace_isolation import interfaces, terminals, tmpfs
from knarr.cri_runtime.ptrace_isolation.union import Mount, Union
from knarr.cri_runtime.ptrace_isolation.workspace import Workspace, discard
from knarr.cri_runtime.shim.rootfs import LINKS, NODES, find_device
from knarr.cri_runtime.syscalls.files import PROC, SHARED
from knarr.linux.constants import MS_NODEV, MS_NOEXEC, MS_NOSUID
from knarr.network.loopback.addresses import NEEDS_NAMESPACES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.failures import Steps
    from knarr.cri_runtime.shim.spec import Mount as Row
    from knarr.cri_runtime.shim.spec import Spec

_FIRST_MINOR = 0xFF000
"""The minor number of the container's first emulated device. The kernel gives much lower ones to its own mounts."""
_FLAG_NAMES = {MS_NOSUID: b",nosuid", MS_NODEV: b",nodev", MS_NOEXEC: b",noexec"}


def _real(path: str) -> bytes:
    return os.fsencode(os.path.realpath(path))


def build(spec: Spec, terminal: str, step: Steps) -> Union:
    """Create the container's mount points and its /dev, and return its merged file tree.

    ``terminal`` is the host path of the container's terminal, or "" if the container has no terminal. A process
    must call ``hold_sources`` before it uses the result.
    """
    workspace = _workspace_in(spec["work"], spec.get("durable", False))
    root = Mount(b"", _real(spec["upper"]), tuple(map(_real, spec["lower"])), workspace=workspace)
    union = Union(root)
    rows = sorted(spec["mounts"], key=lambda row: row["target"].rstrip("/").count("/"))
    kinds = spec["emulation"]["mounts"]
    mounts = [*_system_mounts(spec, terminal), *(_mount_of(row, kinds[row["target"]]) for row in rows)]
    with ExitStack() as held:
        for mount in mounts:
            step(f"bind {os.fsdecode(mount.upper or mount.lowers[0])} on {os.fsdecode(mount.target)}")
            if mount.is_pinned:
                held.callback(os.close, mount.hold())
            union.mount(mount)
        _complete(union, spec, step)
    root.is_readonly = spec["readonly_rootfs"]
    for number, mount in enumerate(mount for mount in union.mounts.values() if _has_own_device(mount)):
        mount.device = os.makedev(0, _FIRST_MINOR + number)
    return union


def _complete(union: Union, spec: Spec, step: Steps) -> None:
    """Create /etc/mtab and the working directory, and protect the paths that the spec lists."""
    if spec.get("mtab"):
        with suppress(OSError):  # the container can start without /etc/mtab
            etc = union.resolve(b"/etc", creates=stat.S_IFDIR)
            if union.child(etc, b"mtab") is None:
                with union.creating(etc, b"mtab") as link:
                    os.symlink(b"/proc/mounts", link)
    step("make the working directory", spec["process"]["cwd"])
    if not spec["process"].get("stays_out"):
        union.resolve(os.fsencode(spec["process"]["cwd"]), creates=stat.S_IFDIR)
    step("protect paths")
    _seal(union, spec)


def _has_own_device(mount: Mount) -> bool:
    """Return whether Docker would mount a new file system here, instead of binding a file of the host."""
    return bool(mount.lowers or mount.tmpfs or (mount.target == b"/dev" and mount.has_records))


def _workspace_in(work: str, is_durable: bool) -> Workspace:
    """Create an empty workspace below the directory ``work``."""
    os.makedirs(directory := _real(f"{work}/new"), 0o700, exist_ok=True)
    for name in os.listdir(directory):  # a killed tracer has left these files
        discard(directory + b"/" + name)
    return Workspace(directory, is_durable)


def _seal(union: Union, spec: Spec) -> None:
    """Apply the container's masked and read-only paths, skipping paths that do not exist."""
    os.makedirs(empty := _real(f"{spec['work']}/empty"), 0o555, exist_ok=True)
    for path in spec["masked"]:
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            node = union.resolve(os.fsencode(path))
            is_directory = stat.S_ISDIR(node.st.st_mode)
            union.attach(Mount(node.path, empty if is_directory else b"/dev/null", (), SHARED, is_directory))
    for path in spec["readonly"]:
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            node = union.resolve(os.fsencode(path))
            if node.mount.kind != PROC:  # the tracer refuses all writes to the host's settings
                upper = node.upper if node.in_upper else b""
                union.mounts[node.path] = Mount(node.path, upper, node.lowers, node.mount.kind, True)


def _system_mounts(spec: Spec, terminal: str) -> list[Mount]:
    dev = _real(f"{spec['work']}/dev")
    with suppress(FileExistsError):
        os.mkdir(dev, 0o755)
        for name, target in LINKS:
            # Do not make /dev/ptmx a link to pts/ptmx as usual, because the host's /dev/pts/ptmx may be unusable.
            if name != "ptmx":
                os.symlink(target, dev + b"/" + name.encode())
    devices = {name: f"/dev/{name}" for name in (*(node[0] for node in NODES), "ptmx", "pts")} | {"console": terminal}
    for name, kind, major, minor, *_ in spec["devices"]:
        devices[name] = find_device(spec, name, kind, os.makedev(major, minor))
    return [
        Mount(b"/proc", b"/proc", kind=PROC),
        *([Mount(b"/sys", b"/sys", kind=SHARED, is_readonly=True)] if os.path.isdir("/sys") else []),
        Mount(b"/dev", dev),
        *(
            Mount(os.fsencode(f"/dev/{name}"), _real(path), kind=SHARED)
            for name, path in devices.items()
            if os.path.exists(path)
        ),
        _bind(b"/dev/shm", spec["shm"], spec["emulation"]["mounts"]["/dev/shm"], False),
    ]


def _bind(target: bytes, source: str, kind: str, is_readonly: bool, is_pinned: bool = False) -> Mount:
    shared_memory.require_own(Path(source))
    mount = Mount(target, os.fsencode(source) if is_pinned else _real(source), kind=kind, is_readonly=is_readonly)
    mount.source = mount.upper
    mount.is_pinned = is_pinned
    mount.tmpfs = tmpfs.read_around(mount.source) if is_pinned else tmpfs.read(mount.source)
    if mount.source == _real("/dev/shm"):  # the container shares the host's, which contains those of other containers
        mount.shows = lambda name: not name.startswith(shared_memory.PREFIX.encode())
    return mount


def hide_foreign_terminals(union: Union, own: terminals.Terminals) -> None:
    """Show only the terminals ``own`` in /dev/pts, unless the user has mounted the host's /dev on purpose."""
    if (mount := union.mounts.get(terminals.DIRECTORY)) and mount.upper == terminals.DIRECTORY:
        mount.shows = own.shows


def show_own_interfaces(union: Union, netns: str, work: str) -> None:
    """Replace the host's interfaces in /sys/class/net with those of the pod whose directory is ``netns``."""
    if (node := union.at(b"/sys/class/net")) and node.mount.upper == b"/sys":
        directory = interfaces.SysDirectory(netns, f"{work}/net")
        union.attach(mount := Mount(node.path, _real(f"{work}/net"), kind=SHARED, is_readonly=True))
        mount.refresh = directory.refresh


def _mount_of(row: Row, kind: str) -> Mount:
    target = os.fsencode(row["target"])
    if not row.get("recursive", True):
        raise OSError(errno.ENOTSUP, NEEDS_NAMESPACES.format("a bind mount without its submounts"))
    if "lower" not in row:
        return _bind(target, row["source"], kind, bool(row["readonly"]), row.get("is_pinned", False))
    upper = b"" if row["readonly"] else _real(row["source"])
    workspace = _workspace_in(os.path.dirname(row["source"]), False) if upper else None
    layers = Union(Mount(b"", upper, tuple(map(_real, row["lower"])), workspace=workspace))
    top = layers.resolve(os.fsencode(row["sub_path"]))
    return Mount(target, upper and layers.writable(top).upper, top.lowers, workspace=workspace)


def mount_table(union: Union, has_ids: bool) -> bytes:
    """Return the container's version of /proc/PID/mountinfo if ``has_ids`` is true, or else of /proc/PID/mounts."""
    lines = []
    for number, (path, mount) in enumerate(union.mounts.items(), start=1):
        if mount.lowers and mount.kind == SHARED:  # a cgroup hierarchy with added files, whose real line follows
            continue
        target = (path or b"/").replace(b"\\", b"\\134").replace(b" ", b"\\040")
        kind = b"proc" if mount.kind == PROC else b"overlay" if mount.lowers else b"tmpfs" if mount.device else b"none"
        access = b"ro" if mount.is_readonly else b"rw"
        flags = b"".join(name for flag, name in _FLAG_NAMES.items() if mount.flags & flag)
        size = b",size=%dk" % (mount.tmpfs.size_bytes >> 10) if mount.tmpfs and mount.tmpfs.size_bytes else b""
        if has_ids:
            device = mount.device or union.top(mount).st.st_dev
            start = b"%d 1 %d:%d / %s" % (number, os.major(device), os.minor(device), target)
            lines.append(b"%s %s - %s %s %s\n" % (start, access + flags, kind, kind, access + size))
        else:
            lines.append(b"%s %s %s %s 0 0\n" % (kind, target, kind, access + flags + size))
    with open("/proc/self/mountinfo" if has_ids else "/proc/self/mounts", "rb") as own:
        cgroups = b"".join(line for line in own if b" /sys/fs/cgroup" in line)
    return b"".join(lines) + re.sub(rb" /\S* (?=/sys/)", b" / ", cgroups)


def cgroup_table() -> bytes:
    """Return the container's version of /proc/PID/cgroup, which programs read to locate their cgroup limit files."""
    return re.sub(rb":/.*", b":/", Path("/proc/self/cgroup").read_bytes())
