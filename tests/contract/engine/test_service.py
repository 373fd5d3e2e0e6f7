"""When the engine runs, which clients may connect, and what outlives it."""

import fcntl
import os
import random
import shutil
import signal
import socket
import ssl
import stat
import subprocess
import sys
import termios
import time
from pathlib import Path

import docker
import pytest
import requests
from support import reservations
from support.waiting import until

from knarr.cri_runtime.engine import arguments
from knarr.ctl.local.host import docker_socket as dockers
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.pki import ensure_docker_pki, ensure_pki
from knarr.ctl.local.state.settings import Settings

SLEEP = ["sleep", "600"]
UNTIL_SIGNALED = ["sh", "-c", "trap 'exit 3' USR1; echo ready; while sleep 0.05; do :; done"]


def test_the_first_connection_starts_the_engine(node):
    node.stop()
    node.start()
    assert node.engine_pids() == []
    assert stat.S_IMODE(node.socket.stat().st_mode) == 0o660
    assert node.client().ping() and len(node.engine_pids()) == 1


@pytest.mark.fails_with_ptrace("the test starts an engine of its own, which expects namespaces")
def test_an_idle_engine_exits(node, tmp_path):
    path = node.base / "own.sock"
    command = [sys.executable, *arguments(node.endpoint, node.state_dir), f"--socket={path}", "--idle=1"]
    node.stop()
    node.start()
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as engine:
        try:
            with socket.socket(socket.AF_UNIX) as idle:
                until(lambda: idle.connect_ex(str(path)) == 0)
                api = docker.APIClient(f"unix://{path}", version="auto")
                always = api.create_host_config(restart_policy={"Name": "always"})
                api.start(container := api.create_container("busybox", SLEEP, host_config=always))
                api.close()
            with pytest.raises(subprocess.TimeoutExpired):
                engine.wait(3)  # it has a restart policy to enforce
            api.update_container(container, restart_policy={"Name": "no"})
            api.close()
            assert engine.wait(60) == 0
        finally:
            engine.kill()
    assert node.client().api.inspect_container(container)["State"]["Running"]


@pytest.mark.parametrize("version", ["1.24", "1.51", "1.53", "1.56", ""])
def test_all_versions_are_served_with_and_without_a_prefix(client, version):
    response = client.api.get(f"{client.api.base_url}{version and f'/v{version}'}/containers/json")
    assert (response.status_code, response.json(), response.headers["Api-Version"]) == (200, [], "1.56")


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "words"),
    [
        ("get", "/v1.23/info", "", 400, "too old"),
        ("get", "/v1.99/info", "", 400, "Maximum supported API version is 1.56"),
        ("get", "/nothing", "", 404, "page not found"),
        ("post", "/containers/create", "{", 400, "invalid JSON"),
        ("post", "/containers/create", '{"Image": "busybox", "Env": "A=1"}', 400, "Env must be a list"),
        ("post", "/containers/create", "[" * 100_000, 400, "invalid JSON"),
        ("get", "/containers/json?limit=x", "", 400, "limit"),
        ("get", "/containers/a/top?ps_args=%00", "", 400, "NUL"),
    ],
    ids=lambda value: str(value)[:24],
)
def test_a_bad_request_gets_a_message(client, method, path, body, status, words):
    response = client.api.request(method, client.api.base_url + path, data=body)
    assert response.status_code == status and words in response.json()["message"]


def test_a_container_exit_starts_the_engine_to_do_pending_work(node):
    containers = node.client().containers
    once = containers.run("busybox", UNTIL_SIGNALED, auto_remove=True, detach=True)
    again = containers.run("busybox", UNTIL_SIGNALED, restart_policy={"Name": "on-failure"}, detach=True)
    until(lambda: once.logs() and again.logs())
    pids = [containers.get(container.id).attrs["State"]["Pid"] for container in (once, again)]
    [engine] = node.engine_pids()
    with Path(f"/proc/{engine}/fd/0").open("rb") as activations:  # an unread one would start the next engine at once
        until(lambda: fcntl.ioctl(activations, termios.FIONREAD, bytes(4)) == bytes(4))
    os.kill(engine, signal.SIGTERM)
    until(lambda: not node.engine_pids())
    for pid in pids:
        assert b"USR1" in Path(f"/proc/{pid}/cmdline").read_bytes()
        os.kill(pid, signal.SIGUSR1)
    until(lambda: not (node.state_dir / "containers" / once.id).exists())  # before any client has connected
    api = node.client().api
    until(lambda: api.inspect_container(again.id)["RestartCount"] == 1)
    past = api.events(since=0, filters={"container": once.id, "event": "die"}, decode=True)
    assert next(past)["Actor"]["Attributes"]["exitCode"] == "3"
    past.close()


def test_containers_keep_running_while_engine_and_runtime_are_killed(node):
    api = node.client().api
    api.start(running := api.create_container("busybox", SLEEP))
    api.start(paused := api.create_container("busybox", SLEEP))
    api.pause(paused)
    created = api.create_container("busybox", "true")
    before = [api.inspect_container(container)["State"] for container in (running, paused, created)]
    node.kill_engine()
    node.stop(signal.SIGKILL)
    node.start()
    api = node.client().api
    assert [api.inspect_container(container)["State"] for container in (running, paused, created)] == before
    api.start(created)
    assert api.wait(created)["StatusCode"] == 0


def test_no_kill_of_the_engine_during_a_start_loses_a_containers_files(node):
    api = node.client().api
    chance = random.Random(1)
    container = api.create_container("busybox", ["sh", "-c", "echo x >>/count; wc -l </count"], name="counter")
    for _ in range(2):  # tests/sim/engine tries many more moments
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(node.socket))
            client.sendall(b"POST /containers/counter/start HTTP/1.1\r\nHost: engine\r\n\r\n")
            time.sleep(chance.uniform(0, 0.08))
            node.kill_engine()
        api = node.client().api
        api.wait(container)
    api.start(container)
    api.wait(container)
    counts = [*map(int, api.logs(container).split())]
    assert counts == [*range(1, len(counts) + 1)]
    assert len(node.ctl("cri", "pods", "-q").split()) == 1


def test_a_restarted_runtime_starts_containers_according_to_their_policies(node):
    api = node.client().api
    for name, policy in {"no": "no", "up": "unless-stopped", "down": "unless-stopped", "always": "always"}.items():
        host = api.create_host_config(restart_policy={"Name": policy})
        api.start(api.create_container("busybox", SLEEP, name=name, host_config=host))
    for name in ("down", "always"):
        api.stop(name, 0)
    assert api.post(f"{api.base_url}/knarr/shutdown").json() == {"Containers": 4}
    assert api.containers() == []
    node.stop()
    node.start()
    api = node.client().api
    until(lambda: len(api.containers(filters={"status": "running"})) == 2)
    assert {row["Names"][0] for row in api.containers()} == {"/up", "/always"}


def test_tcp_serves_only_clients_with_a_certificate_of_the_engines_own_ca(node, tmp_path):
    settings = Settings("node", "127.0.0.1", docker_tcp=f"127.0.0.1:{reservations.free_port()}")
    ensure_docker_pki(directory := Layout(node.state_dir).docker_pki, settings)
    ensure_pki(tmp_path, settings)
    node.stop()
    node.command.append(f"--engine-tcp={settings.docker_tcp}")
    node.start()
    node.command.pop()
    variables = {"DOCKER_HOST": f"tcp://{settings.docker_tcp}", "DOCKER_TLS_VERIFY": "1"}
    client = docker.from_env(environment={**variables, "DOCKER_CERT_PATH": str(directory / "client")})
    assert client.containers.run("busybox", SLEEP, detach=True).exec_run("echo hello").output == b"hello\n"
    if shutil.which("docker"):  # it signals the end of its input with a TLS half-close
        env = {**os.environ, **variables, "DOCKER_CERT_PATH": str(directory / "client")}
        command = ["docker", "run", "--rm", "-i", "busybox", "wc", "-c"]
        result = subprocess.run(command, env=env, input=bytes(1 << 20), capture_output=True, timeout=60)
        assert (result.returncode, result.stdout) == (0, b"1048576\n"), result.stderr
    admin = (str(tmp_path / "admin.crt"), str(tmp_path / "admin.key"))
    for scheme, certificate in (("http", None), ("https", None), ("https", admin)):
        with pytest.raises((requests.ConnectionError, ssl.SSLError)):
            requests.get(f"{scheme}://{settings.docker_tcp}/_ping", verify=directory / "ca.crt", cert=certificate)
    node.stop()  # with a client connected; the fixture checks that the log has no traceback
    node.start()


@pytest.mark.needs("systemd-socket-activate")
def test_systemd_socket_activation_supports_half_closed_streams(node, tmp_path):
    for suffix, text in (units := dockers.units(Layout(node.state_dir))).items():
        (tmp_path / f"knarr-docker.{suffix}").write_text(text)
    subprocess.run(["systemd-analyze", "verify", "--man=no", tmp_path / "knarr-docker.socket"], check=True)
    start = next(line for line in units["service"].splitlines() if line.startswith("ExecStart=")).partition("=")[2]
    path = node.base / "systemd.sock"
    with subprocess.Popen(["systemd-socket-activate", "-l", path, *start.split()]) as service:
        try:
            with socket.socket(socket.AF_UNIX) as probe:
                until(lambda: probe.connect_ex(str(path)) == 0)
            api = docker.APIClient(f"unix://{path}", version="auto")
            api.start(container := api.create_container("busybox", SLEEP))
            stream = api.exec_start(api.exec_create(container, "wc -c", stdin=True), socket=True)
            stream._sock.sendall(b"12345")
            stream._sock.shutdown(socket.SHUT_WR)
            assert stream.readall()[8:] == b"5\n"
        finally:
            service.kill()


def test_dockers_socket_path_is_linked_only_if_it_is_free(tmp_path, monkeypatch):
    layout = Layout(Path("/var/lib/knarr"))
    settings = Settings("node", "127.0.0.1")
    monkeypatch.setattr(dockers, "DEFAULT_SOCKET", usual := tmp_path / "docker.sock")
    monkeypatch.setenv("PATH", str(tmp_path))
    dockers.prepare(LocalCluster(Layout(tmp_path), settings))
    assert not usual.is_symlink()
    dockers.prepare(LocalCluster(layout, settings))
    assert usual.readlink() == Path("/run/knarr/docker.sock")
    dockers.unlink(layout)
    usual.write_text("Docker's")
    dockers.prepare(LocalCluster(layout, settings))
    dockers.unlink(layout)
    assert usual.read_text() == "Docker's"
