"""Which files of the host a path on a node with its own tree leads to."""

from pathlib import Path, PurePosixPath

import pytest

from knarr.containers.node_files import NodeFiles, NodeMount
from knarr.control.kubelet.decisions.env import ConfigError, Sources
from knarr.control.kubelet.decisions.hostpaths import with_node_mounts
from knarr.control.kubelet.storage.volumes import Volumes
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.fixture
def files(tmp_path):
    for name in ("project", "data"):
        (tmp_path / name).mkdir()
    mounts = [f"{tmp_path}/project:/src:ro", f"{tmp_path}/data:/src/data"]
    files = NodeFiles.of(tmp_path / "kubelet", tmp_path / "cri.sock", [*map(NodeMount.parse, mounts)])
    files.create("a")
    return files


@pytest.mark.parametrize(
    ("path", "expected", "is_read_only"),
    [
        ("/etc/a", "kubelet/node/etc/a", False),
        ("/../../etc", "kubelet/node/etc", False),
        ("/srcs", "kubelet/node/srcs", False),
        ("/src/a", "project/a", True),
        ("/src/data/a", "data/a", False),
        ("/src/../a", "kubelet/node/a", False),
        ("/var/run/containerd/containerd.sock", "cri.sock", False),
        ("/var/lib/kubelet/plugins", "kubelet/plugins", False),
        ("{}/kubelet/claims/a", "kubelet/claims/a", False),
        ("{}/kubelet/../data", "kubelet/node/var/lib/data", False),
        ("/mnt/absolute/passwd", "kubelet/node/etc/passwd", False),
        ("/src/data/relative/a", "project/a", True),
    ],
)
def test_links_and_parents_stay_on_the_node(files, tmp_path, path, expected, is_read_only):
    (files.tree / "mnt/absolute").symlink_to("/etc")
    (tmp_path / "data/relative").symlink_to("../../../../src")
    assert files.locate(path.format(tmp_path))[1:3] == (tmp_path / expected, is_read_only)


def test_a_loop_of_links_is_an_error(files):
    (files.tree / "loop").symlink_to("/loop")
    with pytest.raises(OSError, match="symbolic links"):
        files.locate("/loop/a")


def test_a_restart_keeps_the_files_and_writes_nothing_to_the_host(files, tmp_path):
    (files.tree / "etc/hosts").write_text("changed")
    files.create("a")
    assert (files.tree / "etc/hosts").read_text() == "changed"
    assert not [*(tmp_path / "project").iterdir()]


def test_a_container_gets_the_mounts_below_its_volume_and_none_becomes_writable(files, tmp_path):
    def mounts(path, subpath="", readonly=False):
        mount = cri.Mount(container_path="/v", host_path="volume", readonly=readonly)
        found = with_node_mounts(mount, files.mounts_of(path), subpath)
        return [(item.container_path, item.host_path.removeprefix(f"{tmp_path}/"), item.readonly) for item in found]

    assert mounts("/src") == mounts("/", "src") == [("/v", "volume", True), ("/v/data", "data", False)]
    assert mounts("/src", readonly=True) == [("/v", "volume", True), ("/v/data", "data", True)]
    assert mounts("/src", "data/a") == mounts("/mnt") == [("/v", "volume", False)]


def test_nothing_is_created_in_a_read_only_mount(files, tmp_path):
    volumes = Volumes(files.kubelet / "pods", files)
    pod = core.Pod(metadata={"uid": "u"})
    with pytest.raises(ConfigError, match="read-only mount"):
        volumes.mount(pod, core.Volume(volumeSource={"hostPath": {"path": "/src/new"}}), Sources())
    with pytest.raises(ConfigError, match="Read-only"):
        volumes.subpath(pod, "c", 0, str(files.tree), "src/new", files.mounts_of("/"))
    assert not [*(tmp_path / "project").iterdir()]


def test_a_mount_survives_its_flag():
    mount = NodeMount(Path("/a b,c:d%20é"), PurePosixPath("/x:ro"), True)
    assert NodeMount.parse(str(mount)) == mount
    assert not {" ", ","} & {*str(mount)}
    assert NodeMount.parse(str(mount._replace(is_slave=True))) == mount._replace(is_slave=True)


def test_mounts_of_a_pod_propagate_only_to_the_node_and_to_the_paths_that_allow_it(tmp_path):
    extra = [NodeMount.parse("/a:/given:rslave"), NodeMount.parse("/b:/shared")]
    files = NodeFiles.of(tmp_path / "kubelet", tmp_path / "cri.sock", extra)

    def shared(path, subpath=""):
        mount = cri.Mount(container_path="/v", propagation=cri.PROPAGATION_BIDIRECTIONAL)
        found = with_node_mounts(mount, files.mounts_of(path), subpath)
        return [item.container_path for item in found if item.propagation == cri.PROPAGATION_BIDIRECTIONAL]

    assert shared("/") == ["/v", "/v/run/containerd/containerd.sock", "/v/shared", "/v/var/lib/kubelet"]
    assert shared("/sys/fs/bpf") == shared("/", "dev") == shared("/given/part") == []


def test_a_private_volume_stays_private():
    mount = cri.Mount(container_path="/v")
    found = with_node_mounts(mount, [NodeMount.parse("/a:/given:rslave")], "/")
    assert [item.propagation for item in found] == [cri.PROPAGATION_PRIVATE] * 2
