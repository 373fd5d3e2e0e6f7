"""Scripts that were written for kind, with and without root. Each host has its own network and mount namespaces."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.rootless_host import ADDRESS, Computer
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.random_order(disabled=True),
    pytest.mark.needs("newuidmap", "docker", "busybox", "curl", "openssl"),
]

CONFIG = """\
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
networking: {podSubnet: 10.32.0.0/20, serviceSubnet: 10.40.7.0/24, apiServerPort: 16443}
nodes:
- role: control-plane
  kubeadmConfigPatches:
  - |
    kind: InitConfiguration
    nodeRegistration: {kubeletExtraArgs: {node-labels: "ingress-ready=true", max-pods: "33"}}
  extraPortMappings:
  - {containerPort: 80, hostPort: 8080}
  - {containerPort: 30080, hostPort: 30080, listenAddress: 127.0.0.1}
- role: worker
  labels: {tier: 1}
  extraMounts:
  - {hostPath: ./my data, containerPath: /mnt/given, readOnly: true}
  - {hostPath: ./results, containerPath: /mnt/results}
  - {hostPath: /var/run/docker.sock, containerPath: /engine.sock}
"""
SECOND = """\
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: a-second-cluster-whose-name-is-almost-too-long
nodes: [{role: control-plane, extraPortMappings: [{containerPort: 30080, hostPort: 8081}]}]
"""
SECOND_NAME = "a-second-cluster-whose-name-is-almost-too-long"


class Host(Computer):
    """A host whose shell has evaluated ``ctl env --kind --docker``."""

    def __init__(self, is_root):
        super().__init__()
        self.is_root = is_root
        self._variables = ""

    @property
    def as_user(self):
        words = [word for word in super().as_user if not (self.is_root and word.startswith(("setpriv", "--")))]
        return [*words, f"KNARR_STATE_DIR={self.home}/state", f"KNARR_CLUSTERS_DIR={self.home}/clusters"]

    def shell(self, script, **options):
        self._variables = self._variables or self.ctl("env", "--kind", "--docker")
        return self.run("sh", "-ec", f"cd\n{self._variables}{script}", **options)

    def sh(self, script, **options):
        return self.shell(script, **options).stdout.strip()

    def create_pod(self, name, node, script, *, paths=(), ports=(), cluster="kind"):
        """``paths`` are host paths, or pairs of one and a sub-path. They are mounted at /0, /1 and so on."""
        pairs = [path if isinstance(path, tuple) else (path, "") for path in paths]
        mounts = [{"name": f"v{n}", "mountPath": f"/{n}", "subPath": part} for n, (_, part) in enumerate(pairs)]
        container = {"name": "c", "image": "box:1", "command": ["busybox", "sh", "-ec", script]}
        spec = {
            "nodeName": f"{cluster}-{node}",
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0,
            "volumes": [{"name": f"v{n}", "hostPath": {"path": path}} for n, (path, _) in enumerate(pairs)],
            "containers": [{**container, "volumeMounts": mounts, "ports": list(ports)}],
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}
        self.sh(f"kubectl --context kind-{cluster} create -f -", input=json.dumps(pod))

    def output_of(self, name, node, script, paths):
        self.create_pod(name, node, script, paths=paths)
        exited = "--for=jsonpath={.status.containerStatuses[0].state.terminated}"
        return self.sh(f"kubectl wait pod/{name} {exited} --timeout=120s >/dev/null; kubectl logs {name}")

    def serve(self, name, node, **options):
        script = f"echo {name} >/index.html; exec busybox httpd -f -p 8000 -h /"
        self.create_pod(name, node, script, **options)

    def expose(self, name, cluster="kind"):
        flags = f"--context kind-{cluster} --tcp=80:8000 --node-port=30080"
        self.sh(f"kubectl create service nodeport {name} {flags}")

    def get(self, address):
        return self.run("curl", "-s", "--max-time", "5", address, check=False).stdout.strip()

    def wait_for_response(self, address, expected):
        until(lambda: self.get(address) == expected, timeout_s=120)


@pytest.fixture(scope="module", params=["root", "rootless"])
def host(request):
    with Host(request.param == "root") as host:
        try:
            host.sh("docker version")  # 'ctl env --kind --docker' has started the engine
            host.sh("ctl image from-host busybox --tag box:1; mkdir 'my data'; echo given >'my data/file'")
            host.created = host.shell("kind create cluster --wait 5m --config=-", input=CONFIG)
            host.sh("kind load docker-image box:1")
            yield host
        finally:
            host.sh("kind delete clusters --all; ctl down --purge")
        assert not list((host.home / "clusters").iterdir())


def test_names_labels_taints_and_ranges_are_those_of_the_configuration(host):
    assert host.created.stdout == ""
    assert "Control plane: knarr's own" in host.created.stderr
    assert "WARNING" not in host.created.stderr
    assert ("cannot reach the addresses of nodes" in host.created.stderr) != host.is_root
    assert "real kind" not in host.sh("ctl --cluster kind why node/kind-worker")
    listed = host.sh("kind get clusters; kind get nodes; kubectl config current-context")
    assert listed.split() == ["kind", "kind-control-plane", "kind-worker", "kind-kind"]
    plane, worker = json.loads(host.sh("kubectl get nodes -o json"))["items"]
    assert plane["metadata"]["labels"]["ingress-ready"] == "true"
    assert plane["spec"]["taints"] == [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}]
    assert plane["status"]["capacity"]["pods"] == "33"
    assert worker["metadata"]["labels"]["tier"] == "1"
    assert (plane["spec"]["podCIDR"], worker["spec"]["podCIDR"]) == ("10.32.0.0/24", "10.32.1.0/24")
    assert "server: https://127.0.0.1:16443" in host.sh("kind get kubeconfig")
    assert host.sh("ctl --cluster kind get service kubernetes -o jsonpath={.spec.clusterIP}") == "10.40.7.1"
    assert host.sh("ctl clusters").splitlines()[-1].split()[:3] == ["kind", "Running", "2"]
    assert "already present on all nodes" in host.shell("kind load docker-image docker.io/library/box:1").stderr
    again = host.shell("kind create cluster", check=False)
    assert (again.returncode, again.stderr.split(": ")[:2]) == (1, ["ERROR", "failed to create cluster"])


def test_a_host_path_belongs_to_its_node(host):
    path = f"{host.directory}/of-the-node"
    script = (
        f"echo mine >/0/file; busybox ln -s {host.home} /0/home; busybox cat /1/given/file /2;"
        "echo out >/1/results/file;"
        "busybox touch /1/given/new 2>&1 || true; busybox ls /3/containers/write_default_c-*.log /4/dev/null -L"
    )
    lines = host.output_of(
        "write", "worker", script, [path, "/mnt", ("/mnt", "given/file"), "/var/log", "/"]
    ).splitlines()
    assert lines[:3] == ["given", "given", "touch: /1/given/new: Read-only file system"]
    assert [line[:14] for line in lines[3:]] == ["/3/containers/", "/4/dev/null"]
    assert (host.home / "results/file").read_text() == "out\n"
    assert not Path(path).exists()
    assert host.output_of("link", "worker", "busybox cat /0/file; busybox ls /1", [path, f"{path}/home"]) == "mine"
    assert host.output_of("other", "control-plane", "busybox ls /0; echo empty", [path]) == "empty"


def test_docker_exec_and_cp_reach_the_files_of_a_node(host):
    script = """
        docker exec kind-worker mkdir -p /data/sub
        echo piped | docker exec -i -w /data kind-worker cp /dev/stdin sub/piped
        docker cp 'my data/.' kind-worker:/data/sub
        docker cp kind-worker:/data/sub copied
        cat copied/file copied/piped
        docker exec -e WORD=variable kind-worker sh -c 'echo $WORD $(hostname); cat /mnt/given/file'
        docker exec kind-worker touch /usr/bin/new 2>/dev/null || echo read-only $?
        docker exec kind-worker crictl images -q | wc -l
        docker exec other true 2>&1 | grep -c 'No such container'
    """
    assert host.sh(script).splitlines() == ["given", "piped", "variable kind-worker", "given", "read-only 1", "1", "1"]
    assert host.output_of("read", "worker", "busybox cat /0/piped", ["/data/sub"]) == "piped"


def test_the_built_in_docker_reaches_a_node_without_the_wrapper(host):
    docker = shlex.join([sys.executable, "-P", "-c", 'from knarr.ctl.main import main; main("docker")'])
    assert host.sh(f"echo piped | {docker} -l error exec -i kind-worker sh -c 'cat; hostname'") == "piped\nkind-worker"
    assert host.sh(f"{docker} port kind-control-plane 6443") == host.sh("docker port kind-control-plane 6443")


def test_only_mapped_ports_are_published_and_a_host_port_precedes_the_built_in_ingress(host):
    host.serve("web", "worker")
    host.expose("web")
    host.sh("kubectl create ingress web --rule='/*=web:80'")
    host.wait_for_response("127.0.0.1:30080", "web")
    host.wait_for_response(f"{ADDRESS}:8080", "web")
    assert host.get(host.sh("ctl --cluster kind url service/web --timeout 1m")) == "web"
    host.serve("controller", "control-plane", ports=[{"containerPort": 8000, "hostPort": 80}])
    host.wait_for_response("127.0.0.1:8080", "controller")
    ingress_ports = host.sh("kubectl get services -A -o jsonpath='{..nodePort}'").split()
    assert len(ingress_ports) > 1
    for port in (80, 20080, *ingress_ports):
        assert host.get(f"{ADDRESS}:{port}") == "", port
    assert host.sh("kubectl get ingress web -o jsonpath='{.spec.ingressClassName}'") == ""


def test_components_are_pods_with_their_state_and_their_logs(host):
    host.sh("kubectl -n kube-system rollout status deployment/coredns; kubectl -n kube-system rollout status ds")
    host.sh("kubectl -n kube-system wait pod --all --for=condition=Ready --timeout=120s")
    pods = json.loads(host.sh("kubectl -n kube-system get pods -o json"))["items"]
    assert sorted((pod["spec"]["containers"][0]["name"], pod["spec"]["nodeName"]) for pod in pods) == [
        *((name, "kind-control-plane") for name in ("coredns", "etcd", "kube-apiserver", "kube-controller-manager")),
        ("kube-proxy", "kind-control-plane"),
        ("kube-proxy", "kind-worker"),
        ("kube-scheduler", "kind-control-plane"),
    ]
    scheduler = "-n kube-system pod/kube-scheduler-kind-control-plane"
    state = host.home / "clusters/kind"
    first_line = (state / "logs/scheduler.log").read_text().splitlines()[0]
    assert host.sh(f"kubectl logs {scheduler}").splitlines()[0] == first_line
    assert "cluster DNS is up" in host.sh("kubectl -n kube-system logs deployment/coredns")
    assert "stands for a process" in host.shell(f"kubectl exec {scheduler} -- true", check=False).stderr

    pid = json.loads((state / "run/scheduler.pid").read_text())["pid"]
    assert b"scheduler" in Path(f"/proc/{pid}/cmdline").read_bytes()
    os.kill(pid, signal.SIGKILL)
    host.sh(f"kubectl wait {scheduler} --for=jsonpath={{.status.containerStatuses[0].restartCount}}=1 --timeout=120s")
    host.sh(f"kubectl wait {scheduler} --for=condition=Ready --timeout=120s")
    uid = host.sh(f"kubectl get {scheduler} -o jsonpath={{.metadata.uid}}; kubectl delete {scheduler} >/dev/null")
    until(lambda: host.sh(f"kubectl get {scheduler} --ignore-not-found -o jsonpath={{.metadata.uid}}") not in ("", uid))


def test_an_edit_of_coredns_gets_a_warning_and_its_rollout_ends(host):
    system = "kubectl -n kube-system"
    assert host.shell(f"{system} label configmap coredns a=b").stderr == ""
    for change in (
        """patch configmap coredns -p '{"data": {"Corefile": "."}}'""",
        "scale deployment coredns --replicas=2",
        "rollout restart deployment/coredns",
        "delete configmap kube-proxy",
    ):
        assert "this change has no effect" in host.shell(f"{system} {change}").stderr, change
    host.sh(f"{system} rollout status deployment/coredns --timeout=120s")


def test_nodes_have_names_addresses_and_kubeadms_files(host):
    address = host.sh("kubectl get node kind-worker -o jsonpath='{.status.addresses[0].address}'")
    assert address in host.output_of("resolve", "worker", "busybox nslookup -type=a kind-worker.", [])
    script = """
        docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' kind-worker
        docker port kind-control-plane 80
        docker network inspect kind -f '{{len .IPAM.Config}}'
        docker cp kind-control-plane:/etc/kubernetes/admin.conf admin.conf
        kubectl --kubeconfig admin.conf get node kind-worker -o name
        docker exec kind-worker sh -c 'cd /etc/kubernetes; find . -type f | sort | xargs'
        docker exec kind-worker ctr -n k8s.io images tag docker.io/library/box:1 example.test/box:2
        docker exec kind-worker ctr -n k8s.io images list -q | sort | xargs
    """
    assert host.sh(script).splitlines() == [
        *(address, "0.0.0.0:8080", "1", "node/kind-worker", "./kubelet.conf ./pki/ca.crt"),
        "docker.io/library/box:1 example.test/box:2",
    ]
    public = host.sh("docker exec kind-control-plane cat /etc/kubernetes/pki/sa.pub")
    assert public == host.sh("docker exec kind-control-plane openssl pkey -pubout -in /etc/kubernetes/pki/sa.key")


@pytest.mark.needs("kind")
def test_kind_itself_finds_the_nodes_and_their_kubeconfig(host):
    real = shutil.which("kind")
    assert host.sh(f"{real} get clusters; {real} get nodes").split() == ["kind", "kind-control-plane", "kind-worker"]
    assert host.sh(f"{real} get kubeconfig >real.conf; kubectl --kubeconfig real.conf get ns/default -o name")


REGISTRY = """
    mkdir -p saved www/v2/app/manifests www/v2/app/blobs; docker save box:1 | tar -x -C saved; echo >www/v2/index.html
    for blob in saved/blobs/sha256/*; do cp $blob www/v2/app/blobs/sha256:${blob##*/}; done
    cp www/v2/app/blobs/$(grep -o 'sha256:[0-9a-f]*' saved/index.json | head -n 1) www/v2/app/manifests/1
    docker run -d --name mirror.test -p 127.0.0.1:5011:5000 -v $PWD/www:/www box:1 busybox httpd -f -p 5000 -h /www
    docker network connect kind mirror.test
"""


def test_a_registry_is_reached_by_its_containers_name_and_a_restart_applies_its_settings(host):
    host.sh(REGISTRY)
    try:
        host.wait_for_response("127.0.0.1:5011/v2/app/manifests/1", (host.home / "www/v2/app/manifests/1").read_text())
        hosts_file = "mkdir -p /etc/containerd/certs.d/a.test; cat >/etc/containerd/certs.d/a.test/hosts.toml"
        host.sh(f"docker exec -i kind-worker sh -c '{hosts_file}'", input='[host."http://mirror.test:5000"]')
        host.sh("docker exec kind-worker crictl pull a.test/app:1")

        mirror = (
            '[plugins."io.containerd.grpc.v1.cri".registry.mirrors."b.test"]\nendpoint = ["http://mirror.test:5000"]\n'
        )
        restart = "cat >>/etc/containerd/config.toml; systemctl daemon-reload; systemctl restart containerd kubelet"
        pid_file = host.home / "clusters/kind/run/kubelet-2.pid"
        kubelet = pid_file.read_text()
        host.sh(f"docker exec -i kind-worker sh -ec '{restart}'", input=mirror)
        host.sh("docker exec kind-worker crictl pull b.test/app:1")
        assert pid_file.read_text() != kubelet
        assert "ctl env --docker" in host.shell("docker exec kind-worker systemctl stop kubelet", check=False).stderr
    finally:
        host.sh("docker rm -f mirror.test")


def test_the_api_server_responds_at_the_nodes_address_and_name(host):
    for server in ("10.32.0.254", "kind-control-plane"):
        flags = f"--cacert /etc/kubernetes/pki/ca.crt --connect-to ::10.32.0.254: https://{server}:6443/readyz"
        assert host.sh(f"docker exec kind-worker curl -sS --max-time 60 {flags}") == "ok"
    inspected = host.shell("docker inspect -f '{{.NetworkSettings.Networks.kind.IPAddress}}' kind-control-plane")
    assert ("real kind" in inspected.stderr) != host.is_root
    if host.is_root:
        assert host.sh(f"kubectl --server https://{inspected.stdout.strip()}:6443 get --raw /readyz") == "ok"
        host.sh("docker run --rm --network kind box:1 busybox nc -w 30 kind-control-plane 6443 -e busybox true")


def test_pods_reach_the_containers_of_the_network_kind_and_of_no_other(host):
    assert host.sh("docker network prune -f") == ""
    assert "kind-worker" in host.shell("docker network rm kind", check=False).stderr
    server = "box:1 busybox httpd -f -h /etc"
    host.sh(f"docker run -d --name db.test --hostname db --network kind {server}")
    try:
        if not host.is_root:
            host.output_of("client", "worker", "busybox nslookup -type=a db.test.", [])
            until(lambda: "has looked up db.test" in host.sh("kubectl get events"), timeout_s=120)
            return
        host.sh(f"docker network create private; docker run -d --name hidden --network private {server}")
        addresses = "docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' db.test hidden"
        member, hidden = host.sh(addresses).split()
        host.wait_for_response(f"{member}/hostname", "db")
        until(lambda: host.get(f"{hidden}/hostname"), timeout_s=120)
        connect = "busybox nc -w 2 {} 80 -e busybox true 2>/dev/null || echo blocked"
        script = f"until busybox wget -qO- db.test/hostname 2>/dev/null; do :; done; {connect.format(hidden)}"
        assert host.output_of("client", "worker", script, []).split() == ["db", "blocked"]
        assert host.sh(f"docker run --rm box:1 {connect.format(member)}") == "blocked"
    finally:
        host.sh("docker rm -f db.test hidden")


def test_a_node_has_a_process_an_image_and_the_engines_socket(host):
    pid, image = host.sh("docker inspect -f '{{.State.Pid}} {{.Config.Image}}' kind-worker").split()
    assert re.fullmatch(r"kindest/node:v1\.\d+\.\d+", image)
    assert json.loads(host.sh("docker inspect kind-worker"))[0]["State"]["Pid"] == int(pid)
    entered = ["nsenter", "-t", pid, "-m", "-n", "-p", "sh", "-c", "cat /etc/hostname; ip -o -4 address show eth0"]
    assert re.match(r"kind-worker\n.* 10\.32\.1\.254/", subprocess.check_output(entered, text=True))
    assert host.sh("docker exec kind-worker curl -sS --unix-socket /engine.sock http://docker/_ping") == "OK"


def test_the_cluster_has_kubeadms_objects(host):
    host.sh("kubectl -n kube-system get clusterrole/system:coredns sa/coredns sa/kube-proxy configmap/kubelet-config")
    assert "podSubnet: 10.32.0.0/20" in host.sh("kubectl -n kube-system get configmap kubeadm-config -o yaml")
    server = "kind-control-plane:6443" if host.is_root else f"{ADDRESS}:16443"
    assert f"https://{server}" in host.sh("kubectl -n kube-public get configmap cluster-info -o yaml")


def test_what_a_node_ignores_is_reported_by_the_command_by_events_and_by_why(host):
    copied = host.shell("docker cp 'my data/file' kind-worker:/etc/cni/net.d/00-own.conflist").stderr
    assert "00-own.conflist has no effect" in copied and "ctl env --docker" in copied
    script = "mount -t tmpfs none /srv; sed -i s/absent/x/ /etc/containerd/config.toml"
    piped = host.shell("docker exec -i kind-worker sh", input=script).stderr
    assert "'mount -t tmpfs none /srv' lasts only" in piped and "has changed nothing" in piped
    harmless = host.shell("docker exec kind-worker sh -c 'ip route; sysctl -w net.ipv4.ip_forward=1'").stderr
    assert harmless == "Note: sysctl changes network settings only for pods with hostNetwork\n"

    pod = {
        "nodeSelector": {"absent": "label"},
        "containers": [{"name": "c", "image": "box:1"}],
        "volumes": [{"name": "v", "hostPath": {"path": "/etc/cni/net.d"}}],
    }
    spec = {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod}}
    agent = json.dumps({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"}, "spec": spec})
    assert "calls no CNI plugin" in host.shell("kubectl create --dry-run=server -f -", input=agent).stderr
    assert host.shell("kubectl create --dry-run=server -f -", input=agent.replace("/etc/cni", "/data")).stderr == ""
    service = "kubectl -n kube-system create service clusterip metrics --clusterip=None --tcp=10259"
    assert "cannot be reached" in host.shell(service).stderr

    host.output_of("installer", "worker", "echo >/0/kubernetes/manifests/extra.yaml", ["/etc"])
    expected = ("00-own.conflist", "extra.yaml", "kube-scheduler at port 10259", "ctl env --docker")
    for command in ("kubectl get events", "ctl --cluster kind why node/kind-worker"):

        def is_complete(command=command):
            output = " ".join(host.sh(command, check=False).split())
            return all(words in output for words in expected)

        until(is_complete, timeout_s=120)
    assert "kube-system/coredns" in host.sh("ctl --cluster kind why node/kind-control-plane", check=False)


def test_logs_are_exported(host):
    directory = Path(host.sh("kind export logs logs"))
    (log,) = (host.home / directory / "kind-worker/containers").glob("link_default_c-*.log")
    assert log.read_text().endswith(" mine\n")
    assert (host.home / directory / "kind-worker/kubelet.log").exists()
    assert (host.home / directory / "kind-control-plane/apiserver.log").exists()


def test_a_second_cluster_has_the_same_node_port_and_its_deletion_touches_no_other(host):
    host.sh("kind create cluster --config -", input=SECOND)
    host.sh(f"docker save box:1 >box.tar; kind load image-archive box.tar -n {SECOND_NAME}")
    host.serve("second", "control-plane", cluster=SECOND_NAME)
    host.expose("second", SECOND_NAME)
    host.wait_for_response("127.0.0.1:8081", "second")
    assert host.get("127.0.0.1:30080") == "web"
    if host.is_root:
        connect = "busybox nc -w 30 kind-control-plane 6443 -e busybox echo && echo connected"
        assert host.sh(f"kubectl exec second -- {connect}") == "connected"

    host.sh(f"for attempt in 1 2; do KIND_CLUSTER_NAME={SECOND_NAME} kind delete cluster; done")
    assert host.sh("kind get clusters; kubectl config get-contexts -o name").split() == ["kind", "kind-kind"]
    assert host.shell("kubectl config current-context", check=False).returncode == 1
    assert host.get("127.0.0.1:30080") == "web"
    assert host.sh("kind -q export kubeconfig; kubectl get pod web -o name") == "pod/web"


def test_a_cluster_that_cannot_start_is_removed(host):
    failed = host.shell("kind create cluster --config -", input=SECOND.replace("8081", "8080"), check=False)
    assert failed.returncode == 1
    assert "8080" in failed.stderr
    assert "extraPortMappings" in failed.stderr and "--port-offset" not in failed.stderr
    assert [path.name for path in (host.home / "clusters").iterdir()] == ["kind"]


@pytest.mark.long
@pytest.mark.needs("kube-apiserver")
def test_a_node_image_selects_kubernetes_whose_flags_may_name_files_of_the_node(host):
    programs = Path(shutil.which("kube-apiserver")).resolve().parent
    version = (
        subprocess.check_output([programs / "kube-apiserver", "--version"], text=True).split()[1].partition("-")[0]
    )
    patch = {
        "kind": "ClusterConfiguration",
        "apiServer": {
            "extraArgs": {
                "audit-policy-file": "/policies/all.yaml",
                "audit-log-path": "/var/log/kubernetes/audit.log",
                "client-ca-file": "/etc/kubernetes/pki/ca.crt",
                "service-account-key-file": "/etc/kubernetes/pki/sa.pub",
                "service-account-signing-key-file": "/etc/kubernetes/pki/sa.key",
            },
            "extraVolumes": [{"name": "policies", "hostPath": "/etc/audit", "mountPath": "/policies"}],
        },
        "scheduler": {"extraArgs": {"config": "/etc/audit/scheduler.yaml"}},
    }
    scheduler = {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": "/etc/kubernetes/scheduler.conf"},
    }
    host.sh("cat >scheduler.yaml", input=json.dumps(scheduler))
    node = {
        "kubeadmConfigPatches": [json.dumps(patch)],
        "extraMounts": [{"hostPath": ".", "containerPath": "/etc/audit"}],
    }
    config = {"kind": "Cluster", "apiVersion": "kind.x-k8s.io/v1alpha4", "nodes": [node]}
    script = f"""
        cache=.cache/knarr/kubernetes/linux-$(dpkg --print-architecture); mkdir -p $cache
        ln -s {programs} $cache/{version}
        printf '%s\\n' 'apiVersion: audit.k8s.io/v1' 'kind: Policy' 'rules: [level: Metadata]' >all.yaml
        kind create cluster --name real --image kindest/node:{version} --config - 2>&1
        kubectl version
        kubectl -n kube-system wait pod --all --for=condition=Ready --timeout=120s
        kubectl -n kube-system logs kube-apiserver-real-control-plane --since=1h --timestamps | head -n 3
        until kubectl -n kube-system delete configmap coredns --dry-run=server 2>&1 | grep 'no effect'; do :; done
        docker exec real-control-plane grep -c -m1 '"kind":"Event"' /var/log/kubernetes/audit.log
    """
    output = host.sh(script, input=json.dumps(config))
    assert f"Control plane: Kubernetes {version[1:]}, because of the image" in output
    assert f"Server Version: {version}" in output
    assert "WARNING" not in output
    assert "pod/knarr-addons-real-control-plane condition met" in output
    assert re.search(r"^\S+Z [IW]\d{4} ", output, re.MULTILINE)
    assert output.endswith("\n1")
