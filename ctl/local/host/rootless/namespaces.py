"""Enters the namespaces of a rootless cluster, and manages their lifetime.

Theory of operation
-------------------

A rootless cluster runs in user, network, mount, UTS, IPC and cgroup namespaces in which its user is root. ``inside`` is
the only way into them, so the code behind it can assume root without checking. There is no PID namespace, so a PID
means the same inside and outside.

A namespace keeper (holder.py) keeps the namespaces alive between commands, and X/rootless.json (``Record``) identifies
it. The first command starts the keeper, and the last command kills it once the cluster is down:

| when | state | action |
| --- | --- | --- |
| entry | not needed, and no other command is inside | stop everything in the old namespaces, then as below |
| entry | the keeper is alive | join its namespaces |
| entry | the keeper is dead, a component is alive | start a keeper in that component's namespaces, and join them |
| entry | neither is alive | stop orphaned pods, start a keeper in new namespaces, join them and set them up |
| exit | not needed, and no other command is inside | kill the keeper and everything else in its namespaces |

No keeper runs without a record: a new one exits unless its command confirms the record, and a purge kills the keeper
before it removes the record.

By default the namespaces are needed while the cluster has settings and a directory of sockets. Each entry also makes
sure that the port forwarder (``knarr.ctl.local.host.port_forwarder``) is running.

Two file locks make this safe for concurrent commands. The kernel releases both if a command is killed.

- An exclusive lock on the state directory is held during entry and exit, but not while the command runs. So only one
  command at a time starts or kills the keeper, or writes the record.
- Every command holds a shared lock on the record while it is inside. A command that can convert this lock to an
  exclusive one is the only one inside, and the directory lock keeps others from entering. So namespaces are never
  destroyed under a running command.
"""

import asyncio
import fcntl
import functools
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from knarr.containers.gpus import load_uvm
from knarr.cri_runtime.cgroups.detect import NO_CGROUPS
from knarr.cri_runtime.linux.namespace import loopback_up, setns
from knarr.ctl.lib.defaults import UNFINISHED, USER_VARIABLE, rootless_user
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import processes, stop_unit, systemd
from knarr.ctl.local.host.port_forwarder import start as outside
from knarr.ctl.local.host.processes import Process
from knarr.ctl.local.host.rootless import cgroup, id_mapping, isolation, restrictions, sandbox
from knarr.ctl.local.host.rootless.isolation import Need
from knarr.ctl.local.host.rootless.teardown import destroy_namespaces, hold_mount_namespace, stop_orphaned_pods
from knarr.ctl.local.state import unfinished
from knarr.ctl.local.state.directory import make_private
from knarr.ctl.local.state.errors import LocalClusterError, NotRoot, NotWritable
from knarr.ctl.local.state.isolation import WITH_PTRACE, last_isolation, ptrace_marker
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.lock import acquire, rootless_records
from knarr.ctl.local.state.owned_files import check_unused
from knarr.ctl.local.state.userns_launcher import launcher
from knarr.linux import compat
from knarr.linux import constants as linux
from knarr.linux.host_profiles import SECURITYFS
from knarr.linux.mount import mount, mount_sysfs, move_mount, open_tree
from knarr.linux.paths import Held
from knarr.processes import subprocesses
from knarr.processes.child import Child
from knarr.processes.subprocesses import describe_failure, memory_file
from knarr.storage.disk_reserve import make_room
from knarr.storage.files import is_at
from knarr.storage.stored_records import from_stored
lazy from knarr.ctl.local.host.rootless import id_changes

KEEPER_SCRIPT = Path(__file__).with_name("holder.py")
NAMESPACES = (
    linux.CLONE_NEWUSER
    | linux.CLONE_NEWNET
    | linux.CLONE_NEWNS
    | linux.CLONE_NEWUTS
    | linux.CLONE_NEWIPC
    | linux.CLONE_NEWCGROUP
)


@dataclass(frozen=True)
class Record:
    """The contents of rootless.json, which identifies the process that keeps a rootless cluster's namespaces alive."""

    pid: int = 0
    started_ticks: int = 0
    has_cgroup: bool = False
    ranges: dict[str, id_mapping.Ranges] = field(default_factory=dict)
    run: str = ""
    """The cluster's socket directory. It is recorded because $XDG_RUNTIME_DIR may differ between shells."""
    has_stop_unit: bool = False
    """Whether systemd stops the cluster gracefully before it stops the scope: see ``stop_unit.py``."""

    @property
    def holder(self) -> Process:
        """The process that keeps the namespaces alive. Its pid is 0 if the recorded process is gone."""
        # After a reboot, another program may have the same pid and start time.
        is_keeper = any(word.endswith(f"/{KEEPER_SCRIPT.name}") for word in processes.command_line(self.pid))
        return Process(self.pid if is_keeper else 0, self.started_ticks)

    def has_sockets(self) -> bool:
        """Whether the cluster's socket directory exists. It exists from the cluster's start until ``ctl down``."""
        return bool(self.run) and Path(self.run).exists()


def as_root(command_name: str, begins: bool = False) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that runs a command as root, entering a rootless cluster's namespaces if necessary.

    If no cluster exists yet, namespaces are created only if ``begins`` is true.
    """

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(command)
        def run(context: Any, *arguments: object, **values: object) -> object:
            _wait_for_purge(context.layout)
            if not begins and not (context.layout.settings.exists() or context.layout.rootless.exists()):
                return command(context, *arguments, **values)
            with inside(context.layout, command_name, need=Need.PODS if begins else Need.NOTHING):
                return command(context, *arguments, **values)

        return run

    return decorate


def _wait_for_purge(layout: Layout) -> None:
    """Without root, wait for a purge that is in progress, so as not to enter the namespaces that it will destroy."""
    with suppress(OSError):
        if os.geteuid() != 0 and (layout.state_dir / UNFINISHED / unfinished.PURGE.name).exists():
            with layout.lock.open("rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH)


@contextmanager
def inside(
    layout: Layout, command_name: str, is_used: Callable[[], bool] | None = None, need: Need = Need.NOTHING
) -> Iterator[None]:
    """Run the ``with`` block as root. If the user is not root, enter the rootless cluster's namespaces first.

    The process must be single-threaded, and it stays in the namespaces after the block. The namespaces are kept for
    later commands if ``is_used()`` returns true. Without ``is_used``, they are kept if the cluster is up.

    If the node uses ptrace, there are no namespaces, and the block runs with the user's own privileges. Raises
    LocalClusterError.
    """
    _check_owner(layout, command_name)
    if not read_record(layout).holder.alive() and isolation.uses_ptrace(layout, need):
        if read_record(layout).ranges:
            raise LocalClusterError(
                f"files in {layout.state_dir} belong to subordinate IDs, which containers cannot use without "
                "namespaces: choose another directory with --state-dir, or run 'ctl doctor' to get namespaces back"
            )
        with WITH_PTRACE.acting():
            yield
        with suppress(OSError):  # the command may have removed the directory
            make_private(layout)
        return
    if os.geteuid() == 0:
        yield
        return
    read_location(layout).check_was_stopped()
    make_room(layout.runtime_root)
    is_needed = is_used or (lambda: layout.settings.exists() and (layout.run.exists() or record.has_sockets()))
    with ExitStack() as stack:
        try:
            with suppress(FileNotFoundError):  # a purge is removing it
                check_unused(layout)
            directory, is_new = acquire(layout.state_dir)  # one command at a time starts or stops the keeper
            stack.callback(os.close, directory)
            file = stack.enter_context(Held(os.open(layout.rootless, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)))
        except OSError as err:
            raise NotWritable(layout.state_dir, err) from err
        rootless_records[layout.state_dir] = file
        stack.callback(rootless_records.pop, layout.state_dir, None)
        record = read_record(layout)
        namespace = hold_mount_namespace(record.holder, stack)
        try:
            if _is_alone(file) and not is_needed():  # a logout has removed the sockets of a cluster that ran
                if namespace and layout.settings.exists():
                    cli.echo(
                        f"note: stopping the cluster in {layout.state_dir}, because its runtime directory "
                        f"{record.run or layout.run} is gone, as after a logout: 'ctl up' starts it again",
                        err=True,
                    )
                destroy_namespaces(namespace)
            fcntl.flock(file, fcntl.LOCK_SH)
            keeper_input, confirmation = os.pipe()
            with Held(keeper_input), Held(confirmation):
                before = record
                record = _enter(layout, before, keeper_input)
                namespace = hold_mount_namespace(record.holder, stack)
                os.ftruncate(file, os.pwrite(file, json.dumps(asdict(record)).encode(), 0))
                if record is not before:
                    os.fsync(file)  # the record tells with which IDs the cluster's data was written
                os.write(confirmation, b"+")
            ptrace_marker(layout).unlink(missing_ok=True)
            fcntl.flock(directory, fcntl.LOCK_UN)
            yield
            with suppress(OSError):  # the command may have removed the directory
                make_private(layout)
        finally:
            fcntl.flock(directory, fcntl.LOCK_EX)
            is_replaced = layout.rootless.exists() and not is_at(file, layout.rootless)  # by a command after a purge
            if _is_alone(file) and (is_replaced or not is_needed()):
                destroy_namespaces(namespace)
                if is_at(file, layout.rootless):
                    _clean_up(layout, is_new or is_used is not None)


def _check_owner(layout: Layout, command_name: str) -> None:
    """Raise LocalClusterError if the cluster belongs to another account."""
    marker = ptrace_marker(layout)
    if os.geteuid():
        if layout.settings.exists() and layout.settings.stat().st_uid != os.geteuid():
            raise NotRoot(command_name)
    elif not rootless_user() and (layout.rootless.exists() or (marker.exists() and marker.stat().st_uid)):
        raise LocalClusterError(
            f"the cluster in {layout.state_dir} runs without root: use it as its user, without sudo"
        )


def _is_alone(file: int) -> bool:
    """Try to lock ``file`` exclusively, and return True if no other command is using the cluster's namespaces."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _enter(layout: Layout, before: Record, keeper_input: int) -> Record:
    """Join the cluster's namespaces, creating them first if there are none. Raises LocalClusterError."""
    record = before
    is_fresh = False
    if not before.holder.alive():
        is_copy = read_location(layout).is_unstarted_copy  # its files list the original's components and pods
        member = 0 if is_copy else _surviving_component(layout)
        is_fresh = not member
        if is_fresh and not is_copy:
            stop_orphaned_pods(layout)
        record = _start_keeper(layout, before, member, keeper_input)
    is_new_keeper = record is not before
    if record.has_cgroup and not record.has_stop_unit:
        record = replace(record, has_stop_unit=stop_unit.start(layout, cgroup.scope_of(record.pid).name))
    try:
        if is_fresh and (before.pid or last_isolation(layout) is WITH_PTRACE):
            _adapt_to_ids(layout, before, record)
        layout.logs.mkdir(mode=0o700, exist_ok=True)
        make_private(layout)
        outside.ensure(record.pid, layout.logs, layout.log("outside"))
        _join(record, is_fresh)
    except BaseException:
        if is_new_keeper:
            asyncio.run(subprocesses.stop(record.holder))
        raise
    return record


def _adapt_to_ids(layout: Layout, before: Record, after: Record) -> None:
    """Prepare the stored data, and warn the user, if the subordinate IDs have changed. Raises OSError."""
    ranges = {kind: [(first, count) for first, count in rows] for kind, rows in before.ranges.items()}  # JSON has lists
    if ranges != after.ranges and (warning := id_changes.prepare(layout, ranges, after.ranges)):
        cli.echo(f"warning: {warning}", err=True)


def read_record(layout: Layout) -> Record:
    """Read the cluster's rootless.json. Returns an empty record if the file is missing or damaged."""
    try:
        record = from_stored(Record, json.loads(layout.rootless.read_text()))
    except OSError, ValueError, TypeError:
        return Record()
    if record.run != str(layout.run.absolute()) and read_location(layout).is_unstarted_copy:
        return replace(record, started_ticks=0, run="")  # the original's keeper must count as dead
    return record


def _surviving_component(layout: Layout) -> int:
    """Return the pid of any component that is still running, or 0 if there is none."""
    return next((process.pid for file in layout.run.glob("*.pid") if (process := processes.read_pid_file(file))), 0)


def keeper_command(label: str, flags: int, member: int = 0) -> list[str]:
    """Return the command line of the process that keeps a cluster's namespaces alive."""
    return [*launcher(), sys.executable, "-I", "-S", str(KEEPER_SCRIPT), label, str(flags), str(member)]


def _start_keeper(layout: Layout, before: Record, member: int, keeper_input: int) -> Record:
    """Start the process that keeps the cluster's namespaces alive. Raises LocalClusterError.

    If ``member`` is a pid, the new process joins that process's namespaces. If it is 0, new namespaces are created.
    """
    ranges = before.ranges if member else id_mapping.subordinate_ranges()
    if before.ranges and not ranges:
        raise LocalClusterError(
            f"files in {layout.state_dir} belong to subordinate IDs that you no longer have: "
            f"{id_mapping.remedy(before.ranges)}"
        )
    load_uvm()  # a setuid program does this, which has no privileges inside the namespaces
    scope = [] if member else cgroup.scope_command(systemd.unit_name(layout))
    argv = [*scope, *keeper_command(str(layout.state_dir), NAMESPACES, member)]
    with memory_file() as errors:
        child = Child(argv, stdin=keeper_input, stdout=subprocess.PIPE, stderr=errors, cwd="/", start_new_session=True)
        assert child.stdout is not None
        with child.stdout:
            result = child.stdout.readline()
        if not result:
            raise LocalClusterError(f"the namespace keeper {describe_failure(child.wait(), errors)}")
    try:
        if code := int(result):
            raise OSError(code, os.strerror(code))
        if not member:
            id_mapping.write_maps(child.pid, ranges)
        elif before.has_cgroup:
            cgroup.join(member, child.pid)
    except BaseException as err:
        child.close()
        raise _userns_error(err) if isinstance(err, OSError) else err from None
    keeper = processes.identify(child.pid) or Process(0, 0)
    has_cgroup = before.has_cgroup if member else bool(scope) and cgroup.can_join(child.pid)
    has_stop_unit = bool(member) and before.has_stop_unit
    return Record(keeper.pid, keeper.started_ticks, has_cgroup, ranges, str(layout.run.absolute()), has_stop_unit)


def _userns_error(cause: OSError) -> LocalClusterError:
    sysctls = restrictions.blocking_sysctls()
    remedy = restrictions.remedy(sysctls[0]) if sysctls else "'ctl doctor' shows how to fix this"
    return LocalClusterError(
        f"{isolation.alternative()}\nThis host does not allow the user namespaces that a rootless cluster needs "
        f"({cause.strerror}): {remedy}"
    )


def _join(record: Record, is_fresh: bool) -> None:
    """Join the cluster's namespaces, and initialize them if they are new. Raises LocalClusterError."""
    user = os.geteuid()
    home = Path.home()
    masked = sandbox.masked_paths() if is_fresh else []
    if record.has_cgroup:
        cgroup.join(record.pid, os.getpid())
    try:
        cwd = Path.cwd()
        with Held(compat.pidfd_open(record.pid)) as keeper:
            setns(keeper, NAMESPACES)
        if is_fresh:
            _set_up_namespaces(record.has_cgroup)
    except OSError as err:
        if masked and os.geteuid() == 0:  # UID 0 shows that setns succeeded, so the error came from a mount
            raise LocalClusterError(
                f"{isolation.alternative()}\nThe kernel does not let a user namespace mount its own /proc and /sys, "
                f"because this host covers {masked[0]} ({err.strerror}): 'ctl doctor' shows how to fix this"
            ) from err
        raise _userns_error(err) from err
    with suppress(PermissionError):
        os.chdir(cwd)  # setns(2) goes to the root directory
    os.environ.update({USER_VARIABLE: str(user), "HOME": str(home)})
    os.environ.pop("SUDO_UID", None)  # after 'sudo -u', it names a user who does not exist here


def _set_up_namespaces(has_cgroup: bool) -> None:
    """Set up new namespaces like a freshly booted host. Raises OSError."""
    inert = linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC
    loopback_up()
    with _kept_visible(SECURITYFS):  # 'ctl why' reads the host's AppArmor profiles there
        mount_sysfs("/sys", inert)  # the host's sysfs shows the host's network interfaces
    if has_cgroup:
        mount("cgroup2", str(cgroup.TOP), "cgroup2", inert)
    else:
        mount(NO_CGROUPS, str(cgroup.TOP), "tmpfs", inert, "mode=755")
    mount("", "/", "", linux.MS_REC | linux.MS_SHARED)  # for volumes with mount propagation


@contextmanager
def _kept_visible(path: Path) -> Iterator[None]:
    """Preserve the mount at ``path``, if possible, while the block mounts something over a parent directory."""
    with ExitStack() as stack:
        tree = -1
        with suppress(OSError):
            if path.is_mount():
                copy = Held(open_tree(str(path)))
                tree = stack.enter_context(copy)
        yield
        if tree >= 0:
            with suppress(OSError), Held(os.open(path, linux.O_PATH | os.O_CLOEXEC)) as target:
                move_mount(tree, target)


@contextmanager
def without_keeper(layout: Layout) -> Iterator[None]:
    """Kill the process that keeps a stopped cluster's namespaces alive, and let no other start during the block."""
    with ExitStack() as stack:
        if layout.rootless.exists():
            directory, _ = acquire(layout.state_dir)
            stack.callback(os.close, directory)
            asyncio.run(subprocesses.stop(read_record(layout).holder))
        yield


def _clean_up(layout: Layout, owns_directory: bool) -> None:
    """If no cluster was created, remove the files that :func:`inside` created."""
    if not layout.settings.exists():
        for file in (
            layout.rootless,
            layout.log("outside"),
            layout.logs / outside.REPORT,
            layout.logs / outside.RESTARTS,
        ):
            file.unlink(missing_ok=True)
        for directory in (layout.logs, *([layout.state_dir] if owns_directory else [])):
            with suppress(OSError):  # it contains the user's files
                directory.rmdir()
