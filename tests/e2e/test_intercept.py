"""``ctl intercept`` and ``ctl dev --local``: a program of the host takes a container's place, with and without root."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from e2e import test_dev
from e2e.test_dev import CREATE_TOOLS, TIMEOUT_S, Directory, Host, Output
from support.emulated_terminal import in_terminal
from support.rootless_host import USER
from support.waiting import until

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-charts")]
host = test_dev.host

TOOLS = {"image": "tools", "imagePullPolicy": "Never"}
SERVER = """
import os, signal, socket, sys, threading
who, address = sys.argv[1:]
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
if os.path.isdir("/data"):
    import fcntl
    lock = open("/data/" + socket.gethostname(), "a")
    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # fails if the other program still runs
    print(who, file=lock, flush=True)

def serve_udp():
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1" if address == "::1" else address, 8001))
    while True:
        server.sendto(who.encode(), server.recvfrom(9)[1])

def serve_tcp(port):
    server = socket.create_server((address, port), family=socket.AF_INET6 if ":" in address else socket.AF_INET)
    while True:
        with server.accept()[0] as client:
            client.sendall(f"{who} {os.environ.get('WORD')}".encode())

threading.Thread(target=serve_udp).start()
if who == "host":
    threading.Thread(target=serve_tcp, args=[5678]).start()
serve_tcp(8000)
"""
ASK = """
import socket, sys
for place in sys.argv[1:]:
    name, port = place.split(":")
    with socket.socket(type=socket.SOCK_DGRAM if port == "8001" else socket.SOCK_STREAM) as client:
        client.settimeout(1)
        try:
            client.connect((name, int(port)))
            if port == "8001":
                client.send(b"?")
            print(client.recv(99).decode())
        except OSError:
            print("none")
"""
"""Prints the response of each ``HOST:PORT``. The port 8001 is UDP."""
INSPECT = """
import json, os, ssl, urllib.request
account = "/var/run/secrets/kubernetes.io/serviceaccount"
request = urllib.request.Request(
    "https://%(KUBERNETES_SERVICE_HOST)s:%(KUBERNETES_SERVICE_PORT)s/apis/authentication.k8s.io/v1/selfsubjectreviews"
    % os.environ,
    json.dumps({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).encode(),
    {"Authorization": "Bearer " + open(account + "/token").read(), "Content-Type": "application/json"},
)
review = json.load(urllib.request.urlopen(request, context=ssl.create_default_context(cafile=account + "/ca.crt")))
files = [open(path).read() for path in ("/etc/intercept-settings/word", "/intercept-secret/key", "ask.py")]
variables = [os.environ.get(name) for name in ("WORD", "HOME", "PYTHONPATH")]
print(json.dumps([review["status"]["userInfo"]["username"], *files[:2], *variables, os.getuid()]))
"""


@pytest.fixture
def project(host: Host, request: pytest.FixtureRequest) -> Iterator[Directory]:
    """A directory with the programs. Its name is that of a new namespace."""
    directory = Directory(host, host.home / re.sub(r"\W|_", "", request.node.name)[-30:].lower())
    for name, text in {"server.py": SERVER, "ask.py": ASK, "inspect_pod.py": INSPECT}.items():
        directory.save(name, text)
    os.chown(directory.path, USER, USER)
    host.prepare("ctl up")
    host.prepare(CREATE_TOOLS)
    directory.sh(f"ctl create namespace {directory.path.name}")
    yield directory
    print(ctl(directory, "why", check=False))
    directory.sh(f"ctl delete namespace {directory.path.name} --wait=false")


def ctl(project: Directory, words: str, check: bool = True) -> str:
    return project.sh(f"ctl -n {project.path.name} {words}", check)


def apply(project: Directory, *objects: dict) -> None:
    project.save("objects.json", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    ctl(project, "apply -f objects.json")


def named(kind: str, name: str, api_version: str = "v1", **fields: object) -> dict:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def deployment(replicas: int = 1, volumes: tuple[dict, ...] = (), **fields: object) -> dict:
    container = {"name": "api", **TOOLS, "command": ["python3", "-c", SERVER, "pod", "0.0.0.0"]}
    container |= {"env": [{"name": "WORD", "value": "variable"}, {"name": "PYTHONPATH", "value": "/image"}], **fields}
    template = {"metadata": {"labels": {"app": "api"}}, "spec": {"containers": [container], "volumes": volumes}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": "api"}}, "template": template}
    return named("Deployment", "api", "apps/v1", spec=spec)


def service() -> dict:
    ports = [{"name": "tcp", "port": 8000}, {"name": "udp", "port": 8001, "protocol": "UDP"}]
    return named("Service", "api", spec={"selector": {"app": "api"}, "ports": ports})


def client_pod() -> dict:
    container = {"name": "client", **TOOLS, "command": ["python3", "-c", SERVER, "client", "0.0.0.0"]}
    return named("Pod", "client", spec={"containers": [container]})


def ask(project: Directory, *places: str) -> list[str]:
    """The responses to a client in another pod."""
    return ctl(project, f"exec -i client -- python3 - {' '.join(places)} < ask.py", check=False).splitlines()


def await_responses(project: Directory, expected: dict[str, str]) -> None:
    def has_responses() -> bool:
        print(responses := ask(project, *expected))
        return responses == [*expected.values()]

    until(has_responses, f"the responses {expected}", TIMEOUT_S)


def api_pods(project: Directory) -> list[dict]:
    return json.loads(ctl(project, "get pods -l app=api -o json"))["items"]


@contextmanager
def started(project: Directory, *words: str) -> Iterator[Output]:
    """Run ``ctl`` during the block, and kill it afterwards."""
    output = Output(project.path / "output")
    argv = [*project.host.as_user, "env", f"--chdir={project.path}", "ctl", "-n", project.path.name, *words]
    with output.path.open("w") as file:
        output.process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    try:
        yield output
    finally:
        output.process.kill()
        output.process.wait()
        print(output.path.read_text())


def test_the_program_is_the_container_until_it_exits(project: Directory) -> None:
    volumes = (
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "secret", "secret": {"secretName": "secret", "defaultMode": 0o400}},
    )
    targets = {"/etc/intercept-settings": "settings", "/intercept-secret": "secret", "/usr/bin/x": "settings"}
    mounts = [{"name": name, "mountPath": path} for path, name in targets.items()]
    policy = {"podSelector": {"matchLabels": {"app": "api"}}, "policyTypes": ["Egress"]}
    policy["egress"] = [{"ports": [{"port": 53, "protocol": "UDP"}, {"port": 8000}]}]
    peer = named("Service", "client", spec={**service()["spec"], "selector": {"app": "client"}})
    client = client_pod() | {"metadata": {"name": "client", "labels": {"app": "client"}}}
    settings = named("ConfigMap", "settings", data={"word": "file"})
    secret = named("Secret", "secret", stringData={"key": "hidden"})
    apply(project, settings, secret, deployment(volumes=volumes, volumeMounts=mounts), service(), client, peer)
    await_responses(project, {"api:8000": "pod variable", "client:8001": "client"})

    printed = ctl(project, "intercept deployment/api -- python3 inspect_pod.py")
    account = f"system:serviceaccount:{project.path.name}:default"
    user = 0 if project.host.is_root else USER
    assert json.dumps([account, "file", "hidden", "variable", str(project.host.home), None, user]) in printed
    assert "does not get PYTHONPATH" in printed
    assert "the volume at /usr/bin/x is not mounted" in printed
    project.sh("test ! -e /etc/intercept-settings -a ! -e /intercept-secret -a ! -e /run/secrets")

    apply(project, named("NetworkPolicy", "api", "networking.k8s.io/v1", spec=policy))
    outgoing = "intercept api -- python3 ask.py client:8000 client:8001"
    until(lambda: "client None\nnone\n" in ctl(project, outgoing), "the policy to apply", TIMEOUT_S)
    assert "code 7" in ctl(project, "intercept api -- sh -c 'exit 7'; test $? = 7")
    await_responses(project, {"api:8000": "pod variable"})


def test_the_program_gets_all_traffic_until_ctl_is_killed(project: Directory) -> None:
    probe = {"tcpSocket": {"port": 8000}, "periodSeconds": 1}
    is_own = {"exec": {"command": ["python3", "-c", "assert 'pod' in open('/proc/1/cmdline').read()"]}}
    liveness = is_own | {"periodSeconds": 1, "failureThreshold": 1, "timeoutSeconds": 60}
    fields = {"readinessProbe": probe, "livenessProbe": liveness}
    fields["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    apply(project, deployment(2, ({"name": "data", "emptyDir": {}},), **fields), service(), client_pod())
    ctl(project, "rollout status deployment/api --timeout=2m")
    before = json.loads(ctl(project, "get deployment/api -o json"))
    addresses = [pod["status"]["podIP"] for pod in api_pods(project)]

    # The server is a daemon that has left its session, so only the runtime can find it.
    command = "sh", "-c", "setsid python3 server.py host 127.0.0.1 & exec sleep 1000"
    with started(project, "intercept", "deployment/api", "--", *command) as output:
        expected = {f"{address}:8000": "host variable" for address in ("api", *addresses)}
        expected |= {f"{address}:8001": "host" for address in ("api", *addresses)}
        await_responses(project, expected)
        output.expect("127.0.0.1:5678 is open on this host")
        assert project.sh("python3 ask.py 127.0.0.1:5678") == "host variable\n"
        assert ask(project, *(f"{address}:5678" for address in addresses)) == ["none", "none"]
        until(lambda: ctl(project, "get pods").count("1/1     Intercepted") == 2, "the status", TIMEOUT_S)
        for name in ("deployment/api", "service/api"):
            assert "Container api is served by sh on the host" in " ".join(ctl(project, f"why {name}").split())
        assert "already served by sh on the host" in ctl(project, "intercept api -- true; test $? = 1")

        output.process.send_signal(signal.SIGKILL)
        await_responses(project, {place: text.replace("host", "pod") for place, text in expected.items()})

    until(lambda: ctl(project, "get pods").count("1/1     Running") == 3, "the status", TIMEOUT_S)
    after = json.loads(ctl(project, "get deployment/api -o json"))
    assert (after["spec"], after["metadata"]["generation"]) == (before["spec"], 1)
    writers = []
    for pod in api_pods(project):
        assert pod["status"]["containerStatuses"][0]["restartCount"] == 0
        writers.append(ctl(project, "exec {0} -- cat /data/{0}".format(pod["metadata"]["name"])).split())
    assert sorted(writers) == [["pod", "host", "pod"], ["pod", "pod"]]


@pytest.mark.long
def test_a_crashing_workload_can_be_intercepted_and_scaled_and_deleted(project: Directory) -> None:
    apply(project, deployment(command=["missing"]), service(), client_pod())
    until(lambda: "CrashLoopBackOff" in ctl(project, "get pods"), "the back-off", TIMEOUT_S)
    first = api_pods(project)[0]["metadata"]["name"]
    with started(project, "intercept", "--timeout=8s", "api", "--", "python3", "server.py", "host", "::1") as output:
        await_responses(project, {"api:8000": "host variable"})
        ctl(project, "scale deployment/api --replicas=2")
        ctl(project, "rollout status deployment/api --timeout=2m")
        await_responses(project, {f"{pod['status']['podIP']}:8000": "host variable" for pod in api_pods(project)})
        ctl(project, f"delete pod {first}")
        assert output.process.wait(TIMEOUT_S) == 75
    assert project.sh("python3 ask.py 127.0.0.1:5678") == "none\n"


CLIENTS = """
whoami="auth whoami -o jsonpath={.status.userInfo.username}"
echo "kubectl $(kubectl $whoami 2>&1)"
echo "home $(env -u KUBECONFIG kubectl $whoami 2>&1)"
echo "profile $(KUBECONFIG=other.json kubectl $whoami 2>&1)"
echo "ctl $(ctl get secrets 2>&1)"
echo "helm $(helm list 2>&1)"
echo "python $(python3 -c 'from kubernetes import client, config
config.load_kube_config("~/.kube/config")
client.CoreV1Api().list_node()' 2>&1 | tr -d '\n')"
"""
OTHER_SERVER = "http://127.0.0.1:8002"
OTHER_CONFIG = {
    "current-context": "work",
    "contexts": [{"name": "work", "context": {"cluster": "work"}}],
    "clusters": [{"name": "work", "cluster": {"server": OTHER_SERVER}}],
}


@pytest.mark.needs("kubectl", "helm")
@pytest.mark.parametrize(
    "target",
    ["pod/client", *(pytest.param(name, marks=pytest.mark.long) for name in ("pod/tokenless", "container/plain"))],
)
def test_no_client_uses_the_users_own_cluster(project: Directory, target: str) -> None:
    project.save("clients.sh", CLIENTS)
    for name in ("other.json", ".kube/config"):
        project.save(name, json.dumps(OTHER_CONFIG))
    kind, name = target.split("/")
    has_token = name == "client"
    if kind == "pod":
        apply(project, named("Pod", name, spec=client_pod()["spec"] | {"automountServiceAccountToken": has_token}))
    else:
        project.sh(f"ctl container create --name {name} tools python3 -c 'import signal; signal.pause()'")
    variables = f"HOME=$PWD KUBECONFIG=other.json HELM_KUBEAPISERVER={OTHER_SERVER}"
    try:
        printed = project.sh(
            f'eval "$(ctl env)"; {variables} ctl -n {project.path.name} intercept {target} -- sh clients.sh'
        )
    finally:
        if kind == "container":
            project.sh(f"ctl container rm --force {name}")
    expected = f"system:serviceaccount:{project.path.name}:default" if has_token else r"(127.0.0.1:1|port=1)\b"
    for client in ("kubectl", "home", "profile", "ctl", "helm", "python"):
        assert re.search(f"^{client} .*{expected}", printed, re.M), printed
    assert json.loads((project.path / ".kube/config").read_text()) == OTHER_CONFIG


@pytest.mark.parametrize("uid", [1234, pytest.param(0, marks=pytest.mark.long)])
def test_the_program_can_write_to_its_volumes_but_not_to_roots_files(project: Directory, uid: int) -> None:
    pod = client_pod()
    pod["spec"] |= {"securityContext": {"runAsUser": uid}, "volumes": [{"name": "rows", "emptyDir": {}}]}
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "rows", "mountPath": "/rows"}]
    apply(project, pod)
    ctl(project, "wait pod/client --for=condition=Ready --timeout=2m")
    ctl(project, "exec client -- sh -c 'umask 077; echo pod >/rows/old'")
    (project.path / "roots").touch(0o600)
    script = "id -u; echo host >>/rows/old; cat /rows/old; cat roots; echo changed >roots; test -r $KUBECONFIG"
    sudo = f"SUDO_UID={USER} SUDO_GID={USER}"
    printed = project.sh(f"{sudo} ctl -n {project.path.name} intercept pod/client -- sh -c '{script}'")
    assert printed.startswith(f"{USER}\npod\nhost\n")
    assert printed.count("roots: Permission denied") == 2


@pytest.mark.needs("ssh-add")
def test_the_users_surroundings_work_or_are_named(project: Directory) -> None:
    pod = client_pod()
    pod["spec"] |= {"securityContext": {"runAsUser": 1234}, "volumes": [{"name": "rows", "emptyDir": {}}]}
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "rows", "mountPath": "/rows"}]
    apply(project, pod)
    project.save("of-root", "Port 2222\n")
    os.chown(project.path / "of-root", 0, 0)
    project.sh("mkdir -p ~/.ssh; echo Include $PWD/of-root >~/.ssh/config")
    script = "python3 ask.py 127.0.0.1:8000; ssh -F ~/.ssh/config -G somewhere | grep ^port; echo proxy=$http_proxy"
    intercept = f"ctl -n {project.path.name} intercept pod/client"
    server = [*project.host.as_user, "python3", f"{project.path}/server.py", "database", "127.0.0.1"]
    with subprocess.Popen(server) as database:
        try:
            until(lambda: "database" in project.sh("python3 ask.py 127.0.0.1:8000"), "the host's server", TIMEOUT_S)
            printed = project.sh(f"http_proxy=http://localhost:1 {intercept} --host-port 8000 -- sh -c '{script}'")
            assert project.sh(f"{intercept} -- python3 ask.py 127.0.0.1:8000").startswith("none\n")
        finally:
            database.kill()
            project.sh("rm ~/.ssh/config")
    assert printed.startswith("database None\nport 2222\nproxy=\n")
    assert "does not get http_proxy" in printed and "new files in /rows belong to you" in printed


def test_the_other_pods_of_a_stateful_set_keep_their_traffic(project: Directory) -> None:
    stateful_set = deployment(2) | {"kind": "StatefulSet"}
    apply(project, stateful_set, client_pod())
    ctl(project, "rollout status statefulset/api --timeout=2m")
    first, second = (f"{pod['status']['podIP']}:8000" for pod in api_pods(project))
    command = "sh", "-c", "exec python3 server.py $HOSTNAME 0.0.0.0"
    with started(project, "intercept", "statefulset/api", "--", *command) as output:
        output.expect("replaces only pod/api-0")
        await_responses(project, {first: "api-0 variable", second: "pod variable"})


CLEANS_UP = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
print("it runs", flush=True)
signal.sigwait([signal.SIGINT])
print("it has saved", input(), flush=True)
signal.pause()
"""


def test_only_a_second_ctrl_c_stops_the_cleanup_of_a_local_service(project: Directory) -> None:
    project.save("k8s/api.yaml", json.dumps(deployment()))
    project.save("program.py", CLEANS_UP)
    argv = [*project.host.as_user, "env", "--default-signal=INT", f"--chdir={project.path}"]
    argv += ["ctl", "-n", project.path.name, "dev", "--local", "api", "--", "python3", "program.py"]
    with in_terminal(argv) as terminal:
        terminal.expect("it runs")
        terminal.press("\x03")
        terminal.expect("Press Ctrl-C again")
        terminal.press("everything\r")
        terminal.expect("it has saved everything")
        terminal.press("\x03")
        assert terminal.process.wait(TIMEOUT_S) == 130
        terminal.expect("exited with code 143")


COMPOSE = """
services:
  api:
    build: .
    command: [python3, /server.py, pod, 0.0.0.0]
    ports: ["127.0.0.1:18000:8000"]
    volumes: [data:/data]
    healthcheck: {test: [CMD, python3, -c, ""], interval: 1s}
  client:
    image: tools
    pull_policy: never
    command: [python3, -c, "import os, signal; signal.signal(15, lambda *_: os._exit(0)); signal.pause()"]
    depends_on: {api: {condition: service_healthy}}
volumes: {data: {}}
"""


def test_dev_builds_a_local_service_only_after_its_program(project: Directory) -> None:
    project.save("compose.yaml", COMPOSE)
    project.save("Dockerfile", "FROM tools\nENV WORD=image\nCOPY server.py /\nCOPY built /\n")  # it lacks that file
    local = "dev", "--local", "api", "--", "sh", "-c"
    local += ("echo $$ > pid; until test -e go; do sleep 0.1; done; exec python3 server.py host 127.0.0.1",)
    subject = f"container/{project.path.name}-{project.path.name}-api-1"

    def await_response(text: str) -> None:
        until(lambda: project.sh("python3 ask.py 127.0.0.1:18000") == f"{text}\n", text, TIMEOUT_S)

    try:
        with started(project, *local) as output:
            output.expect("is served by")
        until(lambda: "idle placeholder" in ctl(project, f"why {subject}", check=False), "the cause", TIMEOUT_S)
        with started(project, *local) as output:
            output.expect("is served by")
            until(lambda: re.search(r"state\W+local", ctl(project, "get configmaps -o json")), "the state", TIMEOUT_S)
            assert "waiting for api to be healthy" in ctl(project, "get configmaps -o json")
            project.save("go", "")
            await_response("host image")
            output.expect("client is ready")
            assert ctl(project, "dev --exec client -- python3 - api:8000 < ask.py") == "host image\n"
            assert "Intercepted" in ctl(project, "container ls")
            assert "failed" not in output.path.read_text()
            project.save("built", "")
            os.kill(int(Path(project.path, "pid").read_text()), signal.SIGTERM)
            await_response("pod image")
        (project.path / "built").unlink()
        with started(project, *local) as output:
            await_response("host image")
            output.process.send_signal(signal.SIGKILL)
            await_response("pod image")
            assert "failed" not in output.path.read_text()
    finally:
        ctl(project, "dev --down --volumes")
