"""Which directory a name may delete, and which ranges and node names a cluster may have."""

from contextlib import nullcontext
from dataclasses import replace
from ipaddress import IPv4Network
from itertools import combinations

import pytest

from knarr.containers.kind import REAL_KIND, differences
from knarr.ctl.admin.kind import deletion, docker_wrapper, lifecycle
from knarr.ctl.admin.kind.deletion import delete
from knarr.ctl.admin.kind.node_containers import print_list
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.local.membership.cluster_info import read_shared, write_shared
from knarr.ctl.local.state import named_clusters, topology
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.ranges import NETWORKS, pod_range, service_range
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.main import run

PLAIN = Settings("vm", "192.0.2.1")


def store(directory, name):
    directory.mkdir(parents=True)
    write_settings(Layout(directory), replace(PLAIN, cluster_name=name))


@pytest.fixture
def parent(tmp_path, monkeypatch):
    monkeypatch.setenv(named_clusters.VARIABLE, str(tmp_path / "state" / "clusters"))
    return tmp_path / "state" / "clusters"


@pytest.mark.parametrize("name", ["unnamed", "moved", "original", "..", "../../state", "", "."])
def test_a_name_deletes_only_the_cluster_that_was_created_with_it(parent, tmp_path, name):
    store(parent.parent, "..")
    store(parent / "unnamed", "")
    store(parent / "moved", "original")
    before = sorted(tmp_path.rglob("*"))
    assert delete(name, str(tmp_path / "kubeconfig")) is None
    assert named_clusters.find_all() == []
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.parametrize(
    ("failure", "words"),
    [(LocalClusterError("a mount is left"), "^a mount is left$"), (KeyError("bug"), "(?s)Traceback.*KeyError")],
)
def test_a_failed_deletion_reports_its_cause_and_keeps_the_cluster(parent, monkeypatch, tmp_path, failure, words):
    def fail(*_):
        raise failure

    store(parent / "kind", "kind")
    monkeypatch.setattr(deletion, "run_command", fail)
    with pytest.raises(CtlError, match=words):
        delete("kind", str(tmp_path / "kubeconfig"))
    assert named_clusters.find("kind")


def test_long_names_have_short_directories_of_their_own(parent):
    names = ["operator-test-e2e-1", "operator-test-e2e-2", "short"]
    for name in names:
        store(named_clusters.layout_of(name).state_dir, name)
    assert [cluster.settings.cluster_name for cluster in named_clusters.find_all()] == names
    assert max(len(path.name) for path in parent.iterdir()) == named_clusters.DIRECTORY_NAME_MAX
    assert named_clusters.state_dir_of("kind-short") == parent / "short"
    with pytest.raises(LocalClusterError, match="'ctl clusters' lists them"):
        named_clusters.state_dir_of("other")


def test_no_two_networks_share_an_address():
    ranges = [IPv4Network(cidr) for network in range(NETWORKS) for cidr in replace(PLAIN, network=network).ranges]
    assert not any(one.overlaps(other) for one, other in combinations(ranges, 2))


def test_all_addresses_follow_the_users_ranges_also_on_a_host_that_joins():
    settings = replace(PLAIN, pods=pod_range("172.20.6.9/22"), services=service_range("10.0.0.64/26"), nodes=2)
    assert [(node.pod_cidr, node.ip) for node in nodes(settings)] == [
        ("172.20.4.0/24", "192.0.2.1"),
        ("172.20.5.0/24", "172.20.5.254"),
    ]
    shared = write_shared(settings, "192.0.2.1:7443")
    worker = read_shared(PLAIN, shared)
    assert (worker.cluster_cidr, worker.kubernetes, worker.cluster_dns) == ("172.20.4.0/22", "10.0.0.65", "10.0.0.74")
    assert '"api"' not in shared["settings.json"]  # an earlier release would join with the default ranges


@pytest.mark.parametrize("text", ["10.1.0.0/25", "10.96.0.0/12", "127.0.0.0/16", "fd00::/56", "a"])
def test_invalid_pod_ranges(text):
    with pytest.raises(ValueError, match=text):
        pod_range(text)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"pods": "10.96.0.0/20"}, "overlaps the Services' range"),
        ({"pods": "10.1.0.0/24", "nodes": 2}, "too small"),
        ({"node_specs": "mount=/a:/b"}, "needs --node-files"),
        ({"node_specs": "1:port=80:80"}, "--node-networks"),
        ({"node_specs": "1:port=80:80,port=127.0.0.1:80:81", "node_networks": True}, "port 80 twice"),
        ({"node_specs": "2:name=vm", "nodes": 2}, "two nodes"),
    ],
)
def test_contradictions(changes, words):
    with pytest.raises(LocalClusterError, match=words):
        topology.check(replace(PLAIN, **changes))


@pytest.mark.parametrize(
    "changes",
    [{"pods": "10.1.0.0/16"}, {"services": "10.2.0.0/16"}, {"node_networks": True}, {"node_specs": "2:name=a"}],
)
def test_an_existing_cluster_keeps_its_ranges_and_its_nodes(changes):
    before = replace(PLAIN, nodes=2)
    topology.check_unchanged(before, replace(before, pods=before.cluster_cidr, nodes=3, node_specs="3:name=a"))
    with pytest.raises(LocalClusterError, match="only a new cluster"):
        topology.check_unchanged(before, replace(before, **changes))


@pytest.mark.parametrize("line", ["-n other delete cluster", "delete -nother cluster", "--name=other delete cluster"])
def test_a_name_may_precede_the_command(monkeypatch, line):
    deleted = []
    monkeypatch.setattr(deletion, "delete", lambda name, kubeconfig: deleted.append(name))
    run(["kind", *line.split()])
    assert deleted == ["other"]


def test_deleting_all_clusters_spares_those_without_a_name(parent, monkeypatch):
    store(parent / "named", "named")
    store(parent / "unnamed", "")
    deleted = []
    monkeypatch.setattr(deletion, "delete", lambda name, kubeconfig: deleted.append(name))
    run(["kind", "delete", "clusters", "--all"])
    assert deleted == ["named"]


@pytest.fixture
def commands(parent, monkeypatch):
    """The commands of ctl that 'kind create' runs on a host where 'ctl up' fails."""
    names = []

    def record(command, *_):
        names.append(command.name)
        if command.name == "up":
            raise CtlError("cannot start")

    monkeypatch.setattr(lifecycle, "run_command", record)
    monkeypatch.setattr(lifecycle, "_place", lambda name, *_: replace(PLAIN, cluster_name=name))
    monkeypatch.setattr(lifecycle, "inside", lambda *_: nullcontext())
    return names


@pytest.mark.parametrize(("flags", "expected"), [([], ["up", "down"]), (["--retain"], ["up"])])
def test_a_failed_creation_purges_the_new_cluster(commands, flags, expected):
    with pytest.raises(Failure):
        run(["kind", "create", "cluster", *flags])
    assert commands == expected


@pytest.mark.parametrize("owner", ["kind", "another"])
def test_a_failed_creation_never_purges_an_existing_cluster(commands, parent, owner, capsys):
    store(parent / "kind", owner)
    with pytest.raises(Failure):
        run(["kind", "create", "cluster"])
    assert commands == []
    assert "already exist" in capsys.readouterr().err


def test_a_failed_creation_never_purges_the_users_files(commands, parent, capsys):
    (parent / "kind/volumes").mkdir(parents=True)
    (parent / "kind/volumes/notes").touch()
    with pytest.raises(Failure):
        run(["kind", "create", "cluster"])
    assert commands == []
    assert capsys.readouterr().err.endswith("choose an empty directory with KNARR_CLUSTERS_DIR\n")


def test_a_host_path_that_cannot_be_created_is_named_before_anything_starts(commands, tmp_path, capsys):
    file = tmp_path / "kind.yaml"
    mount = f"{{hostPath: {file}/below, containerPath: /a}}"
    file.write_text(f"{{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4, nodes: [extraMounts: [{mount}]]}}")
    with pytest.raises(Failure):
        run(["kind", "create", "cluster", "--config", str(file)])
    assert f"extraMounts: cannot create the hostPath {file}/below: Not a directory" in capsys.readouterr().err
    assert commands == []


@pytest.mark.parametrize("user", [0, 1000])
def test_deleting_a_cluster_repeats_what_it_has_ignored(parent, monkeypatch, capsys, user):
    monkeypatch.setattr("knarr.ctl.admin.kind.commands.rootless_user", lambda: user)
    store(parent / "kind", "kind")
    differences.record(parent / "kind/kubelet", ["a file has no effect"] * 2)
    monkeypatch.setattr(deletion, "delete", lambda name, kubeconfig: None)
    run(["kind", "delete", "cluster"])
    warning = capsys.readouterr().err.partition("needs the real kind:\n")[2]
    assert warning.startswith(f"  - a file has no effect\n{REAL_KIND}\n")
    assert ("Without root, the real kind needs cgroup v2" in warning) == bool(user)


@pytest.mark.parametrize(("flags", "level"), [([], "Note"), (["-f", "name=^vm$"], "WARNING"), (["-f", "name=db"], "")])
def test_docker_ps_says_when_it_omits_the_nodes(parent, capsys, flags, level):
    store(parent / "kind", "kind")
    assert not print_list(flags)
    assert capsys.readouterr().err.partition(":")[0] == level


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run --network kind box", "run --add-host=vm:192.0.2.1 --network kind box"),
        ("container create --net=kind box", "container create --add-host=vm:192.0.2.1 --net=kind box"),
        ("run --network kinder box", "run --network kinder box"),
    ],
)
def test_a_container_of_dockers_own_daemon_gets_the_names_of_the_nodes(parent, monkeypatch, line, expected):
    store(parent / "kind", "kind")
    executed = []
    monkeypatch.setattr(docker_wrapper, "_run_docker", lambda docker, words: executed.extend(words))
    docker_wrapper.run("docker", line.split())
    assert executed == expected.split()
