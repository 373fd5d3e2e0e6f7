"""The file in which emulators store the users of Unix sockets has fewer slots than the host has pids."""

import copy
import os
import subprocess

import pytest

from knarr.cri_runtime.syscalls import peers
from knarr.cri_runtime.syscalls.model.credentials import Credentials
from knarr.cri_runtime.syscalls.peers import SERVER, Identity, Peers


@pytest.fixture
def file(tmp_path):
    file = Peers(str(tmp_path / "peers"))
    yield file
    os.close(file._fd)


def in_same_slot(process: Identity) -> Identity:
    """An exited process whose pid is higher than any real one."""
    other = copy.copy(process)
    other.pid += peers._SLOTS << 5
    return other


def test_a_running_server_keeps_its_user_when_another_pid_gets_its_slot(file):
    server = Identity(os.getpid())
    other = in_same_slot(server)
    file.publish(server, SERVER, Credentials(5, 6))
    file.publish(other, SERVER, Credentials(7, 8))
    assert file.look_up(server.pid, SERVER, server) == (server.pid, 5, 6)
    assert file.look_up(other.pid, SERVER, server) == (other.pid, 7, 8)


def test_the_slot_of_an_exited_process_is_reused(file):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        exited = Identity(process.pid)
    other = in_same_slot(exited)
    file.publish(exited, SERVER, Credentials(5, 6))
    size = os.fstat(file._fd).st_size
    file.publish(other, SERVER, Credentials(7, 8))
    assert file.look_up(other.pid, SERVER, other) == (other.pid, 7, 8)
    assert os.fstat(file._fd).st_size == size
