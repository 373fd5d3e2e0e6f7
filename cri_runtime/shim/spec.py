"""The specification of a container: the file ``spec.json`` that the daemon writes and the shim executes.

Import this module for annotations only (``if TYPE_CHECKING:``): the processes of the shim do not load ``typing``. Older
versions wrote no NotRequired fields, and JSON turns tuples into lists.
"""

from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

if TYPE_CHECKING:
    from knarr.containers.stop_plan import StopPlan
    from knarr.cri_runtime.syscalls.settings import Emulation

PidMode = Literal["container", "pod", "host", "target"]
"""Which PID namespace a container uses: its own, the pod's, the node's or another container's."""
Propagation = Literal["private", "slave", "shared"]
Device = tuple[str, str, int, int, int, int, int]
"""A device node, as (path under /dev, "b" or "c", major, minor, mode, uid, gid)."""


class UserNamespace(TypedDict):
    """The ranges of host user and group IDs that a pod's IDs map to, each given as a first ID and a count."""

    uid: int
    uids: int
    gid: int
    gids: int


class Mount(TypedDict):
    """A file or directory of the node, or an image, mounted in the container."""

    source: str
    target: str
    readonly: Literal["", "ro", "rro"]
    """The read-only mode. ``rro`` also makes all submounts read-only."""
    propagation: Propagation
    recursive: NotRequired[bool]
    """Whether to include the source's submounts. Defaults to True."""
    idmap: NotRequired[bool]
    """Whether to map file ownership into the pod's user namespace."""
    is_pinned: NotRequired[bool]
    """Whether ``source`` is inside a volume, where a container may rename it or replace it with a link."""
    lower: NotRequired[list[str]]
    """The layers of an image volume, topmost first. They are merged in the directory ``source``."""
    sub_path: NotRequired[str]
    """The part of the image to mount."""
    shows: NotRequired[list[str]]
    """If ``source`` is a path in a build stage, the image layers of that stage.

    A node with a single user ID needs this list in order to store emulated owners on the files in those layers.
    """


class LimitFiles(TypedDict):
    """The files that emulate one cgroup directory, so that a container sees its limits on a node without cgroups."""

    source: str
    """The host directory that contains the files. The runtime rewrites them in place when a value changes."""
    names: list[str]
    """The names of the files in ``source``. Each one is mounted over the real cgroup's file of the same name.

    If the real cgroup has no file with the first name, the whole ``source`` directory is mounted instead.
    """
    target: str
    """The directory in the container, which is /sys/fs/cgroup for cgroup v2, or a subdirectory of it for v1."""
    filesystem: str
    """The type that the container's mount table must show for ``target``, either "cgroup" or "cgroup2"."""
    options: str
    """The controllers that the mount table must show for cgroup v1, such as "cpu,cpuacct"."""


class Cgroup(TypedDict):
    """How a process joins the container's cgroup; see :class:`knarr.cri_runtime.cgroups.base.Join`."""

    tasks: list[str]
    directory: str
    oom_file: str
    limit_files: NotRequired[list[LimitFiles]]


class Process(TypedDict):
    """The command, user and security settings of a process in a container."""

    args: list[str]
    env: list[str]
    """Environment variables, as ``NAME=value``."""
    cwd: str
    uid: int
    gid: int
    groups: list[int]
    bounding: int
    """The bounding capability set. This field and the next four are bit masks; see capabilities(7)."""
    effective: int
    permitted: int
    inheritable: int
    ambient: int
    no_new_privs: bool
    seccomp: str
    """The hex-encoded seccomp filter, or "" for no filter."""
    rlimits: list[tuple[str, int, int]]
    """Resource limits, as (name in the ``resource`` module, soft limit, hard limit)."""
    apparmor: NotRequired[str]
    """The AppArmor profile name, or "" for no profile."""
    stays_out: NotRequired[bool]
    """If true, a missing working directory is not created."""


class Hook(TypedDict):
    """A program on the node that runs at a stage of the container's lifecycle; see ``hooks.py``."""

    name: str
    path: str
    args: list[str]
    env: list[str]
    timeout_s: int


class Stop(TypedDict):
    """How the supervisor stops the container after SIGTERM; see ``termination.py``."""

    name: str
    """The name by which other containers' stop plans refer to this container."""
    signal: int
    plan: StopPlan


class Spec(TypedDict):
    """Everything that the shim needs to run a container."""

    container: str
    """The container ID."""
    pid: PidMode
    target: str
    """The ID of the container whose PID namespace to join, if ``pid`` is ``target``."""
    target_process: NotRequired[tuple[int, int]]
    """The pid and start time of the target container's first process, if the target is in another pod."""
    oom_score_adj: int | None
    """The OOM score adjustment, or None to keep the inherited value."""
    privileged: bool
    cgroupns: NotRequired[Literal["private", "host"]]
    """The cgroup namespace mode. Defaults to "host" for a privileged container and "private" otherwise."""
    lower: list[str]
    """The image layers, topmost first."""
    upper: str
    """The directory of the writable layer."""
    work: str
    """The work directory of overlayfs."""
    durable: NotRequired[bool]
    """Whether the writable layer must survive a reboot, and therefore needs a working fsync."""
    mounts: list[Mount]
    volumes: list[str]
    """Paths that the image declares as volumes."""
    devices: list[Device]
    """Device nodes, besides those that every container has."""
    device_paths: NotRequired[dict[str, str]]
    """The host's path of each device that was requested, keyed by its path under /dev."""
    userns: UserNamespace | None
    swapped_ids: NotRequired[tuple[int, int]]
    """The user and group IDs that keep-id swaps with root in the container's user namespace."""
    bind_user: NotRequired[int]
    """The user that keep-id would apply to if enabled. Only used for diagnostics."""
    id_warnings: NotRequired[list[str]]
    """Warnings about keep-id and volumes, to be shown when the container is created."""
    shm: str
    """The directory to mount on /dev/shm."""
    cgroup_mounts: list[tuple[str, str, str]]
    """The cgroup file systems to mount, as (type, options, directory under /sys/fs/cgroup)."""
    writable_cgroups: NotRequired[bool]
    """Whether the cgroup mounts are writable. Defaults to the value of ``privileged``."""
    masked: list[str]
    readonly: list[str]
    readonly_rootfs: bool
    mtab: NotRequired[bool]
    """Whether to create a missing /etc/mtab as a symlink to /proc/mounts."""
    tty: bool
    stdin: bool
    stdin_once: bool
    """Close stdin when the first client that attached to it disconnects."""
    init: bool
    """Whether to run ``reaper.py`` as the container's first process."""
    stand_in: NotRequired[bool]
    """Whether to run the placeholder from ``interception.py`` instead of the command. Never stored on disk."""
    log_path: str
    """The path of the log file, or "" to disable logging."""
    log_limits: NotRequired[list[int]]
    """The log rotation limits as [bytes per file, number of files], or empty for no rotation."""
    log_exact: NotRequired[bool]
    """Whether the log keeps carriage returns at the ends of lines."""
    hooks: NotRequired[list[Hook]]
    stop: NotRequired[Stop]
    emulation: NotRequired[Emulation]
    """How the container's users are emulated, on a node that has only one user ID."""
    cgroup: Cgroup
    process: Process
