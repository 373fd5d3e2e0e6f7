"""Starting and stopping child processes, in blocking code and with asyncio."""

import asyncio
import os
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from knarr.installation import portable
from knarr.linux import procfs
from knarr.processes import subprocesses
from knarr.processes.child import Child, ChildGroup, stop


def stop_with_asyncio(process, grace_s):
    return asyncio.run(subprocesses.stop(process, grace_s))


@pytest.mark.parametrize("stop", [stop, stop_with_asyncio])
@pytest.mark.parametrize(
    ("setup", "grace_s", "fatal"),
    [(":", 60, signal.SIGTERM), ("trap '' TERM", 0.05, signal.SIGKILL), (":", 0, signal.SIGKILL)],
)
def test_a_process_is_killed_only_after_its_grace_period(stop, setup, grace_s, fatal):
    with closing(Child(["sh", "-c", f"{setup}; echo; exec sleep 600"], stdout=subprocess.PIPE)) as child:
        child.stdout.readline()
        assert stop(child, grace_s) == (fatal == signal.SIGTERM)
        assert child.returncode == -fatal
        assert stop(child, 0)


@pytest.mark.parametrize("is_linux", [True, False])
def test_a_group_leaves_no_child_behind(monkeypatch, is_linux):
    monkeypatch.setattr(portable, "LINUX", is_linux)
    before = set(procfs.children(os.getpid()))
    group = ChildGroup(["sleep", "600"])
    group.close(60)
    assert group.leader.returncode == -signal.SIGTERM
    with pytest.raises(FileNotFoundError):
        ChildGroup(["/no/such/program"])
    assert set(procfs.children(os.getpid())) <= before


def test_blocking_code_does_not_load_asyncio():
    program = "import sys, knarr.processes.child; sys.exit('asyncio' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
