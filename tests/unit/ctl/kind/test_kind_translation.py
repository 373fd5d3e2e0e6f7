"""kind's configuration as flags of ``ctl up``: each key is honored, refused or warned about."""

import json
import tomllib
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path

import pytest
import yaml

from knarr.control.client.kubeconfig import extension
from knarr.ctl.kind import config
from knarr.ctl.kind.contexts import foreign_server
from knarr.ctl.kind.docker_wrapper import parse_exec
from knarr.ctl.kind.translate import Host, translate, version_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.addresses import own_address
from knarr.ctl.local.state.layout import Layout

LAYOUT = Layout(Path("/state"))
FILES = {"/project/s.yaml": "{clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}, profiles: []}"}
TAKEN = {IPv4Network("192.168.1.0/24"): "wlan0", IPv4Network("10.244.0.0/16"): "the cluster in /other"}


def plan_of(text, image="", lowest_port=0, **environment):
    requested = config.parse(
        json.dumps({"kind": "Cluster", "apiVersion": config.API_VERSION, **yaml.safe_load(text)}), print
    )
    config.complete(requested, "", image)
    host = Host(
        Path("/project"), lambda: 40000, lambda path: yaml.safe_load(FILES[str(path)]), own_address, TAKEN, lowest_port
    )
    return translate(requested, LAYOUT, replace(host, environment=environment))


def patched(patch, key="kubeadmConfigPatches"):
    return json.dumps({key: [patch]})


def specs(plan):
    return [flag.removeprefix("--node-spec=") for flag in plan.flags if flag.startswith("--node-spec=")]


def test_the_first_control_plane_becomes_the_first_node_and_all_keep_kinds_names():
    plan = plan_of("{name: a, nodes: [{role: worker}, {role: control-plane}, {role: worker}, {role: control-plane}]}")
    assert plan.node_names == ["a-control-plane", "a-worker", "a-worker2", "a-control-plane2"]
    assert [spec[0] for spec in specs(plan) if "taint=node-role" in spec] == ["1", "4"]
    assert [warning.partition(":")[0] for warning in plan.warnings] == ["nodes[3].role"]


@pytest.mark.parametrize(
    "text",
    [
        "{}",
        "{nodes: [{}, role: worker], "
        "kubeadmConfigPatches: ['{kind: InitConfiguration, nodeRegistration: {taints: []}}']}",
    ],
)
def test_a_control_plane_has_no_taint_if_it_is_alone_or_patched(text):
    plan = plan_of(text)
    assert specs(plan)[0] == "1:label=node-role.kubernetes.io/control-plane="
    assert not any("taint" in spec for spec in specs(plan))
    assert (plan.kubernetes_key, plan.warnings) == ("", [])


def test_a_patch_of_the_cluster_reaches_the_nodes_that_its_kind_is_for():
    join = "{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: [{name: node-labels, value: 'a=1, b'}]}}"
    kubelet = "{kind: KubeletConfiguration, maxPods: 200, containerLogMaxFiles: 3}"
    plan = plan_of(json.dumps({"kubeadmConfigPatches": [join, kubelet], "nodes": [{}, {"role": "worker"}]}))
    assert [spec for spec in specs(plan) if "node-role" not in spec] == [
        "1:max-pods=200",
        *("2:name=kind-worker", "2:label=a=1", "2:label=b=", "2:max-pods=200"),
    ]
    for path in ("/state/kubelet/config.yaml", "/state/nodes/2/kubelet/config.yaml"):
        assert json.loads(plan.files[Path(path)])["containerLogMaxFiles"] == 3
    assert plan.warnings == []


@pytest.mark.parametrize(
    ("text", "flag"),
    [
        ("{runtimeConfig: {api/alpha: 'true'}}", "--runtime-config=api/alpha=true"),
        (patched("{kind: ClusterConfiguration, scheduler: {extraArgs: {v: 4}}}"), "--kube-scheduler-arg=v=4"),
        (
            patched(
                {"kind": "ClusterConfiguration", "patch": "[{op: add, path: /apiServer/extraArgs/a, value: false}]"},
                "kubeadmConfigPatchesJSON6902",
            ),
            "--kube-apiserver-arg=a=false",
        ),
    ],
)
def test_gates_and_server_flags_need_kubernetes(text, flag):
    plan = plan_of(text)
    assert flag in plan.flags
    assert plan.kubernetes_key and not plan.version


def test_a_flags_file_is_found_through_the_programs_volume_and_the_nodes_mount():
    patch = """
        kind: ClusterConfiguration
        apiServer:
          certSANs: [API.example.com]
          extraArgs: {audit-policy-file: /in/all.yaml, audit-log-path: /var/log/audit.log, oidc-groups-prefix: /a}
          extraVolumes: [{hostPath: /etc/audit, mountPath: /in}]
    """
    mount = {"hostPath": "hack", "containerPath": "/etc/audit"}
    plan = plan_of(json.dumps({"nodes": [{"kubeadmConfigPatches": [patch], "extraMounts": [mount]}]}))
    assert plan.flags[-4:] == [
        "--kube-apiserver-arg=audit-policy-file=/project/hack/all.yaml",
        "--kube-apiserver-arg=audit-log-path=/state/kubelet/node/var/log/audit.log",
        "--kube-apiserver-arg=oidc-groups-prefix=/a",
        "--apiserver-cert-extra-sans=api.example.com",
    ]


@pytest.mark.parametrize(
    ("image", "version"),
    [
        ("kindest/node:v1.33.1@sha256:0a", "1.33.1"),
        ("localhost:5000/node:v1.35.0-rc.1", "1.35.0-rc.1"),
        ("node:v1.34.2-gpu", "1.34.2"),
        ("localhost:5000/node", ""),
        ("kindest/node:latest", ""),
    ],
)
def test_the_version_of_a_node_image(image, version):
    assert version_of(image) == version


def test_registries_of_containerd():
    patch = """
        [plugins."io.containerd.grpc.v1.cri".registry]
        config_path = "/etc/containerd/certs.d"
        mirrors."docker.io".endpoint = ["http://cache:5000", "https://mirror.example.com/hub"]
        mirrors."localhost:5001".endpoint = ["http://host.docker.internal:5002"]
        configs."example.com".tls = {insecure_skip_verify = true, ca_file = "/etc/ca.pem"}
        configs."example.com".auth.auth = "bWU6YTpi"
    """
    plan = plan_of(patched(patch, "containerdConfigPatches"))
    assert tomllib.loads(plan.files[LAYOUT.registries]) == {
        "docker.io": {"mirrors": ["http://cache:5000", "https://mirror.example.com/hub"]},
        "localhost:5001": {"mirrors": ["http://127.0.0.1:5002"]},
        "example.com": {"insecure": True, "ca": "/state/kubelet/node/etc/ca.pem", "username": "me", "password": "a:b"},
    }
    assert plan.warnings == []


@pytest.mark.parametrize(
    ("image", "applied"),
    [("", "34"), ("node:v1.22.9", "2"), ("node:v1.23.0", "3"), ("node:v1.35.1", "3"), ("node:v1.36.0", "4")],
)
def test_a_patch_applies_only_to_the_version_of_kubeadm_that_kind_would_write(image, applied):
    def labels(number):
        return {"kubeletExtraArgs": {"node-labels": f"beta{number}=yes"}}

    kind = "InitConfiguration"
    merges = [{"apiVersion": f"kubeadm.k8s.io/v1beta{n}", "kind": kind, "nodeRegistration": labels(n)} for n in "234"]
    operations = {n: json.dumps([{"op": "add", "path": "/nodeRegistration", "value": labels(n)}]) for n in "234"}
    json_patches = [
        {"group": "kubeadm.k8s.io", "version": f"v1beta{n}", "kind": kind, "patch": operations[n]} for n in "234"
    ]
    for text in ({"kubeadmConfigPatches": [*map(json.dumps, merges)]}, {"kubeadmConfigPatchesJSON6902": json_patches}):
        plan = plan_of(json.dumps(text), image)
        assert [spec for spec in specs(plan) if "beta" in spec] == [f"1:label=beta{n}=yes" for n in applied]
        assert sum("it is ignored" in warning for warning in plan.warnings) == 3 - len(applied)


def test_flags_find_kubeadms_files_unless_the_user_has_mounted_others():
    patch = """
        kind: ClusterConfiguration
        apiServer:
          extraArgs: {a-file: /etc/kubernetes/pki/sa.key, b-file: /etc/kubernetes/pki/sa.pub}
        controllerManager: {extraArgs: {c-file: /etc/kubernetes/pki/ca.crt}}
        scheduler: {extraArgs: {config: /etc/s.yaml}}
    """
    mounts = {"own.crt": "/etc/kubernetes/pki/ca.crt", "s.yaml": "/etc/s.yaml"}
    extra = [{"hostPath": source, "containerPath": target} for source, target in mounts.items()]
    plan = plan_of(json.dumps({"nodes": [{"kubeadmConfigPatches": [patch], "extraMounts": extra}]}))
    *keys, scheduler_config = (flag.rpartition("=")[2] for flag in plan.flags[-4:])
    assert keys == [str(LAYOUT.signing_key), "/state/kubelet/node/etc/kubernetes/pki/sa.pub", "/project/own.crt"]
    assert json.loads(plan.files[Path(scheduler_config)]) == {
        "clientConnection": {"kubeconfig": "/state/kubelet/node/etc/kubernetes/scheduler.conf"},
        "profiles": [],
    }


def test_only_what_a_real_node_would_honor_points_to_the_real_kind():
    assert plan_of("{networking: {disableDefaultCNI: true}}").breaking
    assert not plan_of("{networking: {podSubnet: 10.244.0.0/16}}").breaking
    with pytest.raises(CtlError, match="ctl env --docker"):
        plan_of("{networking: {ipFamily: ipv6}}")


@pytest.mark.parametrize(
    ("text", "is_breaking"),
    [
        (patched("{kind: InitConfiguration, nodeRegistration: {kubeletExtraArgs: {v: 4}}}"), False),
        (patched("{kind: ClusterConfiguration, etcd: {local: {dataDir: /tmp/etcd}}}"), False),
        (patched("[plugins.cri.containerd]\nsnapshotter = 'zfs'", "containerdConfigPatches"), False),
        ("{networking: {kubeProxyMode: ipvs}}", False),
        ("{nodes: [{extraMounts: [{hostPath: a, containerPath: /var/lib/containerd}]}]}", False),
        (patched("{kind: KubeletConfiguration, cpuManagerPolicy: static}"), True),
        (patched("{kind: KubeletConfiguration, aFutureSetting: 1}"), True),
        (patched("{kind: ClusterConfiguration, scheduler: {extraArgs: {bind-address: 0.0.0.0}}}"), False),
        ("{nodes: [{extraMounts: [{hostPath: a, containerPath: /var/lib/kubelet}]}]}", True),
        ("{nodes: [{extraMounts: [{hostPath: a, containerPath: /var/lib/kubelet/device-plugins}]}]}", True),
        (patched("[plugins.cri]\nenable_cdi = true", "containerdConfigPatches"), True),
        ("{networking: {kubeProxyMode: none}}", True),
        ("{featureGates: {PodCertificateRequest: true}}", True),
        ("{nodes: [{extraMounts: [{hostPath: a, containerPath: /etc/cni/net.d}]}]}", True),
        ("{nodes: [{extraPortMappings: [{containerPort: 10250}]}]}", True),
    ],
)
def test_every_difference_is_mentioned_but_a_harmless_one_gets_no_advice(text, is_breaking):
    plan = plan_of(text)
    assert len(plan.warnings) == 1
    assert plan.breaking == (plan.warnings if is_breaking else [])


def test_another_docker_network_needs_the_real_kind():
    assert plan_of("{}", KIND_EXPERIMENTAL_DOCKER_NETWORK="kind", KIND_EXPERIMENTAL_PROVIDER="docker").warnings == []
    assert "and not to own" in plan_of("{}", KIND_EXPERIMENTAL_DOCKER_NETWORK="own").breaking[0]


def test_dockers_socket_cannot_be_mounted_without_a_daemon():
    with pytest.raises(CtlError, match="no Docker daemon runs"):
        plan_of("{nodes: [{extraMounts: [{hostPath: /run/docker.sock, containerPath: /a}]}]}")


@pytest.mark.parametrize("line", [1, 2, 3])
def test_a_no_break_space_is_reported_with_its_line(line):
    lines = ["kind: Cluster", f"apiVersion: {config.API_VERSION}", "name: a"]
    lines[line - 1] = lines[line - 1].replace(" ", "\u00a0")
    with pytest.raises(CtlError, match=f"line {line} has a no-break space"):
        config.parse("\n".join(lines) + "\n", print)


def ports(*mappings):
    return json.dumps({"nodes": [{"extraPortMappings": mappings}]})


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{networking: {ipFamily: dual}}", "networking.ipFamily"),
        ("{networking: {disableDefaultCNI: true}}", "networking.disableDefaultCNI"),
        ("{networking: {kubeProxyMode: none}}", "networking.kubeProxyMode"),
        ("{networking: {dnsSearch: [a]}}", "networking.dnsSearch"),
        ("{networking: {podSubnet: 10.244.0.0/16}}", "networking.podSubnet: another range is used"),
        ("{networking: {serviceSubnet: 10.96.0.0/12}}", "networking.serviceSubnet: only 10.96.0.0/16"),
        ("{nodes: [{image: own}]}", "image own: it is not used"),
        ("{nodes: [{image: 'own:v1.34.0'}]}", "only its tag is used"),
        ("{nodes: [{}, {role: worker, image: 'kindest/node:v1.33.0'}]}", "v1.33.0: it is not used"),
        (
            "{nodes: [{extraMounts: [{hostPath: a, containerPath: /var/lib/etcd}]}]}",
            "nodes[0].extraMounts[0]: only pods",
        ),
        ("{nodes: [{kubeadmConfigPatches: ['kind: JoinConfiguration']}]}", "nodes[0].kubeadmConfigPatches[0]: as with"),
        (ports({"containerPort": 80, "hostPort": 80}), "extraPortMappings[0]: without root, the host's port is 20080"),
        ("{nodes: [{extraMounts: [{hostPath: a, containerPath: /etc/kubernetes/pki}]}]}", "creates its own keys"),
        (ports({"containerPort": 80, "protocol": "SCTP"}), "extraPortMappings[0]: the port is not published"),
        (patched("{kind: ClusterConfiguration, networking: {dnsDomain: a}}"), "networking.dnsDomain of Cluster"),
        (patched("{kind: KubeProxyConfiguration, mode: ipvs}"), "mode of KubeProxyConfiguration"),
        (patched("{kind: InitConfiguration, nodeRegistration: {kubeletExtraArgs: {v: 4}}}"), "kubeletExtraArgs.v"),
        (patched("[plugins.cri.containerd]\nsnapshotter = 'zfs'", "containerdConfigPatches"), "containerd.snapshotter"),
        (patched("[]", "containerdConfigPatchesJSON6902"), "containerdConfigPatchesJSON6902"),
    ],
)
def test_what_is_not_honored_is_a_warning_with_its_key(text, words):
    (warning,) = plan_of(text, lowest_port=1024).warnings
    assert words in warning


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{networking: {ipFamily: ipv6}}", "networking.ipFamily"),
        ("{networking: {podSubnet: 192.168.0.0/16}}", "networking.podSubnet: 192.168.0.0/16 overlaps .* of wlan0"),
        ("{networking: {serviceSubnet: 10.1.0.0/30}}", "networking.serviceSubnet: .* too small"),
        ("{networking: {apiServerAddress: 127.0.0.2}}", "networking.apiServerAddress"),
        ("{nodes: [{labels: {a: 'b,mount=/:/host'}}]}", r"nodes\[0\].labels"),
        ("{nodes: [{extraMounts: [{hostPath: a, containerPath: b}]}]}", r"nodes\[0\].extraMounts\[0\]"),
        (
            "{networking: {apiServerAddress: 203.0.113.9}}",
            "networking.apiServerAddress: .* not an address of this host",
        ),
        (ports({"containerPort": 80, "listenAddress": "203.0.113.9"}), "listenAddress: .* not an address of this host"),
        ("{name: a.}", "name: "),
        (patched("{kind: KubeletConfiguration, containerLogMaxFiles: many}"), "containerLogMaxFiles"),
        (patched("kind: [a"), r"kubeadmConfigPatches\[0\] is not valid YAML"),
        (patched("a =", "containerdConfigPatches"), r"containerdConfigPatches\[0\] is not valid"),
    ],
)
def test_what_cannot_work_is_an_error_with_its_key(text, words):
    with pytest.raises(CtlError, match=words):
        plan_of(text)


def test_only_entries_of_another_program_are_foreign():
    def kubeconfig(**cluster):
        return {"clusters": [{"name": "kind-a", "cluster": {"server": "https://a", **cluster}}]}

    assert foreign_server(kubeconfig(), "kind-a") == "https://a"
    assert foreign_server(kubeconfig(), "kind-b") == ""
    assert foreign_server(kubeconfig(extensions=extension("", Path("/state"))), "kind-a") == ""
    renamed = {**kubeconfig(), "contexts": [{"name": "kind-b", "context": {"cluster": "kind-a"}}]}
    assert foreign_server(renamed, "kind-b") == "https://a"


def test_the_options_of_docker_exec_end_at_the_container():
    request = parse_exec(
        ["-itw", "/a", "-eA=b", "--env", "C=d", "--user=root", "--privileged", "node", "sh", "-c", "-e"]
    )
    assert (request.container, request.argv) == ("node", ["sh", "-c", "-e"])
    assert (request.values("e", "env"), request.values("w"), request.values("i")) == (["A=b", "C=d"], ["/a"], [""])


def test_a_signing_key_that_a_flag_names_and_a_misplaced_field_need_no_real_kind():
    key = "/etc/kubernetes/pki/sa.key"
    node = {"extraMounts": [{"hostPath": "sa.key", "containerPath": key}]}
    assert plan_of(json.dumps({"nodes": [node]})).breaking
    node["kubeadmConfigPatches"] = [
        f"{{kind: ClusterConfiguration, apiServer: {{extraArgs: {{service-account-signing-key-file: {key}}}}}}}",
        "{kind: InitConfiguration, nodeRegistration: null, taints: [{key: a, effect: NoSchedule}]}",
    ]
    plan = plan_of(json.dumps({"nodes": [node]}))
    assert not plan.breaking
    assert "as with kind, taints is ignored" in plan.warnings[0]


@pytest.mark.parametrize(
    ("patch", "name"),
    [
        ("kind: ClusterConfiguration, scheduler: {extraArgs: {bind-address: 0.0.0.0}}", "bind-address"),
        ("kind: ClusterConfiguration, controllerManager: {extraArgs: {bind-address: 0.0.0.0}}", "bind-address"),
        ("kind: ClusterConfiguration, etcd: {local: {extraArgs: {listen-metrics-urls: a}}}", "listen-metrics-urls"),
        ("kind: KubeProxyConfiguration, metricsBindAddress: 0.0.0.0", "metricsBindAddress"),
        ("kind: KubeletConfiguration, readOnlyPort: 10255", "readOnlyPort"),
    ],
)
def test_a_setting_that_would_open_a_components_port_is_named(patch, name):
    [warning] = plan_of(patched(f"{{{patch}}}")).warnings
    assert name in warning and "has no effect" in warning
