"""Init processes that fail before they are ready to start."""

import fcntl
import os
import resource
import signal
import socket
import time
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.linux.calls import REPORT_FD
from knarr.cri_runtime.linux.namespace import unshare
from knarr.cri_runtime.pod.shim_client import Zygote
from knarr.cri_runtime.shim import spawn
from knarr.cri_runtime.shim.failures import Failure
from knarr.linux import compat
from knarr.linux.constants import CLONE_NEWNS
from tests.support.forked import in_child
from tests.unit.cri_runtime.shim.specs import specification

STOP = signal.SIGSTOP
CONT = signal.SIGCONT
SPEC = specification("/none") | {"oom_score_adj": None, "mounts": [], "shm": "/dev/shm", "stdin": True}


def test_a_killed_init_process_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    local, peer = socket.socketpair()
    monkeypatch.setattr(socket, "socketpair", lambda *_: (local, peer))
    process = spawn.InitProcess()
    peer.close()
    with pytest.raises(Failure, match="was killed"):
        process.wait_for_mounts()
    process.discard()


@pytest.mark.parametrize(
    ("signals", "text"), [((), "does nothing for 1 s"), ((STOP,), "stopped"), ((STOP, CONT), "stopped")]
)
def test_a_stalled_init_process_blocks_its_supervisor_only_until_a_timeout(
    monkeypatch: pytest.MonkeyPatch, signals: tuple[int, ...], text: str
) -> None:
    monkeypatch.setattr(spawn, "SETUP_TIMEOUT_S", 1)
    process = spawn.InitProcess()
    process.pid = os.posix_spawn("/bin/sleep", ["sleep", "1000"], {})
    for number, seen in zip(signals, (os.WSTOPPED, os.WCONTINUED), strict=False):
        os.kill(process.pid, number)
        os.waitid(os.P_PID, process.pid, seen | os.WNOWAIT)
    with pytest.raises(Failure, match=text):
        process.wait_for_mounts()
    process.discard()


def test_an_init_process_that_needs_more_cpu_time_gets_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spawn, "SETUP_TIMEOUT_S", 0.3)
    monkeypatch.setattr(spawn, "STARVED_TIMEOUT_S", 1)
    process = spawn.InitProcess()
    started_at = time.monotonic()
    process.pid = os.posix_spawn("/bin/sh", ["sh", "-c", "while :; do :; done"], {})
    with pytest.raises(Failure, match="does nothing"):
        process.wait_for_mounts()
    process.discard()
    assert time.monotonic() - started_at >= 1


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.parametrize("tty", [False, True])
@pytest.mark.parametrize("room", range(1, 16))
def test_a_spawn_that_runs_out_of_descriptors_leaks_none(room: int, tty: bool) -> None:
    """Otherwise the next spawn would have even fewer. Runs in a child, because it lowers the process's limit."""
    in_child(lambda: check_no_descriptor_leaks(room, tty))


def check_no_descriptor_leaks(spare: int, tty: bool) -> None:
    """Check that a spawn with only ``spare`` free descriptors and no program leaves none of them open."""
    unshare(CLONE_NEWNS)  # gRPC's threads in the child share its file system context, which would prevent setns
    namespaces = spawn.HostNamespaces()
    highest = max(int(fd.name) for fd in Path("/proc/self/fd").iterdir())
    while (last := os.open("/dev/null", os.O_RDONLY)) < highest:
        pass  # fill the gaps, so that only the spare descriptors are free below the limit
    before = len(list(Path("/proc/self/fd").iterdir()))
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (last + 1 + spare, hard))
    try:
        spawn.spawn_init(namespaces, {**SPEC, "tty": tty}, -1)
    except Failure, OSError:  # the active exception keeps the frames alive, and so anything that was not closed
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        assert len(list(Path("/proc/self/fd").iterdir())) == before
        return
    pytest.fail("it was born")


@pytest.mark.root
def test_the_zygote_runs_from_a_sealed_file_and_keeps_the_low_descriptors_taken() -> None:
    """A container could write to the interpreter's own file, once it has opened /proc/PID/exe of a fork."""
    zygote = Zygote()
    zygote.start()
    try:
        proc = Path(f"/proc/{zygote._process.pid}")
        until(lambda: (proc / "comm").read_text() == "knarr-zygote\n", "the zygote to start")
        with (proc / "exe").open("rb") as program:
            assert fcntl.fcntl(program, compat.F_GET_SEALS) & compat.F_SEAL_WRITE
        assert (proc / "fd" / str(REPORT_FD)).readlink() == Path("/dev/null")
    finally:
        zygote.close()
