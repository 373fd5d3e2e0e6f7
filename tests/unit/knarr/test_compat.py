"""The calls that some Python builds lack. tests/e2e/test_installation.py runs on such builds."""

import fcntl
import os
import signal

import pytest

from knarr.linux import compat, libc
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held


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


@pytest.mark.parametrize("is_gvisor", [False, True])
def test_a_directory_is_not_opened_through_a_link(tmp_path, monkeypatch, is_gvisor):
    def open_like_gvisor(path, flags, dir_fd=None):
        follows = flags & os.O_DIRECTORY and not flags & O_PATH
        return real_open(path, flags & ~os.O_NOFOLLOW if follows else flags, dir_fd=dir_fd)

    (tmp_path / "link").symlink_to(tmp_path)
    real_open = os.open
    with monkeypatch.context() as patches:
        if is_gvisor:
            patches.setattr(compat, "IS_GVISOR", True)
            patches.setattr(os, "open", open_like_gvisor)
        with Held(compat.open_directory(tmp_path)) as fd:
            assert os.path.samestat(os.fstat(fd), tmp_path.stat())
            with pytest.raises(NotADirectoryError):
                compat.open_directory("link", fd)


def test_a_file_in_memory_is_written_and_sealed():
    with os.fdopen(compat.memfd_create("test", compat.MFD_CLOEXEC | compat.MFD_ALLOW_SEALING), "rb") as file:
        assert compat.pwrite_durably(file.fileno(), b"ab", 1) == 2
        fcntl.fcntl(file, compat.F_ADD_SEALS, compat.F_SEAL_WRITE)
        assert file.read() == b"\0ab" and not os.get_inheritable(file.fileno())
        with pytest.raises(PermissionError):
            os.write(file.fileno(), b"c")


def test_a_durable_write_takes_a_part_of_a_buffer_and_an_offset_above_4_gib(tmp_path):
    with (tmp_path / "sparse").open("w+b") as file:
        assert compat.pwrite_durably(file.fileno(), memoryview(b"ab\0cd")[1:], 5 << 30) == 4
        assert os.pread(file.fileno(), 9, 5 << 30) == b"b\0cd"


def test_an_unknown_architecture_gets_a_message_instead_of_another_system_call(monkeypatch):
    monkeypatch.setattr(libc, "_MACHINE", "riscv64")
    with pytest.raises(OSError, match="pidfd_open needs Linux on x86-64 or aarch64"):
        compat.pidfd_open(os.getpid())
