"""Fallbacks for features that some Python builds lack. tests/e2e/test_installation.py runs on such builds."""

import fcntl
import os
import signal

import pytest

from knarr.linux import compat
from knarr.linux.constants import SPLICE_F_NONBLOCK


@pytest.fixture(params=["complete", "portable"], autouse=True)
def python_build(request, monkeypatch):
    def without_setsid(*args, **options):
        raise NotImplementedError

    if request.param == "portable":
        for name in ("os.pidfd_open", "os.memfd_create", "os.RWF_DSYNC", "os.splice", "signal.pidfd_send_signal"):
            monkeypatch.delattr(name, raising=False)
        monkeypatch.setattr(os, "posix_spawn", without_setsid)


def test_a_program_starts_in_its_own_session_with_its_files_and_signals(tmp_path):
    script = 'echo "$WORD" $(cut -d" " -f6 /proc/$$/stat) >&2; kill -PIPE $$'
    actions = [
        (os.POSIX_SPAWN_OPEN, 1, str(tmp_path / "log"), os.O_WRONLY | os.O_CREAT, 0o644),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    pid = compat.spawn_session(["/bin/sh", "-c", script], {"WORD": "été"}, actions, [signal.SIGPIPE])
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGPIPE
    assert (tmp_path / "log").read_text() == f"été {pid}\n"
    with pytest.raises(FileNotFoundError, match="absent"):
        compat.spawn_session([str(tmp_path / "absent")], {}, [])


def test_a_process_is_signaled_by_its_pidfd():
    pid = compat.spawn_session(["/bin/sleep", "600"], {}, [])
    with os.fdopen(compat.pidfd_open(pid)) as pidfd:
        compat.pidfd_send_signal(pidfd.fileno(), signal.SIGKILL)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
        with pytest.raises(ProcessLookupError):
            compat.pidfd_send_signal(pidfd.fileno(), 0)


def test_a_file_in_memory_is_written_and_sealed():
    with os.fdopen(compat.memfd_create("test", compat.MFD_CLOEXEC | compat.MFD_ALLOW_SEALING), "rb") as file:
        assert compat.pwrite_durably(file.fileno(), b"ab", 1) == 2
        fcntl.fcntl(file, compat.F_ADD_SEALS, compat.F_SEAL_WRITE)
        assert file.read() == b"\0ab" and not os.get_inheritable(file.fileno())
        with pytest.raises(PermissionError):
            os.write(file.fileno(), b"c")


def test_data_is_spliced_between_pipes():
    (first, writer), (reader, second) = os.pipe(), os.pipe()
    try:
        os.write(writer, b"abc")
        assert compat.splice(first, second, 2, SPLICE_F_NONBLOCK) == 2
        assert os.read(reader, 9) == b"ab" and os.read(first, 9) == b"c"
        with pytest.raises(BlockingIOError):
            compat.splice(first, second, 2, SPLICE_F_NONBLOCK)
    finally:
        for fd in (first, writer, reader, second):
            os.close(fd)
