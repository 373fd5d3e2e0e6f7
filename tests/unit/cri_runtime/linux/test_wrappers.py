"""Each system call wrapper, on the real kernel, in a disposable child process."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.cri_runtime.linux import namespace, sockets
from knarr.linux import constants as c
from tests.support.forked import in_child

pytestmark = [
    pytest.mark.root,
]


CLONE = """
import os, sys
from knarr.cri_runtime.linux import namespace

pid, _ = namespace.clone3(0, os.open(sys.argv[1], os.O_RDONLY | os.O_DIRECTORY))
if pid == 0:
    os._exit(os.path.basename(sys.argv[1]) not in open("/proc/self/cgroup").read())
sys.exit(os.waitpid(pid, 0)[1] != 0)
"""
"""Runs in a new interpreter: a forked child may have gRPC threads, and clone3 needs a single-threaded caller."""
CLONE_PID = """
import os, sys
from knarr.cri_runtime.linux import namespace
from knarr.linux import compat
from knarr.linux.constants import CLONE_NEWPID

pid, pidfd = namespace.clone3(CLONE_NEWPID)
if pid == 0:
    os._exit(7 if os.getpid() == 1 else 8)
compat.pidfd_send_signal(pidfd, 0)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


def test_clone3_creates_namespaces_and_a_pidfd() -> None:
    assert subprocess.run([sys.executable, "-c", CLONE_PID], timeout=60).returncode == 7


def test_clone3_starts_the_child_in_a_cgroup() -> None:
    rows = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    top = next((Path(row[1]) for row in rows if row[2] == "cgroup2"), None)
    if top is None:
        pytest.skip("no cgroup2 is mounted")
    cgroup = top / f"knarr-test-{os.getpid()}"
    cgroup.mkdir()
    try:
        assert subprocess.run([sys.executable, "-c", CLONE, cgroup], timeout=60).returncode == 0
    finally:
        cgroup.rmdir()


def test_setns_enters_by_descriptor() -> None:
    def work() -> None:
        before = str(Path("/proc/self/ns/uts").readlink())
        original = os.open("/proc/self/ns/uts", os.O_RDONLY)
        namespace.unshare(c.CLONE_NEWUTS)
        namespace.sethostname("elsewhere")
        assert socket.gethostname() == "elsewhere" and str(Path("/proc/self/ns/uts").readlink()) != before
        namespace.setns(original, c.CLONE_NEWUTS)
        assert str(Path("/proc/self/ns/uts").readlink()) == before

    in_child(work)


def test_sockets_may_have_long_paths(tmp_path: Path) -> None:
    directory = tmp_path / ("d" * 100)
    directory.mkdir()
    with sockets.bind_unix(str(directory), "s") as listener, sockets.connect_unix(str(directory), "s") as client:
        accepted, _ = listener.accept()
        client.sendall(b"x")
        assert accepted.recv(1) == b"x"
        accepted.close()
    assert (directory / "s").stat().st_mode & 0o777 == 0o600
    with pytest.raises(ConnectionRefusedError):
        sockets.connect_unix(str(directory), "s")
