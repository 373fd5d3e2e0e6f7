"""The System V IPC objects of a pod are removed with the last pod that uses them, and no others are."""

import errno

import pytest

from knarr.cri_runtime.ptrace_isolation import ipc


def create(objects: ipc.IpcObjects, number: int, flags: int = 0o1666) -> int:
    """Let shmget(2) return ``number``, and return the key that the kernel has seen."""
    steps = objects.get("shmget", 42, 4096, flags)
    _, key, *_ = next(steps)
    with pytest.raises(StopIteration):
        steps.send(number)
    return key


def test_pods_have_their_own_keys_and_remove_only_their_own_objects(tmp_path_factory):
    directory = str(tmp_path_factory.mktemp("ipc"))
    first, sibling = ipc.IpcObjects(directory), ipc.IpcObjects(directory)
    stranger = ipc.IpcObjects(str(tmp_path_factory.mktemp("ipc")))
    assert create(first, 7) == create(sibling, 7, flags=0) != create(stranger, 8)
    with pytest.raises(OSError) as raised:
        stranger.forget("shmget", 7)
    assert raised.value.errno == errno.EINVAL
    sibling.forget("shmget", 7)
    assert not first.shows("shmget", 7)


def test_the_last_supervisor_removes_the_objects(tmp_path, monkeypatch):
    calls = []
    monkeypatch.setattr(ipc, "syscall", lambda *args: calls.append(args))
    owner, guest = ipc.hold(str(tmp_path)), ipc.hold(str(tmp_path))
    create(ipc.IpcObjects(str(tmp_path)), 7)
    ipc.release(owner)
    assert not calls
    ipc.release(guest)
    assert calls == [("shmctl", 7, 0, 0)]


def test_a_pod_with_the_hosts_ipc_uses_the_hosts_keys():
    assert ipc.IpcObjects("").get("shmget", 42, 4096, 0o1666) is None
