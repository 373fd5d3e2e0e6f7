"""The way into a container as lists of system calls: for its first process (:func:`begin`) and for further ones
(:func:`enter`). Pure.

No interpreter runs on this way: :mod:`cri_runtime.linux.calls` makes a small program of each list. The first process
waits twice: until the supervisor has added volumes to its root (``birth.py``), and for the start request.

Descriptor 3 is a socket to the supervisor. A step that fails is reported there. Executing the container's program
closes it, so end of file without a report means that the program runs.
"""

import errno
import functools
import json
import os
import signal

from cri_runtime.linux import apparmor, calls
from cri_runtime.linux.calls import REPORT_FD
from cri_runtime.linux.elf import SCRATCH
from cri_runtime.shim import messages, process, reaper, rootfs
from knarr.linux.constants import (
    AT_EMPTY_PATH,
    CLONE_NEWCGROUP,
    CLONE_NEWNS,
    CLONE_NEWPID,
    CLONE_NEWUSER,
    CLONE_VFORK,
    F_SETFD,
    FD_CLOEXEC,
    KEYCTL_JOIN_SESSION_KEYRING,
    PR_SET_CHILD_SUBREAPER,
    PR_SET_DUMPABLE,
    PR_SET_PDEATHSIG,
    SIG_BLOCK,
    SIG_SETMASK,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from cri_runtime.shim.spec import Process, Spec

TARGET_FD = REPORT_FD + 1
"""The first descriptor after the socket. A further process has the pidfd of the container's first process there. The
first process has those of the following that it needs, in this order: the program of its init, the pod's user
namespace, the process namespace that it joins."""


OTHERS = (
    *("container", "cgroup", "log_path", "log_limits", "shm", "target", "oom_score_adj", "stdin", "stdin_once"),
    *("volumes", "hooks"),
)
"""The fields of a specification that :func:`begin` does not use."""
ANY = os.urandom(32).hex()
"""Stands for the container's id in the calls that containers have in common. Random, so that no path contains it."""


def programs(spec: "Spec", machine: str) -> list:
    """Pure: the program that the container's first process runs before its own; then that of its init (``reaper.py``),
    if the container asked for one.

    Containers that differ only in ids, cgroups, arguments and environments have most calls in common. These are encoded
    once, which saves a sixth of the processor time of a pod's start.
    """
    before, after, name = _first(spec), _last(spec), spec["container"]
    # An id of another length cannot be replaced: its calls are encoded anew.
    name = name if len(name) == len(ANY) else ANY
    shape = {field: value for field, value in spec.items() if field not in OTHERS}
    shape["process"] = {**spec["process"], "args": None, "env": None}
    shape["mounts"] = [{"target": mount["target"]} for mount in spec["mounts"]]
    alike = json.dumps(shape).replace(name, ANY)
    common = _common(alike, len(before) + len(after), machine)
    first = common.program(before, after, ANY.encode(), name.encode())
    return [first, reaper.program(machine, _kept(spec["process"]))] if spec["init"] else [first]


@functools.lru_cache(32)
def _common(spec: str, others: int, machine: str) -> calls.Common:
    return calls.Common(begin(json.loads(spec)), others, machine)


def _first(spec: "Spec") -> list:
    """The calls with which the first process joins the container's cgroup. It begins in a copy of the node's mount
    namespace, with its streams as descriptors 0 to 2 and the socket to the supervisor at REPORT_FD."""
    plan = process.Plan(free=_others_fd(spec) + process.joins_others(spec))
    plan.step("begin")
    process.die_with_the_supervisor(plan)
    _settle(plan, spec)
    return plan.calls


def _userns_fd(spec: "Spec") -> int:
    return TARGET_FD + int(spec["init"])


def _others_fd(spec: "Spec") -> int:
    return _userns_fd(spec) + bool(spec["userns"])


def begin(spec: "Spec") -> list:
    """Pure: the calls of the first process that follow, until its program is to run.

    It reports that its root is made, and waits until the supervisor has added volumes. Then it takes on the limits of
    the container, and waits for the start request. Other processes may see it there, so it has no more rights than the
    container.
    """
    given, others, joins = _userns_fd(spec), _others_fd(spec), process.joins_others(spec)
    plan = process.Plan(free=others + joins)
    if spec["tty"] and not joins:
        process.take_terminal(plan)
    _confine(plan, spec["process"])
    if not spec["privileged"]:
        plan.step("make a cgroup namespace")
        plan.add("unshare", CLONE_NEWCGROUP)
    root = rootfs.make(plan, spec, given if spec["userns"] else -1)
    plan.step("wait for volumes")
    ready = messages.encode({"seq": 0, "root": root})
    plan.add("write", REPORT_FD, ready, len(ready))
    plan.add("read", REPORT_FD, SCRATCH, 1)
    rootfs.hide(plan, root, spec["masked"], spec["readonly"])
    rootfs.enter(plan, root)
    if joins:
        plan.step("enter the process namespace")
        plan.add("setns", others, CLONE_NEWPID)
    if spec["userns"]:
        _enter_user_namespace(plan, given)
    plan.free = given
    process.become(plan, spec["process"])
    if joins:
        process.join_others(plan, spec["tty"])
    process.restrict(plan, spec["process"])
    plan.step("wait for the start")
    plan.add("read", REPORT_FD, SCRATCH, 1)
    return plan.calls


def _last(spec: "Spec") -> list:
    """The calls of the first process after the start request: execute the program, or its init."""
    plan = process.Plan()
    if spec["init"]:
        _become_keeper(plan, spec["process"]["args"])
    else:
        process.execute(plan, spec["process"]["args"], spec["process"]["env"])
    return plan.calls


def enter(spec: "Spec", process_spec: "Process", tty: bool) -> list:
    """Pure: the calls with which a further process enters the container ``spec``. It begins with its streams, the
    socket to the supervisor at REPORT_FD, and the pidfd of the container's first process at TARGET_FD."""
    plan = process.Plan(free=TARGET_FD + 1)
    plan.step("begin")
    _settle(plan, spec)
    _confine(plan, process_spec)
    if spec["oom_score_adj"] is not None:  # lowering it needs CAP_SYS_RESOURCE; without that, it stays
        plan.write("/proc/self/oom_score_adj", b"%d" % spec["oom_score_adj"], calls.errnos(errno.EACCES, errno.EPERM))
    plan.step("enter the container's namespaces")
    plan.add("setns", TARGET_FD, CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWPID)
    if spec["userns"]:
        _enter_user_namespace(plan, TARGET_FD)
    plan.free = TARGET_FD
    process.become(plan, process_spec)
    process.join_others(plan, tty, CLONE_VFORK)
    process.restrict(plan, process_spec)
    process.execute(plan, process_spec["args"], process_spec["env"])
    return plan.calls


def _settle(plan: process.Plan, spec: "Spec") -> None:
    """Forbid others to trace the process, give it a keyring and a session of its own, and join the container's
    cgroup."""
    plan.add("prctl", PR_SET_DUMPABLE, 0, 0, 0, 0)
    plan.add("fcntl", REPORT_FD, F_SETFD, FD_CLOEXEC)
    plan.add("keyctl", KEYCTL_JOIN_SESSION_KEYRING, 0, tolerated=calls.errnos(errno.ENOSYS))
    plan.add("setsid")
    plan.step("join the cgroup")
    for path in spec["cgroup"]["tasks"]:
        plan.write(path, b"0")


def _confine(plan: process.Plan, process_spec: "Process") -> None:
    """Have the program run under its AppArmor profile, if it has one."""
    profile = process_spec.get("apparmor")
    if profile:
        plan.step(f"set the AppArmor profile {profile}")
        plan.write(apparmor.exec_attribute(), os.fsencode(f"exec {profile}"))


def _enter_user_namespace(plan: process.Plan, namespace: int) -> None:
    """Join the user namespace and become its root user. ``namespace``: its descriptor, or the pidfd of a process in
    it."""
    plan.step("enter the user namespace")
    plan.add("setns", namespace, CLONE_NEWUSER)
    plan.add("setgroups", 0, 0)
    plan.add("setresgid", 0, 0, 0)
    plan.add("setresuid", 0, 0, 0)


def _become_keeper(plan: process.Plan, args: list) -> None:
    """Execute the init (``reaper.py``), which begins with all signals blocked. Its child keeps the socket, to report
    failures."""
    plan.step("become the program's keeper")
    plan.add("rt_sigprocmask", SIG_BLOCK, b"\xff" * 8, 0, 8)
    plan.add("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    plan.add("fcntl", REPORT_FD, F_SETFD, 0)
    plan.add("fcntl", TARGET_FD, F_SETFD, FD_CLOEXEC)
    name = (*map(os.fsencode, ("init", "--", *args)), 0)
    plan.add("execveat", TARGET_FD, b"", name, (0,), AT_EMPTY_PATH)


def _kept(process_spec: "Process") -> list:
    """The calls of the init's child, which becomes the container's program."""
    plan = process.Plan()
    plan.step("begin")
    plan.add("fcntl", REPORT_FD, F_SETFD, FD_CLOEXEC)
    plan.add("prctl", PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
    plan.add("rt_sigprocmask", SIG_SETMASK, bytes(8), 0, 8)
    process.execute(plan, process_spec["args"], process_spec["env"])
    return plan.calls
