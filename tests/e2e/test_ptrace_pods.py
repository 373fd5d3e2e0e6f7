"""An ordinary user's pods without namespaces behave as they do with them, or are refused with the reason."""

import json
import os
import signal
from pathlib import Path

import pytest
from support.rootless_host import Computer
from support.waiting import until

from knarr.linux import procfs

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(300),
    pytest.mark.needs("busybox"),
    pytest.mark.needs("kubectl"),
]

REFUSAL = "needs namespaces, but this node isolates containers with ptrace"
OUTER = {"KUBERNETES_SERVICE_HOST": "192.0.2.99", "OUTER_TOKEN": "outer-secret"}
"""The variables with which the cluster starts, as if it ran in a pod of another cluster."""
IDLE = "trap exit TERM; sleep 600 & wait"
SHARED = {"volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}
SHMGET = "python3 -c 'import ctypes; print(ctypes.CDLL(None).shmget(4242, 4096, {}))'"


def container(name: str, script: str = IDLE, **fields) -> dict:
    return {"name": name, "image": "box", "imagePullPolicy": "Never", "command": ["sh", "-c", script], **fields}


class Host(Computer):
    """A host whose user has a cluster, and the image ``box``."""

    def kubectl(self, *words: str, **more) -> str:
        return self.run("kubectl", *words, **more).stdout

    def create(self, name: str, *containers: dict, **fields) -> None:
        spec = {"containers": containers, "volumes": [{"name": "shared", "emptyDir": {}}], **fields}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.kubectl("create", "--filename=-", input=json.dumps(pod))

    def start(self, name: str, *containers: dict, **fields) -> None:
        self.create(name, *containers, **fields)
        self.kubectl("wait", "--for=condition=Ready", "--timeout=120s", f"pod/{name}")

    def sh(self, pod: str, script: str, name: str = "main") -> str:
        return self.kubectl("exec", pod, "-c", name, "--", "sh", "-c", f"exec 2>/dev/null; {script}; true")

    def status(self, pod: str) -> dict:
        found = json.loads(self.kubectl("get", "pod", pod, "--output=json"))["status"]
        return found.get("containerStatuses", [{"state": {}, "lastState": {}}])[0]

    def termination(self, pod: str, state: str = "state") -> dict:
        return until(lambda: self.status(pod)[state].get("terminated"))

    def warnings(self, pod: str) -> str:
        selector = f"--field-selector=involvedObject.name={pod},type=Warning"
        return self.kubectl("get", "events", selector, "--output=jsonpath={.items[*].message}")

    def component(self, name: str) -> int:
        """Return the pid of one of the cluster's components."""
        (row,) = (row for row in self.ctl("status").splitlines() if row.split()[:1] == [name])
        return next(int(word) for word in row.split() if word.isdigit())


@pytest.fixture(scope="module")
def host():
    with Host(has_ids=False, isolation="ptrace") as host:
        try:
            host.run("env", *(f"{name}={value}" for name, value in OUTER.items()), "ctl", "up")
            host.ctl("image", "from-host", "busybox", "python3", "/usr/bin/id", "--tag=box")
            first = container("first", "echo prepared >/shared/index.html; touch /only-here", **SHARED)
            server = container("sidecar", "exec httpd -f -p 127.0.0.1:80 -h /shared", restartPolicy="Always", **SHARED)
            main = container("main", f"echo started; {IDLE}")
            host.start("app", main, initContainers=[first, server], terminationGracePeriodSeconds=1)
            yield host
        finally:
            host.ctl("down", "--purge")


def test_containers_share_localhost_the_hostname_and_shm_but_not_their_files(host):
    host.sh("app", "echo shared >/dev/shm/note; touch /only-here", "sidecar")
    assert until(lambda: host.sh("app", "wget -qO- 127.0.0.1")) == "prepared\n"
    assert host.sh("app", "hostname; cat /dev/shm/note; ls /only-here /shared") == "app\nshared\n"
    assert host.kubectl("logs", "app", "-c", "main") == "started\n"


def test_ipc_objects_belong_to_their_pod_and_outlive_their_container(host):
    host.start("ipc", container("main"), initContainers=[container("first", SHMGET.format("0o1600"))])
    number = host.kubectl("logs", "ipc", "-c", "first")
    listing = "awk 'NR > 1 {print $2}' /proc/sysvipc/shm"
    assert host.sh("ipc", f"{SHMGET.format(0)}; {listing}") == number * 2
    assert host.sh("app", f"{SHMGET.format(0)}; {listing}") == "-1\n"
    host.kubectl("delete", "pod", "ipc")
    until(lambda: number.strip() not in (row.split()[1] for row in Path("/proc/sysvipc/shm").read_text().splitlines()))


def test_the_ipc_objects_of_a_killed_supervisor_are_removed(host):
    host.start("orphan", container("main", f"{SHMGET.format('0o1600')}; {IDLE}"), restartPolicy="Never")
    number = until(lambda: host.kubectl("logs", "orphan")).strip()
    first_process = int(host.sh("orphan", "cut -d' ' -f1 /proc/1/stat"))
    os.kill(procfs.Stat(first_process).parent, signal.SIGKILL)
    until(lambda: number not in (row.split()[1] for row in Path("/proc/sysvipc/shm").read_text().splitlines()))
    host.kubectl("delete", "pod", "orphan")


def test_a_failed_probe_runs_the_hook_and_restarts_the_container_with_new_files(host):
    script = "trap 'echo bye >/dev/termination-log; exit 3' USR1; echo run >>/shared/story; cat /shared/story"
    lifecycle = {"preStop": {"exec": {"command": ["sh", "-c", "echo hook >>/shared/story; kill -USR1 1; sleep 60"]}}}
    probe = {"exec": {"command": ["test", "!", "-e", "/sick"]}, "periodSeconds": 1, "timeoutSeconds": 60}
    main = container("main", f"{script}; {IDLE}", lifecycle=lifecycle, **SHARED)
    host.start("sick", main | {"livenessProbe": probe | {"failureThreshold": 1}})
    until(lambda: host.kubectl("logs", "sick") == "run\n")
    sockets = len([*host.home.rglob("netns/netlink-*"), *host.home.rglob("netns/tracer-*")])
    host.run("kubectl", "exec", "sick", "--", "touch", "/sick", check=False)
    last = host.termination("sick", "lastState")
    assert (last["exitCode"], last["message"]) == (3, "bye\n")
    until(lambda: host.kubectl("logs", "sick", check=False) == "run\nhook\nrun\n")
    until(lambda: len([*host.home.rglob("netns/netlink-*"), *host.home.rglob("netns/tracer-*")]) <= sockets)
    host.kubectl("delete", "pod", "sick")


def test_a_terminal_attach_and_cp_work(host):
    typed = ("script", "-qec", "kubectl exec -it app -c main -- sh -c 'test -t 0 && echo terminal'", "/dev/null")
    assert "terminal" in host.run(*typed, input="").stdout
    host.run("sh", "-ec", "cd; echo sent >in; kubectl cp -c main in app:/in; kubectl cp -c main app:in out")
    assert (host.home / "out").read_text() == "sent\n"
    host.start("reader", container("main", "read line; echo got $line", stdin=True), restartPolicy="Never")
    host.kubectl("attach", "--stdin", "reader", input="this\n")
    assert host.termination("reader")["exitCode"] == 0
    assert host.kubectl("logs", "reader") == "got this\n"


def test_an_ephemeral_container_starts_without_the_processes_of_its_target(host):
    flags = ("--image=box", "--image-pull-policy=Never", "--profile=general", "--container=debug", "--target=main")
    host.kubectl("debug", "app", *flags, "--", "sh", "-c", "until wget -qO- 127.0.0.1; do :; done 2>/dev/null")
    assert until(lambda: host.kubectl("logs", "app", "-c", "debug", check=False)) == "prepared\n"
    until(lambda: "Targeting the processes of another container has no effect" in host.warnings("app"))


def test_memory_is_measured_and_limited(host):
    greedy = "exec python3 -c \"import time; data = b'x' * 100_000_000; time.sleep(200)\""
    host.create("greedy", container("main", greedy, resources={"limits": {"memory": "48Mi"}}), restartPolicy="Never")
    last = host.termination("greedy")
    assert (last["exitCode"], last["reason"]) == (137, "OOMKilled")
    until(lambda: "sidecar" in host.run("ctl", "top", "pod", "app", "--containers", check=False).stdout)
    node = host.kubectl("get", "nodes", "--output=jsonpath={.items[0].metadata.name}")
    summary = json.loads(host.kubectl("get", f"--raw=/api/v1/nodes/{node}/proxy/stats/summary"))
    (pod,) = (pod for pod in summary["pods"] if pod["podRef"]["name"] == "app")
    assert pod["memory"]["workingSetBytes"] > 0
    assert not pod.get("network", {}).get("name")  # these would be the host's counters


def test_the_security_context_is_enforced(host):
    first = container("first", "cp /usr/bin/id /shared; chmod u+s /shared/id", securityContext={"runAsUser": 0})
    strict = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "runAsNonRoot": True}
    strict |= {"seccompProfile": {"type": "RuntimeDefault"}, "capabilities": {"drop": ["ALL"]}}
    weak_root = {"runAsUser": 0, "capabilities": {"drop": ["ALL"], "add": ["KILL"]}}
    contexts = {"main": {}, "strict": strict, "root": weak_root}
    containers = [container(name, securityContext=context, **SHARED) for name, context in contexts.items()]
    ids = {"runAsUser": 7, "runAsGroup": 8, "supplementalGroups": [9]}
    host.start("secure", *containers, initContainers=[first | SHARED], securityContext=ids)
    script = "id -G; /shared/id -u; awk '/CapBnd|NoNewPrivs/ {print $2}' /proc/self/status; touch /tmp/new && echo new"
    script += "; python3 -c 'import ctypes; print(ctypes.CDLL(None).personality(0x40000))'"  # the profile denies this
    assert host.sh("secure", script).split() == ["8", "9", "0", "00000000a80425fb", "0", "new", "0"]
    assert host.sh("secure", script, "strict").split() == ["8", "9", "7", "0" * 16, "1", "-1"]
    script = "awk '/CapEff/ {print $2}' /proc/self/status; touch /tmp/new; chown 5 /tmp/new || echo denied"
    assert host.sh("secure", script, "root").split() == ["0000000000000020", "denied"]


def test_settings_without_an_effect_get_a_warning(host):
    main = container("main", securityContext={"capabilities": {"add": ["NET_ADMIN", "CHOWN"]}})
    sysctls = {"kernel.shm_rmid_forced": "1", "net.ipv4.ip_local_port_range": "2000 3000"}
    rows = [{"name": name, "value": value} for name, value in sysctls.items()]
    host.start("tuned", main, securityContext={"sysctls": rows})
    files = "kernel/shm_rmid_forced net/ipv4/ip_local_port_range net/ipv4/ip_unprivileged_port_start kernel/hostname"
    assert host.sh("tuned", f"cd /proc/sys; cat {files}") == "1\n2000\t3000\n0\ntuned\n"
    until(lambda: all(f"{name} has no effect" in host.warnings("tuned") for name in (*sysctls, "NET_ADMIN")))
    assert "CHOWN" not in host.warnings("tuned")
    assert "CPU limit" not in host.warnings("tuned")


def test_a_cpu_limit_that_is_not_enforced_gets_a_warning(host):
    host.start("throttled", container("main", resources={"limits": {"cpu": "10m"}}))
    until(lambda: "The CPU limit is not enforced" in host.warnings("throttled"))


@pytest.mark.parametrize(
    ("feature", "fields", "context"),
    [
        ("a privileged container", {}, {"privileged": True}),
        ("hostPID", {"hostPID": True}, {}),
        ("shareProcessNamespace", {"shareProcessNamespace": True}, {}),
        ("a pod with its own users", {"hostUsers": False}, {"procMount": "Unmasked"}),
    ],
)
def test_a_pod_that_needs_namespaces_is_refused_with_the_reason(host, feature, fields, context):
    name = feature.lower().replace(" ", "-")
    host.create(name, container("main", securityContext=context), **fields)
    until(lambda: f"{feature} {REFUSAL}" in host.warnings(name))
    explanation = f"Pod {name} cannot start: {feature} needs namespaces, but node "
    until(lambda: explanation in host.run("ctl", "why", f"pod/{name}", check=False).stdout)
    host.kubectl("delete", "pod", name)


def test_a_pod_finds_nothing_of_an_outer_cluster(host):
    kubelet = host.component("kubelet")
    assert OUTER["OUTER_TOKEN"] in procfs.read(kubelet, "environ")
    parent = "$(cut -d' ' -f4 /proc/1/stat)"
    seen = host.sh("app", f"env; cat /proc/[0-9]*/environ /proc/{kubelet}/environ /proc/{parent}/environ")
    assert "KUBERNETES_SERVICE_HOST=" in seen
    assert not [value for value in OUTER.values() if value in seen]


def test_pods_keep_running_while_the_runtime_and_the_kubelet_restart(host):
    before = host.status("app")
    for pid in [host.component("cri_runtime"), host.component("kubelet")]:
        os.kill(pid, signal.SIGKILL)
    host.start("later", container("main"))
    until(lambda: host.kubectl("exec", "app", "-c", "main", "--", "hostname", check=False) == "app\n")
    assert host.status("app") == before
