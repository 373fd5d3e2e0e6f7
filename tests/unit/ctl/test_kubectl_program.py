"""How ``kubectl`` differs from ``ctl``: its choice of a cluster, its wording, and when it revives a cluster."""

import json
import os
import re
import socket
from base64 import b64encode

import pytest

from knarr.ctl.client import config, fast_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.kubeconfig import render
from knarr.ctl.client.revival import needs_revival
from knarr.ctl.kind.program import KIND
from knarr.ctl.kubectl.access.reconcile import merged
from knarr.ctl.kubectl.program import KUBECTL
from knarr.ctl.lib.defaults import STARTED, UNFINISHED
from knarr.ctl.local.host import processes
from knarr.ctl.main import CTL, exit_code_of
from knarr.ctl.minikube.program import MINIKUBE
from knarr.protos.k8s import rbac_v1_pb2 as rbac

SERVER = "https://127.0.0.1:1"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    (tmp_path / ".kube").mkdir()
    return tmp_path


def kubeconfig(cluster, user=None):
    return {
        "clusters": [{"name": "a", "cluster": cluster}],
        "users": [{"name": "a", "user": user or {"token": "t"}}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a", "namespace": "team"}}],
        "current-context": "a",
    }


def test_kubectl_reads_and_writes_only_its_own_files(home, monkeypatch):
    for path in (home / ".kube/config", home / "variable", home / "flag", home / "state/config"):
        path.parent.mkdir(exist_ok=True)
        path.write_text(render(kubeconfig({"server": f"https://{path.parent.name}.{path.name}"})))
    monkeypatch.setenv("KNARR_STATE_DIR", str(home / "state"))
    assert Context(program=KUBECTL).target().server == "https://.kube.config"
    monkeypatch.setenv("KUBECONFIG", f"{home}/missing:{home}/variable")
    assert Context(program=KUBECTL).target().server.endswith(".variable")
    assert Context(program=KUBECTL, config=f"{home}/flag").target().server.endswith(".flag")
    assert exit_code_of(["config", "set-context", "--current", "-n", "new"], program=KUBECTL) == 0
    assert [path.name for path in home.rglob("*") if path.is_file() and "new" in path.read_text()] == ["variable"]


@pytest.fixture
def own(home):
    """A kubeconfig as knarr writes it for the cluster in ``home/state``."""
    pki = home / "state/pki"
    pki.mkdir(parents=True)
    data = {}
    for name in ("ca.crt", "admin.crt", "admin.key"):
        (pki / name).write_text(name)
        data[name] = b64encode(name.encode()).decode()
    state = {"clusters": [{"name": "knarr", "cluster": {"server": SERVER}}]}
    (home / "state/kubeconfig").write_text(json.dumps(state))
    mark = [{"name": "knarr", "extension": {"grpc": "127.0.0.1:2", "state-dir": str(pki.parent)}}]
    cluster = {"certificate-authority-data": data["ca.crt"], "extensions": mark, "server": SERVER}
    return kubeconfig(cluster, {"client-certificate-data": data["admin.crt"], "client-key-data": data["admin.key"]})


@pytest.mark.parametrize(
    ("change", "server", "is_fast", "is_revived"),
    [
        ({}, "127.0.0.1:2", True, True),
        ({"server": "https://127.0.0.1:3"}, "https://127.0.0.1:3", False, True),
        ({"certificate-authority-data": "b3RoZXI="}, SERVER, False, False),
    ],
)
def test_only_an_unchanged_entry_of_this_host_uses_grpc(home, own, monkeypatch, change, server, is_fast, is_revived):
    revived = []
    monkeypatch.setattr(config, "revive", revived.append)
    own["clusters"][0]["cluster"].update(change)
    (home / ".kube/config").write_text(render(own))
    context = Context(program=KUBECTL)
    access = fast_config.access_of(context)
    assert (access and (access.server, access.namespace)) == ((server, "team") if is_fast else None)
    assert context.target().server == server
    assert revived == [str(home / "state")] * is_revived


def test_only_a_cluster_that_was_started_and_is_gone_needs_a_revival(tmp_path_factory):
    state = tmp_path_factory.mktemp("r") / "a/state"
    (state / "run").mkdir(parents=True)
    assert not needs_revival(str(state))
    (state / STARTED).touch()
    assert needs_revival(str(state))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(state / "run/ctl.sock"))
        listener.listen()
        assert not needs_revival(str(state))
    for name in ("supervisor", "apiserver"):  # the Docker engine needs only the first
        assert needs_revival(str(state))
        processes._write_pid(state / f"run/{name}.pid", processes.identify(os.getpid()))
    assert not needs_revival(str(state))
    (state / UNFINISHED).mkdir()
    (state / UNFINISHED / "up").touch()
    assert needs_revival(str(state))
    (state.parents[1] / "lab.json").touch()
    assert not needs_revival(str(state))


@pytest.mark.parametrize(
    ("program", "flags", "kind"),
    [
        (KUBECTL, [], "pod"),
        (KUBECTL, ["--replicas=1"], "replicationcontroller"),
        (KUBECTL, ["--generator=run/v1"], "replicationcontroller"),
        (CTL, [], "replicationcontroller"),
    ],
)
def test_what_run_creates(program, flags, kind, capsys):
    assert exit_code_of(["run", "a", "--image=b", "--dry-run=client", "-o=name", *flags], program=program) == 0
    assert capsys.readouterr().out == f"{kind}/a\n"


@pytest.mark.parametrize(
    ("program", "line"),
    [
        *((KUBECTL, line) for line in ("up", "why pod/a", "config add-user a", "get --state-dir=a", "run a --rmi")),
        (KIND, "build node-image"),
        *((MINIKUBE, line) for line in ("ssh", "start --mount", "addons enable istio")),
    ],
)
def test_what_is_missing_names_the_real_program(program, line, capsys):
    assert exit_code_of(line.split(), program=program) == 1
    error = capsys.readouterr().err
    assert program.original in error
    assert not re.search(r"\bctl ", error)


@pytest.mark.parametrize(
    ("program", "line", "start"),
    [(KUBECTL, "version --client", "Client Version:"), (KIND, "version", "kind"), (MINIKUBE, "version", "minikube.*")],
)
def test_a_version_is_that_of_the_original(program, line, start, capsys):
    assert exit_code_of(line.split(), program=program) == 0
    assert re.match(rf"{start} v\d+\.[3-9]\d\.0\+knarr\s", capsys.readouterr().out)


def test_the_help_shows_commands_of_kubectl():
    assert not re.search(r"\bctl\s", KUBECTL.help_of([]) + KUBECTL.help_of(["get"]) + KUBECTL.help_of(["create"]))


def test_reconciling_adds_only_what_is_missing():
    def role(verbs, label):
        rule = {"apiGroups": [""], "resources": ["pods"], "verbs": verbs}
        return rbac.Role(metadata={"labels": {"a": label}}, rules=[rule])

    stored, desired = role(["get", "list"], "old"), role(["get", "watch"], "new")
    assert [rule.verbs for rule in merged(stored, desired, False).rules] == [["get", "list"], ["watch"]]
    assert merged(stored, desired, True) == role(["get", "watch"], "old")
    assert merged(role(["*"], "old"), desired, False) == role(["*"], "old")
