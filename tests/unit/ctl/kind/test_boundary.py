"""Which files, commands and pods are reported as needing the real kind, and which are left in peace."""

import os
import subprocess

import pytest

from knarr.containers.kind.boundary import find_ignored_files
from knarr.containers.node_files import NodeFiles
from knarr.control.kubelet.decisions.kind_needs import needs_of_pod
from knarr.ctl.kind.node_audit import explain_failure
from knarr.ctl.kind.node_commands import classify
from knarr.ctl.main import run
from knarr.protos.k8s.core_v1_pb2 import Pod


@pytest.mark.parametrize(
    ("path", "text", "is_reported"),
    [
        ("/etc/cni/net.d/00-multus.conf", "", True),
        ("/var/run/cdi/gpu.json", "", True),
        ("/etc/systemd/system/kubelet.service.d/20-own.conf", "", True),
        ("/var/lib/kubelet/kubeadm-flags.env", "", True),
        ("/etc/hosts", "192.0.2.1 registry", True),
        ("/etc/containerd/config.toml", "[plugins.cri.containerd.runtimes.wasm]\nruntime_type = 'a'", True),
        ("/etc/containerd/config.toml", "[debug]\nlevel = 'debug'\n[plugins.cri.registry]\nconfig_path = ''", False),
        ("/etc/containerd/certs.d/a.test/hosts.toml", "", False),
        ("/etc/app/settings", "", False),
    ],
)
def test_a_file_is_reported_if_only_a_real_node_would_read_it(tmp_path, path, text, is_reported):
    files = NodeFiles.of(tmp_path, tmp_path / "cri.sock", [])
    files.create("node")
    assert find_ignored_files(files, runs_static_pods=False) == []
    file = files.locate(path).host_path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    os.utime(file, (0, file.stat().st_mtime + 1))  # the kernel's clock for files is coarse
    assert [file.name in found for found in find_ignored_files(files, runs_static_pods=False)] == [True] * is_reported


@pytest.mark.parametrize(
    ("is_breaking", "lines"),
    [
        (None, ["mkdir -p /a", "ip -4 addr show eth0", "ip route", "iptables -t nat -nL", "nft list ruleset", "mount"]),
        (None, ["sysctl -w fs.inotify.max_user_watches=9", "mount --make-rshared /"]),
        (False, ["sysctl -w net.ipv4.ip_forward=1", "journalctl -u kubelet"]),
        (True, ["/sbin/ip route add 10.0.0.0/8 via 192.0.2.1", "iptables -A FORWARD -j DROP", "nft flush ruleset"]),
        (True, ["mount bpffs /sys/fs/bpf -t bpf", "pkill -HUP containerd", "apt-get update", "nft -f rules"]),
    ],
)
def test_the_level_of_a_command(is_breaking, lines):
    for line in lines:
        finding = classify(line.split())
        assert (finding and finding.is_breaking) is is_breaking, line


@pytest.mark.parametrize(
    ("line", "code", "count"),
    [
        ("sed -i s/a/b/ /etc/kubernetes/manifests/kube-apiserver.yaml", 2, 1),
        ("cp /usr/bin/tool", 1, 1),
        ("curl localhost:10249/metrics", 7, 1),
        ("etcdctl version", 127, 1),
        ("/usr/bin/test -e /data/file", 1, 0),
    ],
)
def test_a_failure_is_explained_only_if_the_node_may_have_caused_it(line, code, count):
    assert len(list(explain_failure(line.split(), code))) == count


@pytest.mark.parametrize(
    ("spec", "count"),
    [
        ({"volumes": [{"volumeSource": {"hostPath": {"path": "/etc/cni/net.d/"}}}]}, 1),
        ({"volumes": [{"volumeSource": {"hostPath": {"path": "/var/lib/kubelet/plugins"}}}]}, 0),
        ({"hostPID": True, "containers": [{"securityContext": {"privileged": True}}]}, 1),
        ({"hostPID": True, "hostNetwork": True, "containers": [{}]}, 0),
        ({"hostNetwork": True, "containers": [{"securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}}]}, 1),
    ],
)
def test_which_pods_need_a_real_node(spec, count):
    assert len(list(needs_of_pod(Pod(spec=spec)))) == count


@pytest.mark.parametrize("shell", ["sh", pytest.param("fish", marks=pytest.mark.needs("fish"))])
def test_a_project_can_link_to_kind_but_cannot_replace_it(shell, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "a cache"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("KIND", "exported by an earlier release")
    run(["env", "--kind"])
    script = 'printenv KIND; ln -sf "$KIND" link; ./link -q version; echo download >link; kind -q version'
    output = subprocess.check_output([shell, "-c", capsys.readouterr().out + script], cwd=tmp_path, text=True)
    assert [line.partition("+")[2] for line in output.splitlines()] == ["knarr", "knarr"]
