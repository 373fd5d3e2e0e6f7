"""A running container never finds its /etc/hosts or /etc/resolv.conf empty while knarr rewrites the file."""

import os
import sys

import pytest

from knarr.control.kubelet.storage.volumes import Volumes
from knarr.cri_runtime.engine.networks import files
from knarr.protos.k8s import core_v1_pb2 as core


def contents_during(path, change):
    """The file's content at each function call of ``change``. Like a bind mount, the reader keeps the same inode."""
    seen = []
    previous = sys.getprofile()
    with path.open("rb") as file:
        sys.setprofile(lambda *_: seen.append(os.pread(file.fileno(), 4096, 0).decode()))
        try:
            change()
        finally:
            sys.setprofile(previous)
    return seen


def test_the_start_of_a_container_does_not_disturb_the_hosts_file_of_its_pod(tmp_path):
    pod = core.Pod(metadata={"name": "web", "uid": "1"})
    volumes = Volumes(tmp_path)

    def write():
        return volumes.hosts_file(pod, "web", ("10.0.0.5",), "cluster.local")

    path = write()
    text = path.read_text()
    assert "10.0.0.5\tweb\n" in text
    assert set(contents_during(path, write)) == {text}


@pytest.mark.parametrize("entries", ["", "10.0.0.5\tweb\n10.0.1.5\tweb\n"], ids=["disconnect", "connect"])
def test_localhost_stays_in_the_file_when_the_networks_of_a_container_change(tmp_path, entries):
    localhost = "127.0.0.1\tlocalhost\n"
    before = localhost + "10.0.0.5\tweb\n"
    path = tmp_path / "hosts"
    path.write_text(before)
    seen = contents_during(path, lambda: files.update(path, before, localhost + entries))
    assert all(text.startswith(localhost) for text in seen)
    assert seen[-1] == localhost + entries
