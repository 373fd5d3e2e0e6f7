"""/proc as the kernel writes it, with names that confuse simple parsers."""

import os
import subprocess
import sys

import pytest

from knarr.linux import procfs

CHILD = "import sys; open('/proc/self/comm', 'wb', 0).write(b'a) Z 1\\r\\xff kB'); print(flush=True); sys.stdin.read()"


def test_a_process_may_have_any_name_and_arguments() -> None:
    command, variables = [sys.executable, "-c", CHILD, "", os.fsdecode(b"\xff b")], {"A": "b=c\nd"}
    with subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        stat = procfs.Stat(child.pid)
        assert (stat.parent, stat.has_exited) == (os.getpid(), False)
        assert (
            procfs.Stat("self").started_ticks <= stat.started_ticks <= (procfs.uptime_s()[0] + 1) * procfs.TICKS_PER_S
        )
        assert len(stat.command_line_addresses) == sum(len(os.fsencode(word)) + 1 for word in command)
        assert child.pid in procfs.pids()
        assert procfs.name(child.pid) == "a) Z 1\r\N{REPLACEMENT CHARACTER} kB"
        assert procfs.command_line(child.pid) == command
        assert procfs.environment(child.pid).items() >= variables.items()
        assert procfs.sizes(child.pid, "status")["VmRSS"] > 2**20
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert procfs.Stat(child.pid).has_exited
    with pytest.raises(FileNotFoundError):
        procfs.Stat(child.pid)


@pytest.mark.root
def test_a_mount_point_may_have_any_name(tmp_path) -> None:
    target = tmp_path / os.fsdecode(b"a - b\n\t\\040\r\xff")
    target.mkdir()
    command = ["unshare", "--mount", "sh", "-ec", 'mount -t tmpfs -o size=8k "my disk" "$0"; echo; exec cat', target]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        (mount,) = (mount for mount in procfs.mounts(child.pid) if mount.target == str(target))
    assert (mount.filesystem, mount.source, mount.option("size"), mount.is_shared) == ("tmpfs", "my disk", "8k", False)
