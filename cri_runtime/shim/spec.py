"""The specification of a container: the file ``spec.json`` that the daemon writes and the shim executes.

Import this module for annotations only (``if TYPE_CHECKING:``): the processes of the shim do not load ``typing``. Older
versions wrote no NotRequired fields, and JSON turns tuples into lists.
"""

from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

if TYPE_CHECKING:
    from knarr.containers.stop_plan import StopPlan

PidMode = Literal["container", "pod", "host", "target"]
"""The processes that a container sees: its own, all of the pod's, the node's, those of another container."""
Propagation = Literal["private", "slave", "shared"]
Device = tuple[str, str, int, int, int, int, int]
"""(path below /dev, "b" or "c", major, minor, mode, uid, gid)."""


class UserNamespace(TypedDict):
    """Which ids of the node stand for the pod's ids from 0 on: the first, and how many."""

    uid: int
    uids: int
    gid: int
    gids: int


class Mount(TypedDict):
    """A file or directory of the node, or an image, mounted in the container."""

    source: str
    target: str
    readonly: Literal["", "ro", "rro"]
    """``rro``: with all mounts below it."""
    propagation: Propagation
    recursive: NotRequired[bool]
    """False: omit the mounts below the source."""
    idmap: NotRequired[bool]
    """Map the ids of the files to those of the pod's user namespace."""
    lower: NotRequired[list[str]]
    """For an image: its layers, topmost first. ``source`` is then a directory to merge them in."""
    sub_path: NotRequired[str]
    """The part of the image to mount."""


class Cgroup(TypedDict):
    """How a process joins the container's cgroup; see :class:`knarr.cri_runtime.cgroups.base.Join`."""

    tasks: list[str]
    directory: str
    oom_file: str


class IdFilters(TypedDict):
    """The BPF programs of ID emulation as hex, empty for none; see ``id_emulation.py``."""

    faked: str
    """Makes calls succeed without any effect."""
    notified: str
    """Passes calls to the supervisor."""


class Process(TypedDict):
    """A program of the container, and what it may do."""

    args: list[str]
    env: list[str]
    """``NAME=value``."""
    cwd: str
    uid: int
    gid: int
    groups: list[int]
    bounding: int
    """This and the four below: masks of capabilities(7)."""
    effective: int
    permitted: int
    inheritable: int
    ambient: int
    no_new_privs: bool
    seccomp: str
    """The BPF program as hex; empty for none."""
    rlimits: list[tuple[str, int, int]]
    """(name as in the module resource, soft, hard)."""
    apparmor: NotRequired[str]
    """The name of the profile; empty for none."""
    stays_out: NotRequired[bool]
    """Do not create ``cwd``."""
    id_filters: NotRequired[IdFilters]
    """They apply only to a process that starts as root."""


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
    """The container's name in the plans of the pod's other containers."""
    signal: int
    plan: "StopPlan"


class Spec(TypedDict):
    """A container."""

    container: str
    """Its id."""
    pid: PidMode
    target: str
    """The id of the container whose processes it sees, if ``pid`` is ``target``."""
    target_process: NotRequired[tuple[int, int]]
    """The pid and start time of that container's first process, if it is in another pod."""
    oom_score_adj: int | None
    """None: leave it."""
    privileged: bool
    cgroupns: NotRequired[Literal["private", "host"]]
    """Whether it has a cgroup namespace of its own. If absent, it has one unless it is privileged."""
    lower: list[str]
    """The layers of its image, topmost first."""
    upper: str
    """The directory of its writable layer."""
    work: str
    """The work directory of overlayfs."""
    durable: NotRequired[bool]
    """Its writable layer outlives a reboot, so fsync must work in it."""
    mounts: list[Mount]
    volumes: list[str]
    """Paths that the image declares as volumes."""
    devices: list[Device]
    """Device nodes, besides those that every container has."""
    userns: UserNamespace | None
    swapped_ids: NotRequired[tuple[int, int]]
    """With keep-id, the user and the group that trade places with root in a user namespace of its own."""
    bind_user: NotRequired[int]
    """The user that keep-id applies to, even if it is off. Only for the diagnosis."""
    id_warnings: NotRequired[list[str]]
    """What its creator should report about keep-id and its volumes."""
    shm: str
    """The directory to mount on /dev/shm."""
    cgroup_mounts: list[tuple[str, str, str]]
    """(file system type, options, directory below /sys/fs/cgroup)."""
    writable_cgroups: NotRequired[bool]
    """If absent, they are writable if the container is privileged."""
    masked: list[str]
    readonly: list[str]
    readonly_rootfs: bool
    mtab: NotRequired[bool]
    """/etc/mtab is created as a link to /proc/mounts if it is absent."""
    tty: bool
    stdin: bool
    stdin_once: bool
    """Close stdin when the first client that attached to it disconnects."""
    init: bool
    """Run ``reaper.py`` as its first process."""
    stand_in: NotRequired[bool]
    """Run the stand-in of ``interception.py`` instead of its program. Only the supervisor sets this, in memory."""
    log_path: str
    """Empty for no log."""
    log_limits: NotRequired[list[int]]
    """[bytes per file, files], or empty."""
    log_exact: NotRequired[bool]
    """Keep a carriage return at the end of a line."""
    hooks: NotRequired[list[Hook]]
    stop: NotRequired[Stop]
    cgroup: Cgroup
    process: Process
