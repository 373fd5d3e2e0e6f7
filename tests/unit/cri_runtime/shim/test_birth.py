"""First processes that never come to wait for their start."""

import fcntl
import os
import resource
import signal
import socket
import time
from pathlib import Path

import pytest

from cri_runtime.linux.calls import REPORT_FD
from cri_runtime.linux.namespace import unshare
from cri_runtime.pod.shim_client import Zygote
from cri_runtime.shim import spawn
from cri_runtime.shim.failures import Failure
from knarr.linux.constants import CLONE_NEWNS
from tests.forked import in_child
from tests.unit.cri_runtime.shim.specs import specification

STOP, CONT = signal.SIGSTOP, signal.SIGCONT
SPEC = specification("/none") | {"oom_score_adj": None, "mounts": [], "shm": "/dev/shm", "stdin": True}


def test_a_killed_first_process_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    ours, theirs = socket.socketpair()
    monkeypatch.setattr(socket, "socketpair", lambda *_: (ours, theirs))
    newborn = spawn.InitProcess()
    theirs.close()
    with pytest.raises(Failure, match="was killed"):
        newborn.wait_for_mounts()
    newborn.discard()


@pytest.mark.parametrize(
    ("signals", "text"), [((), "does nothing for 1 s"), ((STOP,), "stopped"), ((STOP, CONT), "stopped")]
)
def test_a_stalled_first_process_holds_its_supervisor_up_for_a_while_only(
    monkeypatch: pytest.MonkeyPatch, signals: tuple[int, ...], text: str
) -> None:
    monkeypatch.setattr(spawn, "SETUP_TIMEOUT_S", 1)
    newborn = spawn.InitProcess()
    newborn.pid = os.posix_spawn("/bin/sleep", ["sleep", "1000"], {})
    for number, seen in zip(signals, (os.WSTOPPED, os.WCONTINUED), strict=False):
        os.kill(newborn.pid, number)
        os.waitid(os.P_PID, newborn.pid, seen | os.WNOWAIT)
    with pytest.raises(Failure, match=text):
        newborn.wait_for_mounts()
    newborn.discard()


@pytest.mark.root
@pytest.mark.parametrize("tty", [False, True])
@pytest.mark.parametrize("room", range(1, 16))
def test_one_for_which_there_are_too_few_descriptors_leaves_none(room: int, tty: bool) -> None:
    """Or the next has even fewer. A child tries it, as it changes its own limit."""
    in_child(lambda: leaves_none(room, tty))


def leaves_none(room: int, tty: bool) -> None:
    """No descriptor stays open after a birth that had ``room`` of them, and no program."""
    unshare(CLONE_NEWNS)  # threads that gRPC gives a child share its place, and who shares that cannot leave it
    home = spawn.HostNamespaces()
    highest = max(int(fd.name) for fd in Path("/proc/self/fd").iterdir())
    while (last := os.open("/dev/null", os.O_RDONLY)) < highest:
        pass  # no number is free below the limit but those of the room
    before = len(list(Path("/proc/self/fd").iterdir()))
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (last + 1 + room, hard))
    try:
        spawn.spawn_init(home, {**SPEC, "tty": tty}, -1)
    except (Failure, OSError):  # while it is handled it keeps all that there was, and so what nobody has closed
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        assert len(list(Path("/proc/self/fd").iterdir())) == before
        return
    pytest.fail("it was born")


def test_the_zygote_runs_from_a_sealed_file_and_keeps_the_low_descriptors_taken() -> None:
    """A container could write to the interpreter's own file, once it has opened /proc/PID/exe of a fork."""
    zygote = Zygote()
    zygote.start()
    try:
        home = Path(f"/proc/{zygote._process.pid}")
        while (home / "comm").read_text() != "knarr-zygote\n":
            time.sleep(0.01)
        with (home / "exe").open("rb") as program:
            assert fcntl.fcntl(program, fcntl.F_GET_SEALS) & fcntl.F_SEAL_WRITE
        assert (home / "fd" / str(REPORT_FD)).readlink() == Path("/dev/null")
    finally:
        zygote.close()
