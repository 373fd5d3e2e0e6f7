"""The mounts that a container gets from elsewhere: volumes, files, images, its terminal. The supervisor opens their
sources, and the first process adds them to the root that it has set up (``rootfs.py``).

Sources on the host are opened (open_tree) in the host's mount namespace, so that they keep their propagation. Targets
are resolved beneath the new root by descriptor, so that no link in an image can lead outside.
Source: CRI's Mount.
"""

import errno
import os
import stat

from knarr.cri_runtime.linux.namespace import setns
from knarr.cri_runtime.shim.failures import Steps
from knarr.cri_runtime.shim.propagation import contained, has_shared_mounts
from knarr.linux.constants import (
    CLONE_NEWNS,
    MNT_DETACH,
    MOUNT_ATTR_IDMAP,
    MOUNT_ATTR_NODEV,
    MOUNT_ATTR_NOEXEC,
    MOUNT_ATTR_NOSUID,
    MOUNT_ATTR_RDONLY,
    MS_BIND,
    MS_PRIVATE,
    MS_REC,
    MS_SHARED,
    MS_SLAVE,
    O_PATH,
    PROC_SUPER_MAGIC,
)
from knarr.linux.mount import (
    create_detached,
    make_all_readonly,
    make_readonly,
    mount,
    mount_setattr,
    move_mount,
    open_tree,
    type_of,
    umount2,
)
from knarr.linux.overlay import mount_layers
from knarr.linux.paths import Held, ensure, open_plain, openat2
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from knarr.cri_runtime.shim.spec import Mount, Spec, UserNamespace

PROPAGATION = {"private": MS_PRIVATE, "slave": MS_SLAVE, "shared": MS_SHARED}
LXCFS = tuple(f"/proc/{name}" for name in ("cpuinfo", "diskstats", "loadavg", "meminfo", "stat", "swaps", "uptime"))
"""The files in /proc that LXCFS may replace so that a container sees its own resource limits."""


def taken_by(mounts: list[Mount]) -> Callable[[str], bool]:
    """Return a function that tests whether a path is at or under the target of any of the mounts."""
    targets = [mount["target"].rstrip("/") for mount in mounts]
    return lambda path: any(path == target or path.startswith(target + "/") for target in targets)


def devpts_options(spec: Spec) -> dict[str, str]:
    """Return the mount options for a container's devpts."""
    _, tty = PRIVILEGES.owner(0, 5 + (spec["userns"]["gid"] if spec["userns"] else 0))
    return {"ptmxmode": "0666", "mode": "0620", "gid": str(tty)}


def refuse_proc(root: int, target: int, source: str) -> None:
    """Raise PermissionError if a volume would be mounted in ``/proc``, where it could intercept kernel settings.

    Mounts from the node's /proc, and mounts over the files that LXCFS replaces, are allowed.
    """
    top, place = (os.readlink(f"/proc/self/fd/{fd}") for fd in (root, target))
    inside = place[len(top) :] if top != "/" else place
    if inside != "/proc" and not inside.startswith("/proc/"):
        return
    if source != "/proc" and not source.startswith("/proc/") and inside not in LXCFS:
        raise PermissionError(errno.EPERM, "nothing but the kernel's own may be mounted there", inside)


def refuse_other_type(target: int, is_file: bool) -> None:
    """Raise a descriptive OSError if a file is mounted on a directory or vice versa. The kernel only gives EINVAL."""
    is_on_directory = stat.S_ISDIR(os.stat(target).st_mode)
    if is_file and is_on_directory:
        raise OSError(errno.ENOTDIR, "a file cannot be mounted on a directory: choose the path of a file as the target")
    if not is_file and not is_on_directory:
        remedy = "if the source should be a file, check its path, since a missing source may be created as a directory"
        raise OSError(errno.ENOTDIR, f"a directory cannot be mounted on a file: {remedy}")


class Tree:
    """A mount that is first created, or copied, and then attached to its target."""

    target = ""
    tree = -1
    may_propagate = False
    """Whether the target may be below a volume that is shared with the host."""

    def describe(self) -> str:
        """Describe this mount operation for error messages."""
        raise NotImplementedError

    def prepare(self, user_namespace: int) -> None:
        """Open the mount source while still in the node's mount namespace. Raises OSError.

        ``user_namespace`` is a descriptor of the pod's user namespace, or -1.
        """

    def execute(self, root: int) -> None:
        """Perform the mount under the container's ``root``. Raises OSError."""
        self.attach(root)

    def attach(self, root: int, is_file: bool = False) -> None:
        """Attach the mount to its target beneath ``root``, which is created if missing. Raises OSError."""
        with Held(ensure(root, self.target, is_file=is_file)) as target:
            self.check(root, target)
            refuse_other_type(target, is_file)
            with contained(target, self.may_propagate):
                move_mount(self.tree, target, self.target)

    def check(self, root: int, target: int) -> None:
        """Raise OSError if mounting on the target is not allowed."""

    def close(self) -> None:
        """Close the descriptor. A mount that was not attached is destroyed with it. Idempotent."""
        if self.tree >= 0:
            os.close(self.tree)
            self.tree = -1


class DevptsMount(Tree):
    """The ``/dev/pts`` mount of a container with a terminal, created early to allocate that terminal."""

    target = "/dev/pts"

    def __init__(self, options: dict[str, str]) -> None:
        self.options = options

    def describe(self) -> str:
        return f"mount devpts on {self.target}"

    def prepare(self, user_namespace: int) -> None:
        self.tree = create_detached("devpts", self.options, MOUNT_ATTR_NOSUID | MOUNT_ATTR_NOEXEC)


class ProcMount(Tree):
    """The ``/proc`` mount of a container that joins an existing PID namespace.

    Only a process inside that PID namespace can create the mount, so it is copied from ``path`` in another mount
    namespace. ``namespace`` is a descriptor of that mount namespace, or the pidfd of a process in it.
    """

    target = "/proc"

    def __init__(self, path: str, namespace: int) -> None:
        self._path = path
        self._namespace = namespace

    def prepare(self, user_namespace: int) -> None:
        with Held(os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)) as current:
            setns(self._namespace, CLONE_NEWNS)
            try:
                self.tree = open_tree(self._path, recursive=False)
            finally:
                setns(current, CLONE_NEWNS)
        # "self" exists only in a /proc that shows this process, so that of another namespace lacks it.
        if type_of(self.tree) != PROC_SUPER_MAGIC or os.access("self", os.F_OK, dir_fd=self.tree):
            raise PermissionError(errno.EPERM, "the target has not its own processes there", self._path)

    def describe(self) -> str:
        return "mount the others' processes on /proc"

    def execute(self, root: int) -> None:
        self.attach(root)
        # Make it private, whatever the original is: neither side may get the other's mounts, and masks are mounts too.
        mount("", f"/proc/self/fd/{self.tree}", "", MS_PRIVATE)


class Console(Tree):
    """The mount of the main process's terminal on ``/dev/console``.

    The target is never opened for I/O, and symlinks are not followed. This is because ``/dev`` may be a volume, in
    which other processes can rename files and ``console`` may be a real device.
    """

    def __init__(self, terminal: int) -> None:
        self.terminal = terminal

    def prepare(self, user_namespace: int) -> None:
        """Copy the terminal's mount, which only a process in the same mount namespace can do. Raises OSError."""
        self.tree = open_tree(self.terminal, recursive=False)

    def describe(self) -> str:
        return "mount the terminal on /dev/console"

    def execute(self, root: int) -> None:
        if self.tree < 0:  # the terminal comes from the container's own devpts, and is standard input by now
            self.tree = open_tree(0, recursive=False)
        with Held(openat2(root, "/dev", O_PATH | os.O_DIRECTORY)) as dev:
            try:
                os.mknod("console", 0o600, dir_fd=dev)
            except FileExistsError:
                pass
            target = os.open("console", O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=dev)
            with Held(target), contained(target, self.may_propagate):
                move_mount(self.tree, target, "/dev/console")


class Bind(Tree):
    """A file or directory of the host, mounted on a path of the container."""

    def __init__(
        self,
        source: str,
        target: str,
        readonly: str = "",
        propagation: str = "private",
        idmap: bool = False,
        recursive: bool = True,
    ) -> None:
        self.idmap = idmap
        self.recursive = recursive
        self.source = source
        self.target = target
        self.readonly = readonly
        self.propagation = propagation

    def describe(self) -> str:
        mode = {"": "rw", "ro": "ro", "rro": "recursively ro"}[self.readonly]
        return f"bind {self.source} on {self.target}, {mode}, {self.propagation}"

    def prepare(self, user_namespace: int) -> None:
        """Open the mount source in the host's peer group, and apply an ID mapping if the mount requests it.

        Raises OSError. The errno is ELOOP if the source has become a symlink, and EINVAL if its file system does not
        support ID-mapped mounts.
        """
        with Held(open_plain(self.source)) as source:
            try:
                self.tree = open_tree(source, self.recursive)
            except OSError as err:
                if err.errno != errno.EINVAL or self.recursive or not PRIVILEGES.is_confined:
                    raise
                text = "without root, the mounts below a source cannot be left out: omit bind-recursive=disabled"
                raise OSError(errno.EINVAL, text, self.source) from None
        if self.idmap and not PRIVILEGES.is_confined:
            mount_setattr(self.tree, MOUNT_ATTR_IDMAP, recursive=True, userns=user_namespace, subject=self.source)

    def execute(self, root: int) -> None:
        self.attach(root, not stat.S_ISDIR(os.stat(self.tree).st_mode))
        path = f"/proc/self/fd/{self.tree}"
        mount("", path, "", MS_REC | PROPAGATION[self.propagation])
        if self.readonly == "ro":
            make_readonly(self.tree)
        elif self.readonly == "rro":
            make_all_readonly(self.tree)

    def check(self, root: int, target: int) -> None:
        refuse_proc(root, target, self.source)


class ImageVolume(Tree):
    """The layers of an image, or ``sub_path`` in them, mounted read-only on a path of the container."""

    def __init__(self, lower: list[str], sub_path: str, scratch: str, target: str) -> None:
        self.lower = lower
        self.sub_path = sub_path
        self.scratch = scratch
        self.target = target
        self.user_namespace = -1

    def prepare(self, user_namespace: int) -> None:
        """Remember the user namespace to which the ids of the files are mapped."""
        self.user_namespace = user_namespace

    def describe(self) -> str:
        return f"mount an image of {len(self.lower)} layers on {self.target}"

    def execute(self, root: int) -> None:
        """Merge the layers, and mount the requested part of them beneath ``root``. Raises OSError.

        An overlay without an upper directory needs two layers; a single one is bind-mounted.
        """
        os.makedirs(self.scratch, 0o755, exist_ok=True)
        lower = self.lower
        if self.user_namespace >= 0:
            lower = map_ids(lower, self.scratch + "-lower", self.user_namespace)
        if len(lower) == 1:
            mount(lower[0], self.scratch, "", MS_BIND)
        else:
            mount_layers(lower, "", self.scratch)
        try:
            self._attach(root)
        finally:
            umount2(self.scratch, MNT_DETACH)

    def _attach(self, root: int) -> None:
        with (
            Held(os.open(self.scratch, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as top,
            Held(openat2(top, self.sub_path, O_PATH)) as source,
        ):
            is_file = not stat.S_ISDIR(os.stat(source).st_mode)
            self.tree = open_tree(source, recursive=False)
        mount_setattr(self.tree, MOUNT_ATTR_RDONLY | MOUNT_ATTR_NODEV, subject=self.target)
        self.attach(root, is_file)

    def check(self, root: int, target: int) -> None:
        refuse_proc(root, target, "")


class Volume(Tree):
    """A path that the image declares as a volume.

    The path stays in the container's root file system, but is writable even if the root is read-only.
    """

    def __init__(self, target: str, owner: UserNamespace | None) -> None:
        self.target = target
        self.owner = owner

    def describe(self) -> str:
        return f"make the image's volume {self.target}"

    def execute(self, root: int) -> None:
        """Mount the path on itself beneath ``root``. Raises OSError."""
        with Held(ensure(root, self.target)) as place:
            st = os.stat(place)
            top = os.stat(root)
            if st.st_dev != top.st_dev or os.path.samestat(st, top):
                return  # the path is on another mount, such as /sys, or is the root itself
            if self.owner and st.st_uid == 0:  # new, and created by the node's root user
                os.chown(f"/proc/self/fd/{place}", self.owner["uid"], self.owner["gid"])
            self.tree = open_tree(place)
        self.attach(root)


def map_ids(lower: list[str], scratch: str, user_namespace: int) -> list[str]:
    """Create ID-mapped mounts of the layers in the current mount namespace and return their paths. Raises OSError."""
    if PRIVILEGES.is_confined:  # the kernel refuses it; the daemon has copied the layers of the root instead
        return lower
    os.makedirs(scratch, 0o700, exist_ok=True)
    paths = []
    for number, layer in enumerate(lower):
        path = f"{scratch}/{number}"
        os.makedirs(path, 0o700, exist_ok=True)
        with (
            Held(open_tree(layer, recursive=False)) as tree,
            Held(os.open(path, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)) as target,
        ):
            mount_setattr(tree, MOUNT_ATTR_IDMAP, userns=user_namespace, subject=layer)
            move_mount(tree, target, path)
        paths.append(path)
    return paths


def plan(spec: Spec, processes: ProcMount | None = None) -> list[Tree]:
    """Return a container's mounts in order. A user's mount replaces any default mounts at or under its target."""
    taken = taken_by(spec["mounts"])
    volumes: list[Tree] = [processes] if processes else []
    volumes += [DevptsMount(devpts_options(spec))] if spec["tty"] else []
    volumes += [Bind(spec["shm"], "/dev/shm"), *(Volume(path, spec["userns"]) for path in spec["volumes"])]
    binds = [_from_spec(row) for row in spec["mounts"]]
    return [volume for volume in volumes if not taken(volume.target)] + sorted(binds, key=_depth)


def _depth(volume: Tree) -> int:
    return volume.target.rstrip("/").count("/")


def _from_spec(row: Mount) -> Tree:
    if "lower" in row:
        return ImageVolume(row["lower"], row["sub_path"], row["source"], row["target"])
    idmap = row.get("idmap", False)
    recursive = row.get("recursive", True)
    return Bind(row["source"], row["target"], row["readonly"], row["propagation"], idmap, recursive)


def add(root: int, spec: Spec, operations: list[Tree], step: Steps) -> None:
    """Execute the mount operations beneath ``root``. Raises OSError."""
    may_propagate = has_shared_mounts(spec)
    for operation in operations:
        step(operation.describe())
        operation.may_propagate = may_propagate
        operation.execute(root)
