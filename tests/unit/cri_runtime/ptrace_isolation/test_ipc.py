"""The IPC objects of a pod are removed with the last pod that uses them, and no others are."""

import ctypes
import errno
import os
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.ptrace_isolation import ipc
from knarr.cri_runtime.syscalls.handlers.ipc import control, get
from knarr.cri_runtime.syscalls.model.credentials import Credentials

IPC_RMID, IPC_SET = 0, 1


def thread_of(objects: ipc.IpcObjects) -> SimpleNamespace:
    return SimpleNamespace(processes=SimpleNamespace(ipc=objects), credentials=Credentials(0, 0))


def test_pods_have_their_own_keys_and_change_only_their_own_objects(tmp_path_factory):
    directory = str(tmp_path_factory.mktemp("ipc"))
    first, sibling = ipc.IpcObjects(directory), ipc.IpcObjects(directory)
    stranger = ipc.IpcObjects(str(tmp_path_factory.mktemp("ipc")))
    assert first.real_key(42) == sibling.real_key(42) != stranger.real_key(42)
    first.write("shm", 7, bytes(28))
    for command in (IPC_RMID, IPC_SET):
        with pytest.raises(OSError) as raised:
            control(thread_of(stranger), "shm", 7, command, 0)
        assert raised.value.errno == errno.EINVAL
    assert control(thread_of(sibling), "shm", 7, IPC_RMID, 0) is None
    assert not first.shows("shm", 7)


def test_the_last_supervisor_removes_the_objects(tmp_path, monkeypatch):
    calls = []
    monkeypatch.setattr(ipc, "syscall", lambda *args: calls.append(args))
    owner, guest = ipc.hold(str(tmp_path)), ipc.hold(str(tmp_path))
    ipc.IpcObjects(str(tmp_path)).write("shm", 7, b"")
    ipc.IpcObjects(str(tmp_path)).write("mq", "knarr-1-jobs", b"")
    ipc.release(owner)
    assert not calls
    ipc.release(guest)
    assert sorted(calls) == [("mq_unlink", b"knarr-1-jobs"), ("shmctl", 7, 0, 0)]


def test_a_pod_with_the_hosts_ipc_uses_the_hosts_keys():
    assert get(thread_of(ipc.IpcObjects("")), "shm", 42, 4096, 0o1666) is None


def test_a_queue_is_recorded_even_if_it_cannot_be_opened(tmp_path):
    name = ctypes.create_string_buffer(b"jobs")
    thread = SimpleNamespace(tid=os.getpid(), scratch=SimpleNamespace(put=len))
    steps = ipc.IpcObjects(str(tmp_path)).use_queue(thread, "mq_open", ctypes.addressof(name), os.O_CREAT, 0o666, 0)
    next(steps)
    with pytest.raises(StopIteration):
        steps.send(-errno.EACCES)
    assert [path.name.endswith("-jobs") for path in tmp_path.iterdir()] == [True]
