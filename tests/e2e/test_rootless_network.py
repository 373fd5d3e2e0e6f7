"""A rootless cluster with neither pasta nor slirp4netns, as seen by its user and by external hosts."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
import yaml
from support.rootless_host import ADDRESS, FAR, USER, Computer
from support.waiting import until

from knarr.linux.host_access import FORWARDED_HOST

pytestmark = [
    pytest.mark.root,
    pytest.mark.xdist_group("rootless network"),
    pytest.mark.timeout(300),
    pytest.mark.needs("curl"),
]

CURL = ["curl", "-s", "--fail", "--retry", "90", "--retry-all-errors", "--retry-delay", "1", "--max-time", "10"]
NAME_SERVER = f"""
from dnslib.server import DNSServer
from dnslib.zoneresolver import ZoneResolver
DNSServer(ZoneResolver("far.test. 60 A {FAR}"), "127.0.0.53", 53).start()
"""
HOLD_8083 = "import socket, sys; s = socket.create_server(('', 8083)); print(flush=True); sys.stdin.read()"
FETCH = ["python3", "-c", "import urllib.request as u; print(u.urlopen('http://far.test:5000/v2/').status)"]


def in_netns(pid: int, *command: str) -> list[str]:
    return ["nsenter", "-t", str(pid), "-n", *command]


@pytest.fixture(scope="module")
def computer() -> Iterator[Computer]:
    """A host with a name server and a registry on its loopback, and an external registry at ``far.test:5000``."""
    with Computer() as computer, ExitStack() as stack:
        registry = [sys.executable, "-m", "knarr.cri_runtime.registry", "--pushes=everybody"]
        for argv in (
            in_netns(computer.pid, sys.executable, "-c", NAME_SERVER),
            in_netns(computer.pid, *registry, f"--root={computer.directory}/near", "--listen=127.0.0.1:5001"),
            in_netns(computer.pid, *registry, f"--root={computer.directory}/open", "--listen=0.0.0.0:5002"),
            in_netns(computer.world, *registry, f"--root={computer.directory}/far", f"--listen={FAR}:5000"),
        ):
            stack.callback(stack.enter_context(subprocess.Popen(argv)).kill)
        stack.callback(computer.ctl, "down", "--purge")
        computer.ctl("up")
        with (computer.home / ".local/share/knarr/registries.toml").open("a") as file:
            file.write('\n["far.test:5000"]\ninsecure = true\n')
        computer.ctl("image", "from-host", "python3", "--tag", "python:host")
        computer.ctl("image", "build", "-t", "kubia:v1", computer.ctl("example").strip())
        for address in ("localhost:5001", f"{FAR}:5000"):
            computer.run(*CURL, f"{address}/v2/")
        yield computer


def responds_locally_and_externally(computer: Computer, port: str) -> bool:
    external = subprocess.check_output(in_netns(computer.world, *CURL, f"{ADDRESS}:{port}"), text=True)
    return "You've hit" in external and "You've hit" in computer.run(*CURL, f"localhost:{port}").stdout


def test_a_load_balancer_and_its_node_port_respond(computer: Computer) -> None:
    computer.ctl("run", "kubia", "--image=kubia:v1", "--port=8080")
    computer.ctl("expose", "rc", "kubia", "--type=LoadBalancer")
    assert "You've hit kubia" in computer.run(*CURL, "localhost:8080").stdout
    port = computer.ctl("get", "service", "kubia", "-o", "jsonpath={.spec.ports[0].nodePort}")
    assert responds_locally_and_externally(computer, port)


def test_a_published_port_responds_and_a_port_in_use_on_the_host_is_refused(computer: Computer) -> None:
    computer.ctl("container", "run", "-d", "--stop-timeout=0", "-p", "8081:8080", "kubia:v1")
    assert responds_locally_and_externally(computer, "8081")
    taken = computer.run("ctl", "container", "run", "-d", "-p", "5001:8080", "kubia:v1", check=False)
    assert "address already in use by a program on the host" in taken.stderr
    registry = computer.run("ctl", "container", "run", "-d", "-p", "10262:8080", "kubia:v1", check=False)
    assert "the cluster's registry" in registry.stderr
    computer.ctl("container", "run", "-d", "--stop-timeout=0", "-p", "443:8080", "kubia:v1")


def test_load_balancers_share_a_port_with_a_container_and_report_one_that_the_host_has(computer: Computer) -> None:
    server = ["python3", "-m", "http.server", "8082"]
    computer.ctl("container", "run", "-d", "--stop-timeout=0", "-p", "8082:8082", "python:host", *server)
    computer.ctl("run", "shared", "--image=kubia:v1", "--port=8080")
    computer.hold(in_netns(computer.pid, sys.executable, "-c", HOLD_8083))
    for port in (8082, 8083):
        flags = [f"--name=shared-{port}", f"--port={port}", "--target-port=8080", "--type=LoadBalancer"]
        computer.ctl("expose", "rc", "shared", *flags)
    jsonpath = "jsonpath={.status.loadBalancer.ingress[0].ip}"
    address = until(lambda: computer.ctl("get", "service", "shared-8082", "-o", jsonpath))
    url = f"127{address.removeprefix('10')}:8082"
    until(lambda: "You've hit shared" in computer.run(*CURL, url).stdout, "the load balancer")
    assert "Directory listing" in computer.run(*CURL, "localhost:8082").stdout
    events = until(lambda: computer.ctl("get", "events", "--field-selector=reason=PortInUse", "-o", "name"))
    assert "shared-8083" in events and "shared-8082" not in events
    assert ":8083: Address already in use by" in computer.run("ctl", "status", check=False).stderr


def test_a_udp_load_balancer_responds(computer: Computer) -> None:
    bind = "import socket; s = socket.socket(type=socket.SOCK_DGRAM)"
    echo = f"{bind}; s.bind(('', 8000))\nwhile True: s.sendto(*s.recvfrom(9))"
    computer.ctl("run", "echo", "--image=python:host", "--restart=Never", "--command", "--", "python3", "-c", echo)
    computer.ctl("expose", "pod", "echo", "--type=LoadBalancer", "--protocol=UDP", "--port=3053", "--target-port=8000")
    ask = f"{bind}; s.settimeout(1); s.sendto(b'hi', ('127.0.0.1', 3053)); print(s.recv(9))"
    until(lambda: "hi" in computer.run(sys.executable, "-c", ask, check=False).stdout, "a response")


def test_a_privileged_port_is_reported_as_it_is_published(computer: Computer) -> None:
    started = computer.run("ctl", "container", "run", "-d", "--stop-timeout=0", "-p", "81:8080", "kubia:v1")
    assert "81 is published as 20081" in started.stderr
    assert computer.ctl("container", "port", started.stdout.strip(), "8080") == "0.0.0.0:20081\n"
    assert "You've hit" in computer.run(*CURL, "[::1]:20081").stdout


def test_pods_and_containers_reach_the_host_by_name(computer: Computer) -> None:
    fetch = [
        "python3",
        "-c",
        "import urllib.request as u; print(u.urlopen('http://host.knarr.internal:5002/v2/').status)",
    ]
    computer.run("ctl", "enter", *CURL, f"{FORWARDED_HOST}:5002/v2/")
    assert "200" in computer.ctl("container", "run", "--rm", "python:host", *fetch)
    run = ["ctl", "run", "host", "-i", "--restart=Never", "--image=python:host", "--", *fetch]
    assert "200" in computer.run(*run, stdin=subprocess.DEVNULL).stdout


def test_the_published_registry_accepts_pushes(computer: Computer) -> None:
    hosting = computer.ctl("get", "configmap", "-n", "kube-public", "local-registry-hosting", "-o", "json")
    host = yaml.safe_load(json.loads(hosting)["data"]["localRegistryHosting.v1"])["host"]
    computer.run(*CURL, "-XPOST", f"{host}/v2/a/blobs/uploads/")


def test_a_pod_uses_the_hosts_name_server_and_reaches_external_hosts(computer: Computer) -> None:
    run = ["ctl", "run", "fetch", "-i", "--restart=Never", "--image=python:host", "--", *FETCH]
    assert "200" in computer.run(*run, stdin=subprocess.DEVNULL).stdout


@pytest.mark.parametrize("registry", ["localhost:5000", "localhost:5001", "far.test:5000"])
def test_images_go_to_a_registry_and_back(computer: Computer, registry: str) -> None:
    name = f"{registry}/kubia:v1"
    steps = f"ctl image tag kubia:v1 {name}; ctl image push {name}; ctl image rm {name}; ctl image pull {name}"
    computer.run("sh", "-ec", steps)


def test_only_the_clusters_user_may_push_to_its_registry(computer: Computer) -> None:
    for user, status in ((USER, "202"), (USER + 1, "403")):
        push = ["curl", "-sI", "-XPOST", "localhost:5000/v2/a/blobs/uploads/"]
        assert (
            subprocess.check_output(in_netns(computer.pid, "setpriv", f"--reuid={user}", *push), text=True).split()[1]
            == status
        )


def test_the_users_browser_signs_in_to_the_web_ui(computer: Computer) -> None:
    printed, opened = re.findall(r"http://\S+", computer.run("env", "DISPLAY=:0", "BROWSER=echo", "ctl", "ui").stdout)
    # Lima and WSL connect as root when they forward the port to the host's browser.
    for link, prefix in ((opened, computer.as_user), (printed, in_netns(computer.pid))):
        page, _, secret = link.partition("#")
        command = [*prefix, "curl", "-s", "--noproxy", "*", "--data-raw", secret.partition("&")[0], f"{page}session"]
        assert json.loads(subprocess.check_output(command))["token"]


@pytest.mark.skipif(not shutil.which("kubectl"), reason="needs kubectl")
def test_kubectl_works_in_the_users_shell(computer: Computer) -> None:
    nodes = computer.run("kubectl", f"--kubeconfig={computer.home}/.kube/config", "get", "nodes", "-o", "wide")
    assert ADDRESS in nodes.stdout


def test_docker_networks_avoid_a_vpn_and_the_doctor_reports_a_later_overlap(computer: Computer) -> None:
    def route(verb: str, subnet: str, table: str) -> None:
        subprocess.run(in_netns(computer.pid, "ip", "route", verb, subnet, "dev", "eth0", "table", table), check=True)

    with ExitStack() as stack:
        for subnet, table in (("172.16.0.0/13", "main"), ("172.24.9.0/24", "52"), ("128.0.0.0/1", "52")):
            route("add", subnet, table)
            stack.callback(route, "delete", subnet, table)
        computer.ctl("container", "network", "create", "beside")
        stack.callback(computer.ctl, "container", "network", "rm", "beside")
        assert "172.25.0.0/16" in computer.ctl("container", "network", "inspect", "beside")
        route("add", "172.25.4.0/22", "52")
        stack.callback(route, "delete", "172.25.4.0/22", "52")
        report = computer.run("ctl", "doctor", check=False).stdout
        assert "172.25.4.0/22 on eth0 overlaps the Docker network beside (172.25.0.0/16)" in report
