"""A signal reaches only a process that the search still finds after the process was opened."""

import signal
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from knarr.linux import signals
from knarr.processes.child import Child

REUSE = """
import signal, subprocess
from knarr.linux.signals import signal_found

def start(pid):
    with open("/proc/sys/kernel/ns_last_pid", "w") as file:
        file.write(str(pid - 1))
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    assert child.pid == pid
    return child

def find_and_replace():
    children[0].communicate()
    children.append(start(100))
    return [100]

children = [start(100)]
signal_found([100], signal.SIGKILL, find_and_replace)
children[1].communicate()
print(children[1].returncode)
"""


def test_only_the_processes_that_are_found_again_are_signaled(monkeypatch):
    monkeypatch.setattr(signals, "OPEN_MAX", 2)
    with ExitStack() as stack:
        children = [stack.enter_context(closing(Child(["cat"], stdin=subprocess.PIPE))) for _ in range(4)]
        pids = [child.pid for child in children]
        signals.signal_found(pids[:3], signal.SIGKILL, lambda: pids[1:])
        for child in children:
            child.communicate()
    assert [child.returncode for child in children] == [0, -9, -9, 0]


@pytest.mark.root
def test_a_process_that_gets_the_pid_after_the_last_search_is_not_signaled():
    command = ["unshare", "--pid", "--fork", "--mount-proc", sys.executable, "-c", REUSE]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "0\n"
