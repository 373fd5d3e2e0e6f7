"""Ends the processes that are left in the namespaces of a rootless cluster."""

import asyncio
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

from knarr.concurrency.tasks import gather
from knarr.containers import stop_plan
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.processes import Process
from knarr.ctl.local.state.layout import Layout
from knarr.linux import procfs
from knarr.processes import subprocesses

POD_PREFIX = "pod:"
"""The prefix of the process name that identifies a pod's supervisor."""


def hold_mount_namespace(keeper: Process, stack: ExitStack) -> os.stat_result | None:
    """Keep a process's mount namespace open until ``stack`` closes, so that its inode number is not reused.

    Returns the namespace's stat result, or None if the process has exited.
    """
    with suppress(OSError):
        held = os.open(f"/proc/{keeper.pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        stack.callback(os.close, held)
        if keeper.alive():  # check this after the open, in case another process has reused the pid
            return os.fstat(held)
    return None


def destroy_namespaces(namespace: os.stat_result | None) -> None:
    """Stop every process in a mount namespace except the caller. Pods are stopped last, and gracefully."""
    if namespace is None:
        return
    # Repeat, because the cluster's supervisor restarts components until it is stopped itself.
    while left := list(_members_of(namespace)):
        pods = [process for process in left if _name_of(process.pid).startswith(POD_PREFIX)]
        others = [process for process in left if process not in pods]
        for process in others:
            asyncio.run(subprocesses.stop(process))
        if not others:  # no kubelet is left that could restart the pods
            _stop_pods(pods)


def _members_of(namespace: os.stat_result) -> Iterator[Process]:
    for pid in procfs.pids():
        with suppress(OSError):
            process = processes.identify(pid)
            if process and pid != os.getpid() and os.path.samestat(Path(f"/proc/{pid}/ns/mnt").stat(), namespace):
                yield process


def stop_orphaned_pods(layout: Layout) -> None:
    """Stop pods that still run in namespaces from an earlier start of the cluster. Such pods have no network."""
    pod_dirs = [*layout.run.glob("cri/pods/*"), *layout.state_dir.glob("nodes/*/run/cri/pods/*")]
    if names := {f"{POD_PREFIX}{pod_dir.name[:11]}" for pod_dir in pod_dirs}:
        _stop_pods(filter(None, (processes.identify(pid) for pid in procfs.pids() if _name_of(pid) in names)))


def _stop_pods(supervisors: Iterable[Process]) -> None:
    """Send SIGTERM to the supervisors of pods, and wait while they stop their containers."""
    grace_s = stop_plan.TIMEOUT_S + 2 * stop_plan.MIN_GRACE_S
    asyncio.run(gather([subprocesses.stop(process, grace_s) for process in supervisors]))


def _name_of(pid: int) -> str:
    with suppress(OSError):
        return procfs.name(pid)
    return ""
