"""``ctl kind`` beside kind itself, whose docker is a script without containers."""

import os
import random
import re
import shutil
import subprocess
from contextlib import suppress

import pytest
import yaml
from support import preloaded

from knarr.ctl.kind import config, lifecycle
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing.parser import UsageError
from knarr.ctl.local.state import named_clusters
from knarr.ctl.main import run as run_ctl

pytestmark = pytest.mark.needs("kind")

DOCKER = """#!/bin/sh
echo "$*" >>"$HOME/docker.log"
case "$1" in
    -v) echo Docker version 28.0.0 ;;
    info) echo '{"CgroupVersion": "2", "MemoryLimit": true, "PidsLimit": true, "CPUShares": true}' ;;
    ps | inspect) ;;
    *) exit 1 ;;
esac
"""
PORTS = [80, 8080, 8080, 0, -1, 443, 30080], [-2, 65536, "80", "http", [80], True]
VALUES = {
    "name": (["a", "a.b-1", 12, None], ["A", "a_b", "a b", ["a"]]),
    "role": (["control-plane", "control-plane", "worker", None], ["master", "Worker"]),
    "image": (["kindest/node:v1.34.0", "own", None], [{}]),
    "labels": ([{"a": "b"}, {"a": 1}, {"a": True}, {}, None], [["a"], "a=b", {"a": ["b"]}]),
    "hostPort": PORTS,
    "containerPort": PORTS,
    "apiServerPort": PORTS,
    "listenAddress": (["0.0.0.0", "127.0.0.1", "::", "::1"], [["127.0.0.1"]]),
    "protocol": (["TCP", "udp", "SCTP"], ["HTTP", "icmp"]),
    "hostPath": (["./a", "/a"], [["a"]]),
    "containerPath": (["/a"], [{"a": "b"}]),
    "readOnly": ([True, False, "yes", "off"], ["true", 1, "maybe"]),
    "propagation": (["None", "HostToContainer", "Bidirectional"], ["none", "shared"]),
    "ipFamily": (["ipv4", "ipv4", "dual", "ipv6"], ["IPv4", "both"]),
    "podSubnet": (
        ["10.1.0.0/16", "10.1.2.3/16", "10.1.0.0/16,fd00::/56", "fd00::/56"],
        ["10.1.0.0", "a", "10.1.0.0/33"],
    ),
    "serviceSubnet": (["10.2.0.0/24"], ["10.2.0.0/24,10.3.0.0/24", "10.2.0.0/255.255.0.0"]),
    "kubeProxyMode": (["iptables", "ipvs", "nftables", "none"], ["userspace"]),
    "disableDefaultCNI": ([True, False], ["no thanks", 0]),
    "dnsSearch": ([[], ["example.com"]], ["example.com"]),
    "featureGates": ([{"A": True}, {"A": False}], [{"A": "true"}, ["A"]]),
    "runtimeConfig": ([{"api/alpha": "false"}, {"api/all": True}], ["api/all"]),
    "kubeadmConfigPatches": ([["kind: InitConfiguration"], []], [[{"kind": "InitConfiguration"}], "text"]),
}
SHAPES = {
    "config": ["name", "nodes", "networking", "featureGates", "runtimeConfig", "kubeadmConfigPatches"],
    "nodes": ["role", "image", "labels", "extraMounts", "extraPortMappings"],
    "extraMounts": ["hostPath", "containerPath", "readOnly", "propagation"],
    "extraPortMappings": ["hostPort", "containerPort", "listenAddress", "protocol"],
    "networking": ["ipFamily", "apiServerPort", "podSubnet", "serviceSubnet", "kubeProxyMode", "disableDefaultCNI"],
}


def generate(rng, shape):
    result = {}
    for key in SHAPES[shape] + (["dnsSearch"] if shape == "networking" else []):
        if rng.random() < 0.4:
            continue
        if key in VALUES:
            result[key] = rng.choice(VALUES[key][rng.random() < 0.04])
        elif key == "networking":
            result[key] = generate(rng, key)
        else:
            result[key] = [generate(rng, key) for _ in range(rng.randrange(4))]
    if rng.random() < 0.01:
        result[rng.choice(["Name", "readonly", "ports"])] = "a"
    return result


@pytest.fixture
def environment(tmp_path):
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)
    return {"PATH": f"{tmp_path}:{os.defpath}", "HOME": str(tmp_path), "KNARR_CLUSTERS_DIR": str(tmp_path / "clusters")}


def run(program, words, environment, text=""):
    return subprocess.run([*program, *words], input=text, env=environment, capture_output=True, text=True, check=False)


def test_the_same_configurations_are_valid(environment):
    rng = random.Random(int(os.environ.get("KNARR_TEST_SEED", "1")))
    verdicts = []
    for _ in range(int(os.environ.get("KNARR_TEST_CONFIGS", "60"))):
        text = yaml.safe_dump({"kind": "Cluster", "apiVersion": config.API_VERSION, **generate(rng, "config")})
        reference = run([shutil.which("kind")], ["create", "cluster", "--config=-"], environment, text).stderr
        try:
            config.complete(config.parse(text, print), "", "")
            error = ""
        except CtlError as err:
            error = str(err)
        assert (not error) == ("Creating cluster" in reference), f"{text}\nkind: {reference}\nknarr: {error}"
        verdicts.append(not error)
    assert 0.2 < sum(verdicts) / len(verdicts) < 0.8


@pytest.mark.parametrize(
    "line",
    [
        "get clusters",
        "get nodes -n other",
        "get nodes -A",
        "delete cluster --name=other",
        "-q delete cluster",
        "delete -v 0 clusters a b",
        "delete clusters --all",
        "delete clusters",
        "export logs",
        "load docker-image",
        "load image-archive docker",
        "load image-archive",
        "create cluster --name A",
        "get kubeconfig -q",
    ],
)
def test_without_clusters_the_output_and_the_exit_code_are_the_same(environment, line, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    reference = run([shutil.which("kind")], line.split(), environment)
    own = preloaded.run(["knarr.ctl", "kind", *line.split()], "", environment)
    assert (own.returncode, own.stdout, own.stderr) == (reference.returncode, reference.stdout, reference.stderr)


COMMANDS = [
    *["delete cluster"] * 6,
    *("delete clusters one two", "create cluster", "get nodes", "get kubeconfig", "export kubeconfig", "export logs"),
    "load image-archive docker",
]
NAME_FLAGS = ["-n {}", "-n{}", "-n={}", "--name {}", "--name={}", "--name=", "-qn{}"]
OTHER_FLAGS = ["-q", "--quiet=false", "-v 0", "-v0", "--verbosity=0", "--kubeconfig {}", "--kubeconfig={}"]
RARE_FLAGS = [
    *("--retain", "--internal", "--wait 1s", "--nodes={}", "-qn {}", "--nam {}", "--name", "-N {}"),
    *("--context {}", "--cluster={}", "--namespace {}", "--state-dir {}", "-s {}"),  # ctl's own
]
NAMES = ["a", "b", "cluster", "delete"]
KUBECONFIG = "contexts: [{}]".format(", ".join(f"{{name: kind-{name}}}" for name in [*NAMES, "kind", "e", "one"]))


def generate_line(rng):
    parts = rng.choice(COMMANDS).split()
    for flags in rng.choices([NAME_FLAGS, OTHER_FLAGS, RARE_FLAGS], [5, 5, 1], k=rng.randint(1, 3)):
        flag = rng.choice(flags).format(rng.choice(NAMES))
        parts.insert(rng.randint(0, len(parts)), flag)
    return " ".join(parts).split()


def targets_of_kind(words, environment, home):
    """The clusters about which kind asks docker, and the kubeconfigs from which it removes a context."""
    (home / "docker.log").write_text("")
    for name in NAMES:
        (home / name).write_text(KUBECONFIG)
    run([shutil.which("kind")], words, environment)
    labels = re.findall(r"label=io.x-k8s.kind.cluster=(\S*)", (home / "docker.log").read_text())
    clusters = {label or "kind" for label in labels}  # 'kind load' alone does not replace an empty name
    return clusters, {name for name in NAMES if (home / name).read_text() != KUBECONFIG}


def targets_of_ctl(words, monkeypatch):
    clusters = set()
    kubeconfigs = set()

    def delete(name, kubeconfig):
        clusters.add(name)
        kubeconfigs.add(kubeconfig)

    def create(requested, kubeconfig, *_):
        delete(requested.name, kubeconfig)  # so does kind, when it has failed to create the cluster

    monkeypatch.setattr(named_clusters, "find", clusters.add)
    monkeypatch.setattr(lifecycle, "create", create)
    monkeypatch.setattr("knarr.ctl.kind.commands.delete", delete)
    with suppress(UsageError, Failure):
        run_ctl(["kind", *words])
    return clusters, kubeconfigs - {None}


def test_flags_in_any_position_and_spelling_select_the_same_targets(environment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = random.Random(int(os.environ.get("KNARR_TEST_SEED", "1")))
    verdicts = []
    for _ in range(int(os.environ.get("KNARR_TEST_LINES", "200"))):
        words = generate_line(rng)
        environment["KIND_CLUSTER_NAME"] = rng.choice(["", "e"])
        monkeypatch.setenv("KIND_CLUSTER_NAME", environment["KIND_CLUSTER_NAME"])
        expected_clusters, expected_kubeconfigs = targets_of_kind(words, environment, tmp_path)
        clusters, kubeconfigs = targets_of_ctl(words, monkeypatch)
        assert clusters == expected_clusters, words
        if not {"--retain", "--name"} & {*words}:  # after these, kind may have no context to remove
            assert kubeconfigs == expected_kubeconfigs, words
        verdicts.append(bool(clusters))
    assert 0.5 < sum(verdicts) / len(verdicts) < 0.95
