"""Starts a cluster again if its processes were killed, as some sandboxes do between two commands."""
# ruff: noqa: PTH116 -- every call of kubectl loads this module, and pathlib takes longer to load

import os
import sys
lazy import socket
lazy import subprocess

from knarr.ctl.lib.defaults import RUN_DIR, STARTED, STATE_DIR, UNFINISHED
from knarr.linux import procfs
from knarr.storage.user_files import read_file


def revive(state_dir: str) -> None:
    """Start the cluster if it was killed, or wait until another command has started it. A failure is only printed."""
    if needs_revival(state_dir):
        argv = [sys.executable, "-P", "-m", "knarr.ctl.admin.service", "revive", state_dir]
        # With a session of its own, the start continues if a script's timeout ends this command.
        subprocess.call(argv, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, start_new_session=True)


def needs_revival(state_dir: str) -> bool:
    """Return whether this user has started the cluster and not stopped it, and yet it is not completely up."""
    try:
        if os.stat(f"{state_dir}/{STARTED}").st_uid != os.geteuid():
            return False
    except OSError:
        return False
    if os.access(f"{state_dir}/../../lab.json", os.F_OK):  # a machine of 'ctl lab' must not start on the host
        return False
    run = RUN_DIR if state_dir == STATE_DIR else f"{state_dir}/run"
    if _is_running(f"{run}/supervisor.pid"):
        is_running = _is_running(f"{run}/apiserver.pid")
    else:  # the processes may be alive in another PID namespace
        with socket.socket(socket.AF_UNIX) as connection:
            is_running = connection.connect_ex(f"{run}/ctl.sock") == 0
    # This check comes last, because a start in progress creates the marker before it creates the processes.
    return not is_running or os.access(f"{state_dir}/{UNFINISHED}/up", os.F_OK)


def _is_running(pid_file: str) -> bool:
    """Check a pid file as ``processes.read_pid_file`` does, whose imports take longer than most commands."""
    try:
        pid, started_ticks = (int(word.strip(b",}")) for word in read_file(pid_file).split()[1::2])
        stat = procfs.Stat(pid)
    except OSError, ValueError:
        return False
    return stat.started_ticks == started_ticks and not stat.has_exited
