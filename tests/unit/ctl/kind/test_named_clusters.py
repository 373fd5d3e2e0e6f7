"""Which directory a name may delete, and which ranges and node names a cluster may have."""

from contextlib import nullcontext
from dataclasses import replace
from ipaddress import IPv4Network
from itertools import combinations
from unittest.mock import AsyncMock, MagicMock

import pytest

from knarr.containers.kind import REAL_KIND, differences
from knarr.ctl.kind import deletion, docker_wrapper, lifecycle
from knarr.ctl.kind.deletion import delete
from knarr.ctl.kind.node_containers import print_list
from knarr.ctl.kind.translate import Plan
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.local.membership.cluster_info import read_shared, write_shared
from knarr.ctl.local.state import named_clusters, topology
from knarr.ctl.local.state.errors import AddressTaken, LocalClusterError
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
    monkeypatch.setattr("knarr.ctl.kind.commands.delete", lambda name, kubeconfig: deleted.append(name))
    run(["kind", *line.split()])
    assert deleted == ["other"]


def test_deleting_all_clusters_spares_those_without_a_name(parent, monkeypatch):
    store(parent / "named", "named")
    store(parent / "unnamed", "")
    deleted = []
    monkeypatch.setattr("knarr.ctl.kind.commands.delete", lambda name, kubeconfig: deleted.append(name))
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
    monkeypatch.setattr(lifecycle, "place", lambda name, *_: replace(PLAIN, cluster_name=name))
    monkeypatch.setattr(lifecycle, "inside", lambda *_, **__: nullcontext())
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
    monkeypatch.setattr("knarr.ctl.kind.commands.rootless_user", lambda: user)
    store(parent / "kind", "kind")
    differences.record(parent / "kind/kubelet", ["a file has no effect"] * 2)
    monkeypatch.setattr("knarr.ctl.kind.commands.delete", lambda name, kubeconfig: None)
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


def test_a_name_of_the_greatest_length_keeps_its_directory_and_an_empty_one_has_no_cluster(parent):
    name = "a" * named_clusters.DIRECTORY_NAME_MAX
    assert named_clusters.directory_name(name) == name
    assert not named_clusters.is_cluster_of("", lifecycle.LocalCluster(named_clusters.layout_of(""), PLAIN))


@pytest.mark.parametrize("rival", ["has the name", "has finished", "finishes meanwhile"])
def test_a_creation_never_purges_the_cluster_of_a_concurrent_one(commands, parent, monkeypatch, capsys, rival):
    def finish(*_, **__):
        (parent / "kind").mkdir(parents=True, exist_ok=True)
        write_settings(Layout(parent / "kind"), PLAIN)
        return nullcontext()

    step = "inside" if rival == "finishes meanwhile" else "claim_cluster"
    monkeypatch.setattr(lifecycle, step, (lambda _: None) if rival == "has the name" else finish)
    with pytest.raises(Failure):
        run(["kind", "create", "cluster"])
    printed = capsys.readouterr().err
    assert commands == [] and "already exist" in printed
    assert ("Creating cluster" in printed) is (rival == "finishes meanwhile")


def test_nothing_starts_if_the_context_belongs_to_another_cluster(commands, tmp_path, monkeypatch):
    monkeypatch.setattr(lifecycle.contexts, "_may_be_running", lambda _: True)
    (tmp_path / "config").write_text("clusters: [{name: kind-kind, cluster: {server: 'https://remote.test'}}]")
    with pytest.raises(Failure):
        run(["kind", "create", "cluster", "--kubeconfig", str(tmp_path / "config")])
    assert commands == []


@pytest.mark.parametrize("breaking", [[], ["no CNI"]])
def test_a_creation_carries_out_its_plan_and_prints_each_warning_once(
    commands, tmp_path, monkeypatch, capsys, breaking
):
    files = {tmp_path / "a/b/one": "1", tmp_path / "a/b/two": "2"}
    plan = Plan(
        flags=["--node-ip=192.0.2.1"],
        files=files,
        directories=[tmp_path, tmp_path / "c/d"],
        warnings=["minor", *breaking],
        breaking=breaking,
    )
    monkeypatch.setattr(lifecycle, "translate", lambda *_: plan)
    monkeypatch.setattr(lifecycle, "rootless_user", lambda: 1000)
    monkeypatch.setattr(lifecycle, "run_command", lambda command, layout, flags, _: commands.extend(flags))
    monkeypatch.setattr(lifecycle.system_objects, "install", AsyncMock())
    monkeypatch.setattr(lifecycle.cluster_kubeconfig, "export", export := MagicMock())
    run(["kind", "create", "cluster"])
    assert "--node-ip=192.0.2.1" in commands and "--purge" not in commands
    assert "127.0.0.1" not in export.call_args.args[2]
    assert {path: path.read_text() for path in files} == files and (tmp_path / "c/d").is_dir()
    printed = capsys.readouterr().err
    assert printed.count("minor") == 1
    assert printed.count("no CNI") == printed.count("Without root, the real kind") == len(breaking)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (AddressTaken("apiserver", ":80", "nginx"), "taken by nginx: .*apiServerPort"),
        (AddressTaken("proxy", ":80"), "taken: .*extraPortMappings"),
        (None, "cannot create namespaces"),
    ],
)
def test_a_start_fails_without_its_ports_or_without_a_node(tmp_path, monkeypatch, error, message):
    monkeypatch.setattr(lifecycle, "run_command", MagicMock(side_effect=error))
    monkeypatch.setattr(lifecycle, "read_settings", lambda _: MagicMock(has_node=False))
    with pytest.raises(CtlError, match=message):
        lifecycle._start(Layout(tmp_path), [], MagicMock())


def test_a_new_cluster_records_its_name_and_avoids_the_ranges_and_ports_of_others(parent, monkeypatch):
    other = replace(PLAIN, network=lifecycle.FIRST_NETWORKS)
    monkeypatch.setattr(named_clusters, "find_all", lambda: [MagicMock(settings=other)])
    monkeypatch.setattr(lifecycle.reservations, "offsets", list)
    monkeypatch.setattr(lifecycle, "node_address", lambda: PLAIN.node_ip)
    monkeypatch.setattr(lifecycle, "free_offset", lambda layout, offsets: offsets[0])
    free_network = MagicMock(side_effect=lambda needed, networks, avoided: networks[0])
    monkeypatch.setattr(lifecycle, "free_network", free_network)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.120.0.1")
    settings = lifecycle.place("a", Layout(parent), Plan(["vm"]), "/docker.sock")
    assert "10.120.0.1" in map(str, free_network.call_args.kwargs["needed"])
    assert (settings.cluster_name, settings.docker_socket) == ("a", "/docker.sock")
    assert (settings.network, settings.port_offset) == (other.network + 1, lifecycle.PREFERRED_OFFSET)


@pytest.mark.parametrize(("uid", "lowest_port", "shares_ranges"), [(0, 0, True), (1000, 1024, False)])
def test_only_the_clusters_of_root_compete_for_ranges(parent, monkeypatch, uid, lowest_port, shares_ranges):
    store(parent / "other", "other")
    monkeypatch.setattr(lifecycle.reservations, "reserving_clusters", lambda: [parent / "other"])
    monkeypatch.setattr(topology, "host_networks", dict)
    monkeypatch.setattr(lifecycle, "LOWEST_PORT", MagicMock(read_text=lambda: "1024"))
    monkeypatch.setattr("os.geteuid", lambda: uid)
    host = lifecycle._inspect_host(Layout(parent / "new"), str(parent))
    assert (host.lowest_port, bool(host.taken), host.docker_socket) == (lowest_port, shares_ranges, str(parent))
    assert lifecycle._inspect_host(Layout(parent / "new"), str(parent / "missing")).docker_socket == ""


@pytest.mark.parametrize(
    ("uid", "daemon", "expected"),
    [(1000, "", ["Without"]), (0, "dockerd", ["Docker's"]), (0, "knarr", []), (0, "", [])],
)
def test_a_creation_says_what_pods_cannot_reach(monkeypatch, uid, daemon, expected):
    monkeypatch.setattr("os.geteuid", lambda: uid)
    monkeypatch.setattr("pathlib.Path.is_socket", lambda _: bool(daemon))
    monkeypatch.setattr(lifecycle, "engine_of", lambda cluster: cluster if daemon == "knarr" else None)
    notes = []
    lifecycle._describe_network(MagicMock(settings=PLAIN), lifecycle.Output(notes.append, print))
    assert [note.split()[1] for note in notes] == expected


@pytest.mark.parametrize("text", ["", "[a]"])
def test_a_file_that_the_config_refers_to_must_be_a_mapping(tmp_path, text):
    (file := tmp_path / "a.yaml").write_text("{a: 1, a: 2}")
    assert lifecycle._read_yaml(file) == {"a": 2}
    file.write_text(text)
    with pytest.raises(ValueError, match="must be a YAML mapping"):
        lifecycle._read_yaml(file)
