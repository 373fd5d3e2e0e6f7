"""Chooses whether a node isolates its containers with namespaces or with ptrace(2).

The choice is made each time a stopped node starts. If ptrace is chosen, a marker file is created so that later
commands make the same choice. ``state/isolation.py`` describes what follows from the choice.
"""

import os
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.rootless import sandbox
from knarr.ctl.local.state.errors import LocalClusterError, NeedsNamespaces
from knarr.ctl.local.state.isolation import (
    ISOLATION_VARIABLE,
    NOT_A_SANDBOX,
    WITH_PTRACE,
    WITHOUT_PTRACE,
    Isolation,
    last_isolation,
    ptrace_marker,
)
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.own_disk import is_on_overlayfs
from knarr.ctl.local.state.resolution import needs_namespaces
from knarr.linux import compat
from knarr.linux.privileges import may_isolate
from knarr.linux.ptrace_mode import is_requested
from knarr.network.loopback.addresses import NEEDS_NAMESPACES
from knarr.storage.files import replace_file
lazy from knarr.cri_runtime.ptrace_isolation import fence

SETTING = ISOLATION_VARIABLE
NAMESPACES, PTRACE = "namespaces", "ptrace"


class Need(Enum):
    """The kind of workload that a command will run."""

    NOTHING = auto()
    """The command does not start the node, and keeps the isolation method that the node last used."""
    CONTAINERS = auto()
    PODS = auto()
    NAMESPACES = auto()
    """The command does not work with ptrace, as it creates network namespaces."""


def requested() -> str:
    """Return the isolation method that the user has set in the environment, or "" if none. Raises LocalClusterError."""
    value = os.environ.get(SETTING, "")
    if value not in ("", NAMESPACES, PTRACE):
        raise LocalClusterError(f"{SETTING} is {value!r}: set it to {NAMESPACES} or {PTRACE}, or unset it")
    return value


def uses_ptrace(layout: Layout, need: Need) -> bool:
    """Return whether the node uses ptrace instead of namespaces, or will when it starts. Raises LocalClusterError."""
    if os.geteuid() == 0 and rootless_user():  # this process is already in a rootless cluster's namespaces
        return False
    if need is Need.NOTHING:
        return is_requested() or last_isolation(layout) is WITH_PTRACE
    forced = requested()
    is_running = _runs_with_ptrace(layout)
    if is_running or is_requested():
        is_chosen = True
    elif any(processes.read_pid_file(file) for file in layout.run.glob("*.pid")):
        is_chosen = False
    else:
        is_chosen = forced == PTRACE if forced else _is_only_choice(layout)
    if not is_chosen or need is Need.CONTAINERS:
        return is_chosen
    if need is Need.NAMESPACES:
        return _refuse_if_chosen(is_running, forced)
    if needs_namespaces(layout) and (is_running or forced != PTRACE):
        first = "run 'ctl down', and then " if is_running else ""
        raise LocalClusterError(
            f"the cluster in {layout.state_dir} has run its pods with namespaces, but its node would now isolate them "
            f"with ptrace, which {NOT_A_SANDBOX}. To get namespaces back, {first}follow the advice of 'ctl doctor'. "
            f"To use ptrace, {first}run '{SETTING}={PTRACE} ctl up'"
        )
    # If the host forbids ptrace too, root still gets a cluster, but without a node.
    return is_running or bool(forced) or not sandbox.ptrace_refusal()


def pod_isolation(layout: Layout) -> Isolation:
    """Return the isolation with which ``ctl up`` runs the cluster's pods, or would if it were called now."""
    with suppress(LocalClusterError):  # the cluster is waiting for its namespaces
        if uses_ptrace(layout, Need.PODS) and not sandbox.ptrace_refusal():
            return WITH_PTRACE
    return WITHOUT_PTRACE


def require_namespaces(layout: Layout, feature: str) -> None:
    """Raise LocalClusterError if the node uses ptrace, with which ``feature`` does not work."""
    if is_requested() or _runs_with_ptrace(layout):
        raise NeedsNamespaces(feature)


def _refuse_if_chosen(is_running: bool, forced: str) -> bool:
    """Raise LocalClusterError if ptrace is in use, was asked for, or is all that the host allows. Else return False."""
    if steps := ["run 'ctl down'"] * is_running + [f"unset {SETTING}"] * (forced == PTRACE):
        raise LocalClusterError(
            f"{NEEDS_NAMESPACES.format('this command')}. If 'ctl doctor' finds that this host allows namespaces, "
            f"{' and '.join(steps)} first"
        )
    with suppress(ChildProcessError):  # ptrace may have been chosen only because of the state directory's file system
        if sandbox.try_namespaces():
            raise NeedsNamespaces("this command")
    return False


def _runs_with_ptrace(layout: Layout) -> bool:
    """Return whether the node was started with ptrace, and has not been stopped or rebooted since."""
    with suppress(OSError):
        return ptrace_marker(layout).read_text() == _host_run() and layout.run.exists()
    return False


def _host_run() -> str:
    """Return an identifier that changes when the host reboots, or when the container around knarr restarts."""
    with suppress(OSError):
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {processes.identify(1)}\n"
    return "\n"


def _is_only_choice(layout: Layout) -> bool:
    """Return whether namespaces cannot work here, and knarr may fall back to ptrace without being asked."""
    if compat.IS_GVISOR or (os.geteuid() == 0 and not may_isolate()) or is_on_overlayfs(layout.state_dir):
        return may_choose_ptrace()
    if os.environ.get("KNARR_CHECK_HOST") == "no" or not sandbox.may_be_restricted():
        return False
    try:
        return may_choose_ptrace() and sandbox.try_namespaces() is not None
    except ChildProcessError:  # the test was inconclusive, so try to start the node with namespaces
        return False


def may_choose_ptrace() -> bool:
    """Return whether knarr may fall back to ptrace automatically.

    ptrace alone is not a security boundary, so Landlock or a sandbox around knarr must also protect the host's files.
    """
    return bool(fence.version()) or sandbox.is_container() or sandbox.has_seccomp_filter() or compat.IS_GVISOR


def alternative() -> str:
    """Return a message that says how to run pods without namespaces, for a node that has not chosen ptrace."""
    if refusal := sandbox.ptrace_refusal():
        return f"Without namespaces, pods need ptrace, which this host forbids too ({refusal})."
    return f"With {SETTING}={PTRACE}, pods run without namespaces, but that isolation {NOT_A_SANDBOX}."


def record(layout: Layout) -> None:
    """Create or remove the ptrace marker file of a node that is starting. Raises OSError.

    If the node did not use ptrace before but does now, print a note for the user.
    """
    if not is_requested():
        ptrace_marker(layout).unlink(missing_ok=True)
        return
    if last_isolation(layout) is not WITH_PTRACE:
        cli.echo(f"note: {WITH_PTRACE.announcement()}", err=True)
    replace_file(ptrace_marker(layout), _host_run(), 0o644)
    layout.rootless.unlink(missing_ok=True)
