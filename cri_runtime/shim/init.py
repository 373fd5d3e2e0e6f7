"""Container setup: turns a process into a container. :func:`run` lists the steps in the order of their system calls.

The process is a fork of the pod's supervisor (``spawn.py``), so it begins as the node's root, in the pod's namespaces
for network, host name and IPC. Each step drops something that the steps before it need. The last one executes the
container's program. An exec takes the same steps, but joins the existing namespaces.

Descriptor 3 is a socket to the supervisor. A step that fails is reported there. Executing the program closes it, so
end of file without a report means that the program runs.

Source: namespaces(7), cgroups(7), pivot_root(2), capabilities(7), credentials(7), seccomp(2).
"""

import errno
import gc
import os
import resource
import signal
import socket
import sys

from knarr.cri_runtime.id_emulation import emulator
from knarr.cri_runtime.linux import apparmor
from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.calls import REPORT_FD
from knarr.cri_runtime.linux.namespace import fork_sibling, setns, unshare
from knarr.cri_runtime.shim import messages, rootfs, volumes
from knarr.cri_runtime.shim.failures import ENTER_CWD, EXEC, Failure, Steps
from knarr.cri_runtime.shim.rootfs import SYS_ADMIN
from knarr.cri_runtime.syscalls.model.permissions import DAC_OVERRIDE
from knarr.linux import constants as linux
from knarr.linux.constants import O_PATH, RLIMITS
from knarr.linux.libc import syscall
from knarr.linux.paths import Held, ensure, openat2
from knarr.linux.privileges import PRIVILEGES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from knarr.cri_runtime.shim.spec import Process, Spec

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class InitDescriptors:
    """The file descriptors that the supervisor passes to a new container process. Unused descriptors are -1."""

    def __init__(self, streams: Sequence[int], status: int) -> None:
        self.streams = streams
        self.status = status
        self.container = -1
        """The pidfd of the container's main process. It is set only for an exec."""
        self.processes = -1
        """A descriptor for an existing PID namespace to join, or -1."""
        self.users = -1
        """The user namespace of the pod or the container, if there is one."""
        self.keeper = -1
        """A descriptor of the generated init or idle executable that runs instead of the container's command, or -1."""
        self.emulator = -1
        """The socket to the emulator of users, or -1 if IDs are not emulated."""
        self.volumes: list[volumes.Tree] = []
        """The container's volume mounts, with their sources already opened."""


def run(spec: Spec, fds: InitDescriptors, step: Steps) -> None:
    """Turn this process into a container, and execute the container's program.

    After an OSError, ``step`` identifies the failed step.
    """
    process = spec["process"]
    is_exec = fds.container >= 0
    detach_from_supervisor(fds)
    is_emulated = fds.emulator >= 0
    proc_self = os.open("/proc/self", O_PATH) if PRIVILEGES.has_one_id else -1

    # 1. The cgroup limits CPU time, memory and devices. On cgroup v2 the process was forked into it.
    step("join the cgroup")
    for tasks in spec["cgroup"]["tasks"]:
        this.write(tasks, "0")
    warnings = set_oom_score(spec["oom_score_adj"])
    if profile := process.get("apparmor"):
        step(f"set the AppArmor profile {profile}")
        this.write(apparmor.exec_attribute(), f"exec {profile}")

    # 2. Namespaces decide what the process sees. The fork has created new ones for mounts and process ids.
    if is_exec:
        step("enter the container's namespaces")
        setns(fds.container, linux.CLONE_NEWNS | linux.CLONE_NEWCGROUP)
    elif spec.get("cgroupns", "host" if spec["privileged"] else "private") == "private":
        step("make a cgroup namespace")
        unshare(linux.CLONE_NEWCGROUP)

    # 3. The root file system is the image's layers with /proc, /sys, /dev and the volumes on them.
    if not is_exec:
        root = rootfs.create(spec, fds.users, step)
        volumes.add(root, spec, fds.volumes, step)
        step("wait for hooks")
        os.write(REPORT_FD, messages.encode({"seq": 0, "root": root, "warnings": warnings}))
        wait()
        rootfs.seal(root, spec, step)
        rootfs.enter(root, step)

    # 4. Two namespaces come late: process ids, which apply only to children, and users, where the process loses all
    # privileges on the node.
    if fds.processes >= 0 and spec["pid"] != "host":  # already in the node's, and only its root may enter it again
        step("enter the process namespace")
        setns(fds.processes, linux.CLONE_NEWPID)
    if fds.users >= 0:
        step("enter the user namespace")
        setns(fds.users, linux.CLONE_NEWUSER)
        if spec["userns"]:  # with keep-id, a new working directory in a bind mount must be the host user's
            _set_user(0, 0, [])
    elif PRIVILEGES.has_one_id and not is_emulated and (process["uid"] or process["gid"]):
        step("give the only user the container's ids")
        _rename_user(proc_self, process["uid"], process["gid"])

    # 5. Nothing of the node stays open, since any descriptor may lead out of the container.
    step("close inherited descriptors")
    this.close_all_but([fds.keeper, fds.emulator], above=REPORT_FD)
    os.umask(0o022)
    step(ENTER_CWD, process["cwd"])
    _enter_directory(process["cwd"], make=not process.get("stays_out"))
    step("set resource limits")
    for name, soft, hard in process["rlimits"]:
        set_limit(name, soft, hard)

    # 6. The user. The capabilities outlast this change, because the next steps need them.
    # If users are emulated, the process gets DAC_OVERRIDE, because the emulator checks file permissions instead.
    extra = DAC_OVERRIDE if is_emulated else 0
    step("drop capabilities from the bounding set")
    this.keep_in_bounding_set(process["bounding"] | extra)
    if is_emulated:
        step("set up ID emulation")
        with Held(fds.emulator):
            emulator.join(spec["process"], spec["emulation"], fds.emulator)
    else:
        step("become the user")
        this.prctl(linux.PR_SET_KEEPCAPS, 1)
        _set_user(process["uid"], process["gid"], process["groups"])
        this.prctl(linux.PR_SET_KEEPCAPS, 0)
        _die_with_supervisor()  # changing the user clears the parent-death signal, so set it again

    # 7. Capabilities are the parts of root's privileges, and seccomp filters system calls. A filter requires either
    # CAP_SYS_ADMIN or no_new_privs, so it is installed before the capabilities are dropped, or after.
    seccomp = bytes.fromhex(process["seccomp"])
    if seccomp and not process["no_new_privs"]:
        step("install the seccomp filter")
        this.set_capabilities(SYS_ADMIN, process["bounding"] | SYS_ADMIN | extra, 0)
        this.install_filter(seccomp)
    step("set capabilities")
    this.set_capabilities(process["effective"] | extra, process["permitted"] | extra, process["inheritable"])
    this.set_ambient(process["ambient"])
    if fds.processes >= 0:
        step("enter the process namespace")
        continue_as_child(is_exec)
    if spec["tty"]:
        step("take the terminal")
        syscall("ioctl", 0, linux.TIOCSCTTY, 0)
    if process["no_new_privs"]:
        step("install the seccomp filter")
        this.prctl(linux.PR_SET_NO_NEW_PRIVS, 1)
        if seccomp:
            this.install_filter(seccomp)

    # 8. CreateContainer ends here, and StartContainer lets the process continue.
    if not is_exec:
        step("wait for the start")
        wait()
    execute(process, fds, step)


def execute(process: Process, fds: InitDescriptors, step: Steps) -> None:
    """Execute the container's program, or the init process that starts it."""
    if fds.keeper >= 0:
        step("become the program's keeper")
        _execute_reaper(fds.keeper, process["args"])
    _execute(process, step)


def main(spec: Spec, fds: InitDescriptors, set_up: Callable[[Spec, InitDescriptors, Steps], None] = run) -> None:
    """Run the container setup in a newly forked process, and report any failure to the supervisor.

    This function never returns.
    """
    step = Steps()
    code = errno.EINVAL
    try:
        set_up(spec, fds, step)
    except BaseException as err:
        failure = step.failure(err)
        code = failure.errno or code
        os.write(REPORT_FD, messages.encode({"seq": 0, "error": failure.to_dict()}))
    finally:
        os._exit(code)


def detach_from_supervisor(fds: InitDescriptors) -> None:
    """Connect the container's standard streams, and drop the state that was inherited from the supervisor."""
    sys.meta_path.clear()  # an import would soon run the image's code with the node's privileges
    gc.disable()  # the supervisor's objects would close descriptors whose numbers have been reused by then
    signal.set_wakeup_fd(-1)
    os.dup2(fds.status, REPORT_FD, inheritable=False)
    for number, stream in enumerate(fds.streams):
        os.dup2(stream, number)
    needed = (fds.container, fds.processes, fds.users, fds.keeper, fds.emulator)
    this.close_all_but((*needed, *(volume.tree for volume in fds.volumes)), above=REPORT_FD)
    this.set_name("knarr-init")
    this.prctl(linux.PR_SET_DUMPABLE, 0)  # the container's processes may neither trace this one nor read it in /proc
    this.reset_signals()
    this.leave_keyring()
    os.setsid()
    os.umask(0)
    _die_with_supervisor()


def _die_with_supervisor() -> None:
    this.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    syscall("sendto", REPORT_FD, b"", 0, socket.MSG_NOSIGNAL, 0, 0)  # fails if the supervisor has already exited


def wait() -> None:
    """Wait until the supervisor lets this process continue."""
    if not os.read(REPORT_FD, 1):
        raise OSError(errno.EPIPE, "the supervisor has given this process up")


def set_oom_score(adjustment: int | None) -> list[str]:
    """Set this process's OOM score adjustment. Return a warning if the node does not allow the value."""
    try:
        if adjustment is not None:
            this.write("/proc/self/oom_score_adj", str(adjustment))
    except PermissionError:
        return [f"oom_score_adj stays as it is: this host lacks CAP_SYS_RESOURCE, which {adjustment} needs"]
    return []


def set_limit(name: str, soft: int, hard: int) -> None:
    """Set a resource limit. In rootless mode, the value is capped at the user's hard limit."""
    ceiling = resource.getrlimit(RLIMITS[name])[1]
    if PRIVILEGES.is_confined and ceiling >= 0:
        soft, hard = (limit if 0 <= limit <= ceiling else ceiling for limit in (soft, hard))
    try:
        this.set_limit(RLIMITS[name], soft, hard)
    except OSError as err:
        text = f"ulimit {name.removeprefix('RLIMIT_').lower()}={soft}:{hard}: {os.strerror(err.errno or 0)}"
        if err.errno == errno.EPERM and ceiling >= 0 and not 0 <= hard <= ceiling:
            text += f"; the hard limit of this node is {ceiling}: request at most that"
        raise OSError(err.errno, text) from None


def _set_user(uid: int, gid: int, groups: list[int]) -> None:
    try:
        if PRIVILEGES.may_set_groups:
            os.setgroups(groups)
        os.setresgid(gid, gid, gid)
        os.setresuid(uid, uid, uid)
    except OSError as err:
        if err.errno != errno.EINVAL or not PRIVILEGES.is_confined:
            raise
        text = f"without root, this node has only {PRIVILEGES.uids} ids: /etc/subuid and /etc/subgid can grant more"
        raise OSError(errno.EINVAL, text, f"user {uid}, groups {[gid, *groups]}") from None


def _rename_user(proc_self: int, uid: int, gid: int) -> None:
    """Enter a new user namespace that maps the current user to ``uid`` and ``gid``.

    ``proc_self`` is a descriptor of /proc/self.
    """
    unshare(linux.CLONE_NEWUSER)
    for name, number in (("uid_map", uid), ("gid_map", gid)):
        with Held(os.open(name, os.O_WRONLY, dir_fd=proc_self)) as file:
            os.write(file, b"%d 0 1" % number)


def _enter_directory(path: str, make: bool) -> None:
    """Change the working directory, creating it first if ``make`` is true.

    Magic links such as /proc/self/fd/N are rejected, because they could lead out of the container.
    """
    with (
        Held(os.open("/", O_PATH)) as root,
        Held(ensure(root, path) if make else openat2(root, path, O_PATH)) as directory,
    ):
        os.fchdir(directory)


def continue_as_child(is_exec: bool) -> None:
    """Fork and continue in the new process, because setns(2) changes the PID namespace only for new processes.

    Privileges must be dropped first, because processes in that namespace may be able to ptrace the new process. For an
    exec, the old process exits only after the new process has executed its program or failed.
    """
    if fork_sibling(wait=is_exec):
        os._exit(0)
    this.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    os.write(REPORT_FD, messages.BORN)
    try:
        os.setsid()
    except OSError:  # not all seccomp filters allow it
        pass


def _execute_reaper(reaper_fd: int, args: list[str]) -> None:
    """Execute the minimal init process that starts the container's program.

    The status socket stays open for error reports.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    this.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
    os.set_inheritable(REPORT_FD, True)
    os.execve(reaper_fd, ["docker-init", "--", *args], {})


def _execute(process: Process, step: Steps) -> None:
    """Execute the container's program. If that fails, raise the first error other than "not found"."""
    name = process["args"][0]
    environment = environment_of(process)
    failures = []
    for path in candidate_paths(process):
        step(EXEC, path)
        try:
            os.execve(path, process["args"], environment)
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError as err:
            failures.append(step.failure(err))
    raise failures[0] if failures else not_found_failure(name)


def environment_of(process: Process) -> dict[str, str]:
    """Return a process's environment as a dict. If a name is repeated, the last value wins."""
    return {name: value for name, _, value in (pair.partition("=") for pair in process["env"]) if name}


def candidate_paths(process: Process) -> list[str]:
    """Return the paths at which to look for the program. PATH is searched unless the name contains a slash."""
    name = process["args"][0]
    path = environment_of(process).get("PATH") or PATH
    return [name] if "/" in name else [f"{directory or '.'}/{name}" for directory in path.split(":")]


def not_found_failure(program: str) -> Failure:
    """Return the error for a program that cannot be found."""
    return Failure(EXEC, errno.ENOENT, program, "no such program" + ("" if "/" in program else " in $PATH"))
