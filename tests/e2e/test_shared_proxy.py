"""Build steps, containers and pods behind a proxy that listens on the loopback, needs a password and has its own CA."""

import io
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from support import intercepting_proxy
from support.intercepting_proxy import HOST
from support.rootless_host import Computer, RootComputer
from support.waiting import until

from knarr.ctl.local.state.layout import Layout

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox", "curl", "openssl")]

PORT, OTHER_PORT = 3128, 3129
PASSWORD = "pass-7f3a9c"
CURL = ("curl", "-fsS", "--max-time", "30")
HELLO = f"https://{HOST}/hello"
SERVE = "mkdir /www; echo $0 >/www/name; exec httpd -f -p 8080 -h /www"
CONFIGURE = """
import sys; from knarr.ctl.local.host import sandbox_proxy; from knarr.ctl.client.context import Context
import os; layout = Context(state_dir=os.environ.get("KNARR_STATE_DIR")).layout
print(*sandbox_proxy.configure(layout, eval(sys.argv[1])), sep="\\n")
"""


class Sandbox:
    """A host with a proxy. Only the commands that get ``variables`` know about the proxy."""

    def __init__(self, host: Computer) -> None:
        self.host = host
        self.run = host.run
        self.ctl = host.ctl
        self.directory = host.directory / "proxy"
        (self.directory / "www").mkdir(parents=True)
        (self.directory / "www/hello").write_text("hello\n")
        intercepting_proxy.create_certificates(self.directory)
        self.ca = (self.directory / "ca.crt").read_text().splitlines()[2]
        self.layout = Layout(host.home / ".local/share/knarr")

    @contextmanager
    def proxy(self, port: int, password: str) -> Iterator[None]:
        program = [sys.executable, "-P", intercepting_proxy.__file__, self.directory, str(port), f"me:{password}"]
        with subprocess.Popen(["nsenter", "-t", str(self.host.pid), "-n", *program], stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline()
                yield
            finally:
                process.kill()

    def variables(self, port: int = PORT, password: str = PASSWORD) -> list[str]:
        url = f"http://me:{password}@127.0.0.1:{port}"
        return ["env", f"HTTPS_PROXY={url}", f"http_proxy={url}", f"SSL_CERT_FILE={self.directory}/ca.crt"]

    def configure(self, choice: bool | None) -> str:
        return self.run(*self.variables(), "python", "-c", CONFIGURE, str(choice)).stdout

    def requests(self, port: int = PORT) -> str:
        log = self.directory / f"{port}.log"
        return log.read_text() if log.exists() else ""

    def start(self, name: str, *flags: str) -> None:
        self.ctl("container", "run", "-d", "--pull=never", f"--name={name}", *flags, "box", "sh", "-c", SERVE, name)

    def shell(self, name: str, script: str) -> str:
        """Run a script in a container, or in a pod if the name begins with "pod"."""
        words = ("exec", name, "--") if name.startswith("pod") else ("container", "exec", name)
        return self.ctl(*words, "sh", "-ec", f'get() {{ {" ".join(CURL)} "$@"; }}; {script}')

    def create(self, kind: str, name: str, spec: dict[str, Any]) -> None:
        version = "networking.k8s.io/v1" if kind == "NetworkPolicy" else "v1"
        obj = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}
        self.run("ctl", "create", "-f", "-", input=json.dumps(obj))

    def create_pod(self, name: str) -> None:
        container = {"name": "main", "image": "box", "imagePullPolicy": "Never", "command": ["sh", "-c", SERVE, name]}
        self.create("Pod", name, {"containers": [container], "terminationGracePeriodSeconds": 0})

    def build(self, tag: str, dockerfile: str, *flags: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.run("ctl", "image", "build", f"--tag={tag}", *flags, "-", input=dockerfile, check=check)

    def assert_no_trace(self, image: str) -> None:
        saved = self.host.home / "saved.tar"
        self.ctl("image", "save", f"--output={saved}", image)
        with tarfile.open(saved) as archive:
            blobs = [archive.extractfile(member).read() for member in archive if member.isfile()]
        for blob in blobs:
            if blob.startswith((b"{", b"[")):
                assert b"_proxy" not in blob.lower() and b"knarr-proxy" not in blob and PASSWORD.encode() not in blob
            elif len(blob) < 100_000:  # the image's own layer is larger
                with tarfile.open(fileobj=io.BytesIO(blob)) as layer:
                    assert set(layer.getnames()) <= {"result"}


@pytest.fixture(
    scope="module", params=["ptrace", *(pytest.param(name, marks=pytest.mark.long) for name in ("root", "single-id"))]
)
def box(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    kind = RootComputer if request.param == "root" else Computer
    with kind(has_ids=False, isolation="ptrace" if request.param == "ptrace" else "") as host:
        sandbox = Sandbox(host)
        with sandbox.proxy(PORT, PASSWORD):
            try:
                said = sandbox.configure(None)  # before the runtime has ever run
                assert f"http://127.0.0.1:{PORT}" in said and "ca.crt" in said and PASSWORD not in said
                host.ctl("image", "from-host", "busybox", "curl", "--tag=box")
                sandbox.start("plain")
                yield sandbox
            finally:
                host.ctl("down", "--purge")


def test_a_container_trusts_the_ca_beside_its_own_and_commits_neither(box: Sandbox) -> None:
    assert box.shell("plain", f"get {HELLO} http://{HOST}/hello http://{HOST}/hello") == "hello\n" * 3
    box.build("own-ca", "FROM box\nRUN mkdir -p /etc/ssl/certs; echo own-ca >/etc/ssl/certs/ca-certificates.crt")
    script = f"{' '.join(CURL)} {HELLO} >/result; cat $SSL_CERT_FILE; env"
    output = box.ctl("container", "run", "--pull=never", "--name=committed", "own-ca", "sh", "-ec", script)
    assert output.startswith("own-ca\n") and box.ca in output and PASSWORD not in output
    assert box.ctl("container", "diff", "committed") == "A /result\n"
    assert "_proxy" not in box.ctl("container", "inspect", "committed").lower()
    box.ctl("container", "run", "--pull=never", "--name=clean", "box", *CURL, "-o", "/result", HELLO)
    box.ctl("container", "cp", "clean:/result", f"{box.host.home}/result")  # it mounts the container's volumes
    box.ctl("container", "start", "--attach", "clean")
    box.ctl("container", "export", f"--output={box.host.home}/root.tar", "clean")
    with tarfile.open(box.host.home / "root.tar") as exported:
        assert not [name for name in exported.getnames() if "knarr" in name]
    box.ctl("container", "commit", "clean", "committed")
    box.assert_no_trace("committed")


def test_a_build_leaves_no_trace_and_its_cache_ignores_the_setting(box: Sandbox) -> None:
    dockerfile = f"FROM box\nRUN {' '.join(CURL)} -o /result {HELLO}"
    box.build("built", dockerfile)
    box.assert_no_trace("built")
    assert box.build("isolated", f"{dockerfile}?none", "--network=none", check=False).returncode
    assert "?none" not in box.requests()
    try:
        assert "do not get" in box.configure(False)
        assert "do not get" in box.configure(None)  # a refusal is remembered
        box.build("cached", dockerfile)  # the step would fail if it ran
        assert "_proxy" not in box.ctl("container", "run", "--rm", "--pull=never", "box", "env").lower()
    finally:
        box.configure(True)


def test_explicit_values_win_and_the_hosts_own_value_works(box: Sandbox) -> None:
    flags = ["--env=HTTP_PROXY=", f"--env=https_proxy=http://127.0.0.1:{PORT}", "--env=NODE_EXTRA_CA_CERTS=/mine"]
    box.start("explicit", *flags)
    script = f"echo ${{http_proxy-unset}} ${{HTTPS_PROXY-unset}} $https_proxy $NODE_EXTRA_CA_CERTS; get {HELLO}"
    assert box.shell("explicit", script) == f"unset unset http://127.0.0.1:{PORT} /mine\nhello\n"


def test_containers_bypass_the_proxy_and_reach_no_other_port_of_the_host(box: Sandbox) -> None:
    box.ctl("container", "network", "create", "net")
    box.start("client", "--network=net")
    box.start("server", "--network=net", "--network-alias=api.example.test")  # NO_PROXY cannot have listed it
    before = box.requests()
    script = """
    export no_proxy= NO_PROXY=
    until get http://server:8080/name >/dev/null; do sleep 0.1; done
    get http://api.example.test:8080/name http://localhost:8080/name http://$(hostname -i):8080/name
    get --proxytunnel http://server.net:8080/name
    for host in 127.0.0.1 localhost. 0.0.0.0 host.docker.internal; do get http://$host:3128/ || echo closed; done
    get --noproxy '*' http://127.0.0.1:3128/ || echo closed
    curl -s http://not-started/ || echo unknown
    """
    assert box.shell("client", script).split() == ["server", "client", "client", "server", *["closed"] * 5, "unknown"]
    assert box.requests() == before


def test_a_container_without_a_way_out_does_not_reach_the_proxy(box: Sandbox) -> None:
    box.ctl("container", "network", "create", "--internal", "inner")
    box.start("inner", "--network=inner", "--cap-add=NET_ADMIN")
    if not box.host.isolation:
        box.shell("inner", "ip route add default dev eth0")
    box.start("none", "--network=none")
    box.start("both")
    box.ctl("container", "network", "connect", "inner", "both")
    assert box.shell("both", f"get {HELLO}") == "hello\n"
    before = box.requests()
    refused = f"get {HELLO} 2>&1 || true; get http://{HOST}/hello || echo refused"
    neighbor = f"get --proxy http://both:${{https_proxy##*:}} {HELLO} || echo refused"
    assert box.shell("inner", f"{neighbor}; get http://both:8080/name") == "refused\nboth\n"
    box.ctl("container", "network", "disconnect", "bridge", "both")
    for name in ("inner", "none", "both"):
        assert box.shell(name, refused).endswith("403\nrefused\n")
    joined = box.run("ctl", "container", "run", "--rm", "--network=container:inner", "box", *CURL, HELLO, check=False)
    assert "403" in joined.stderr
    assert box.requests() == before


def test_only_containers_may_use_the_relay_in_the_hosts_network(box: Sandbox) -> None:
    script = f"{' '.join(CURL)} {HELLO}; {' '.join(CURL)} --proxy ${{https_proxy##*@}} {HELLO} 2>&1 || env"
    output = box.ctl("container", "run", "--rm", "--pull=never", "--network=host", "box", "sh", "-c", script)
    assert output.startswith("hello\n") and "407\n" in output and PASSWORD not in output


def test_a_running_container_follows_a_new_proxy_and_survives_a_restart_of_the_runtime(box: Sandbox) -> None:
    def is_served() -> bool:
        return box.run("ctl", "container", "exec", "plain", *CURL, HELLO, check=False).stdout == "hello\n"

    with box.proxy(OTHER_PORT, "changed"):
        box.run(*box.variables(OTHER_PORT, "changed"), "ctl", "container", "ls")
        try:
            until(is_served)  # these commands have no variables, which changes nothing
            assert "CONNECT" in box.requests(OTHER_PORT)
        finally:
            box.run(*box.variables(), "ctl", "container", "ls")
    os.kill(json.loads(box.layout.pid_file("cri_runtime").read_text())["pid"], signal.SIGKILL)
    until(is_served, timeout_s=60)


def test_pods_get_the_proxy_as_far_as_their_policies_allow(box: Sandbox) -> None:
    box.ctl("up")
    inside = {"to": [{"namespaceSelector": {}}]}
    outside = {"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}], "ports": [{"port": 443}]}
    almost = {"to": [{"ipBlock": {"cidr": "0.0.0.0/0", "except": ["203.0.113.0/24"]}}]}  # the proxy might connect there
    for name, rules in {"pod-inside": [inside, almost], "pod-https": [inside, outside], "pod-denied": []}.items():
        spec = {"podSelector": {"matchLabels": {"app": name}}, "policyTypes": ["Egress"], "egress": rules}
        box.create("NetworkPolicy", name, spec)
        box.create_pod(name)
    box.create_pod("pod")
    box.create("Service", "web", {"selector": {"app": "pod"}, "ports": [{"port": 80, "targetPort": 8080}]})
    box.ctl("wait", "pods", "--all", "--for=condition=Ready", "--timeout=120s")
    assert box.shell("pod", f"get {HELLO} http://{HOST}/hello") == "hello\n" * 2
    assert box.shell("pod-https", f"get {HELLO}; get http://{HOST}/hello || echo refused") == "hello\nrefused\n"
    before = box.requests()
    script = f"until get http://web/name; do sleep 0.1; done; get http://web.default/name; get {HELLO} || echo refused"
    assert box.shell("pod-inside", script) == "pod\npod\nrefused\n"
    script = f"get {HELLO} || echo refused; no_proxy= get -m 1 http://$WEB:8080/name || echo refused"
    ip = box.ctl("get", "pod", "pod", "-o", "jsonpath={.status.podIP}")
    assert box.shell("pod-denied", f"WEB={ip}; {script}") == "refused\n" * 2
    assert box.requests() == before

    ids = [file.stem for file in box.layout.runtime_root.glob("records/containers/*.json")]
    shown = [box.ctl("get", "pods,nodes,events,configmaps", "-A", "-o", "yaml"), box.ctl("cri", "inspect", *ids)]
    files = [*box.layout.logs.glob("*.log"), *box.layout.runtime_root.glob("containers/*/spec.json")]
    assert "_proxy" not in shown[0].lower() and "https_proxy" in shown[1]
    assert not any(PASSWORD in text for text in (*shown, *(file.read_text() for file in files)))


@pytest.mark.long
def test_unusual_containers_get_the_proxy(box: Sandbox) -> None:
    for flags in (["--user=999", "--read-only"], ["--network=container:plain"], ["--init", "--cap-drop=ALL"]):
        assert box.ctl("container", "run", "--rm", "--pull=never", *flags, "box", *CURL, HELLO) == "hello\n"


@pytest.mark.long
def test_the_setting_holds_for_test_runs_and_named_clusters(box: Sandbox) -> None:
    archive = box.host.home / "box.tar"
    box.ctl("image", "save", f"--output={archive}", "box")
    clusters = f"KNARR_CLUSTERS_DIR={box.host.home}/clusters"
    container = {"name": "main", "image": "box", "imagePullPolicy": "Never", "command": ["sleep", "600"]}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 0, "nodeName": "two-worker"}
    pods = [
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec | {"hostNetwork": name == "host"}}
        for name in ("own", "host")
    ]
    (box.host.home / "pods.yaml").write_text("\n---\n".join(map(json.dumps, pods)))
    config = "{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4, nodes: [{role: control-plane}, {role: worker}]}"
    script = f"""
    cd; echo '{config}' | ctl kind create cluster --name two --config - >&2
    trap 'ctl kind delete cluster --name two' EXIT
    ctl kind load image-archive --name two {archive} >&2
    ctl --kubeconfig .kube/config create -f pods.yaml >&2
    ctl --kubeconfig .kube/config wait pods --all --for=condition=Ready --timeout=120s >&2
    for pod in own host; do ctl --kubeconfig .kube/config exec $pod -- {" ".join(CURL)} {HELLO}; done
    """
    assert box.run("env", clusters, "sh", "-ec", script).stdout == "hello\n" * 2
    script = f"docker load --input={archive} >&2; docker run --rm --pull=never box {' '.join(CURL)} {HELLO}"
    assert box.run("ctl", "test-cluster", "--docker-only", "--", "sh", "-ec", script).stdout == "hello\n"


def publish_packages(www: Path) -> None:
    """Create a repository for each of git, pip, npm and apt."""
    script = "git init -q work; git -C work -c user.name=a -c user.email=a@a.test commit -q --allow-empty -m first; "
    script += "git clone -q --bare work repo.git; git -C repo.git update-server-info"
    subprocess.run(["sh", "-ec", script], cwd=www, check=True)
    (www / "simple/demo").mkdir(parents=True)
    with zipfile.ZipFile(www / "simple/demo/demo-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("demo-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: demo\nVersion: 1.0\n")
        wheel.writestr("demo-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("demo-1.0.dist-info/RECORD", "")
    package = {"name": "demo", "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": {"version": "1.0.0"}}}
    (www / "demo").write_text(json.dumps(package))
    (www / "Packages").write_text("Package: demo\nVersion: 1.0\nArchitecture: all\n")


@pytest.mark.long
@pytest.mark.needs("git", "npm", "apt-get", "wget")
def test_the_usual_tools_work_in_a_build_step(box: Sandbox) -> None:
    publish_packages(box.directory / "www")
    pip = next(Path(os.__file__).parent.glob("ensurepip/_bundled/pip-*.whl"))
    npm = Path(shutil.which("npm")).resolve()
    programs = [
        "git",
        "/usr/lib/git-core/git-remote-https",
        "node",
        "wget",
        "apt-get",
        "dpkg",
        os.path.realpath(sys.executable),
    ]
    programs += [f"/usr/lib/apt/methods/{name}" for name in ("http", "https", "store")]
    paths = [f"--include={path}" for path in (npm.parents[1], Path(os.__file__).parent, "/usr/share/dpkg")]
    box.ctl("image", "from-host", "busybox", *programs, *paths, "--tag=tools")
    dockerfile = f"""FROM tools
RUN git clone https://{HOST}/repo.git
RUN {os.path.realpath(sys.executable)} {pip}/pip install --target=/site --index-url=https://{HOST}/simple demo
RUN node {npm} view --registry=https://{HOST} demo version
RUN /usr/bin/wget -O /dev/null {HELLO}
RUN mkdir -p /etc/apt/apt.conf.d /var/lib/apt/lists/partial /var/cache/apt /var/lib/dpkg; touch /var/lib/dpkg/status
RUN echo "deb [trusted=yes] https://{HOST}/ ./" >/etc/apt/sources.list; apt-get --error-on=any update
RUN echo "deb [trusted=yes] http://{HOST}/ ./" >/etc/apt/sources.list; apt-get --error-on=any update
RUN cat /var/lib/apt/lists/*Packages | grep demo
"""
    box.build("tools-used", dockerfile)
