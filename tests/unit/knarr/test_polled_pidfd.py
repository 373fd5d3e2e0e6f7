"""The substitute for a pidfd reports the exit of its process, and signals no other."""

import os
import select
import signal
import subprocess

import pytest
from support.waiting import until

from knarr.linux import polled_pidfd, procfs
from knarr.linux.paths import Held


@pytest.fixture
def process():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as started:
        yield started


def test_the_pipe_becomes_readable_when_the_process_exits(process):
    with Held(polled_pidfd.open_pipe(process.pid)) as pipe:
        assert not select.select([pipe], [], [], 0.02)[0]
        polled_pidfd.send_signal(pipe, signal.SIGTERM)
        assert select.select([pipe], [], [], 30)[0]  # although nobody has reaped it
        assert process.wait() == -signal.SIGTERM
        with pytest.raises(ProcessLookupError):
            polled_pidfd.send_signal(pipe, 0)
    with pytest.raises(ProcessLookupError):
        polled_pidfd.open_pipe(process.pid)


def test_a_later_owner_of_the_pid_gets_no_signal(process, monkeypatch):
    with Held(polled_pidfd.open_pipe(process.pid)) as pipe:
        successor = procfs.Stat(process.pid)
        successor.started_ticks += 1
        monkeypatch.setattr(procfs, "Stat", lambda pid: successor)
        with pytest.raises(ProcessLookupError):
            polled_pidfd.send_signal(pipe, signal.SIGKILL)
    process.stdin.close()
    assert process.wait() == 0


def test_closing_the_pipe_ends_the_watch(process):
    def is_watched():
        return f"/proc/{process.pid}/stat" in procfs.open_files(os.getpid())

    with Held(polled_pidfd.open_pipe(process.pid)):
        assert is_watched()
    until(lambda: not is_watched())
