"""Typical Compose projects go up and down on the engine, with both ``ctl compose`` and ``docker compose``.

Each file in ``projects/`` holds one project: a description, then its files, each after a line ``-- NAME``. The file
``steps`` has shell commands with their expected output. A command after ``~`` is retried until it prints that output.

``make test-rest`` runs a few projects, and ``make test-long`` runs the others.
"""

import json
import os
import re
import select
import shlex
import shutil
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest

PROJECTS = {path.stem: path.read_text() for path in sorted(Path(__file__).with_name("projects").glob("*.txt"))}
QUICK = {"ctl": ("edits", "flags", "migrations", "secrets", "tests"), "docker": ("networks",)}
CASES = [
    pytest.param(program, name, marks=() if name in quick else pytest.mark.long)
    for program, quick in QUICK.items()
    for name in PROJECTS
]
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=Path("/no/bin/postgres")).parents[1]
IMAGES = {
    "busybox": [],
    "nginx": ["nginx"],
    "python": [str(Path(sys.executable).with_name("python"))],
    "redis": ["redis-server", "redis-cli"],
    "postgres": [
        *(f"{POSTGRES}/bin/{name}" for name in ("postgres", "initdb", "psql", "pg_isready")),
        *(f"--include={POSTGRES}/lib/{name}.so" for name in ("plpgsql", "dict_snowball")),
        *(f"--include=/usr/share/{name}" for name in (f"postgresql/{POSTGRES.name}", "zoneinfo/UTC")),
    ],
}
"""The arguments of ``ctl image from-host`` for each image ``sample/NAME``. All have busybox, too."""


def plugin_directories(base: Path) -> list[str]:
    """Where docker finds its plugins.

    conda-forge's buildx reports version 0.0.0, which Compose refuses, so a wrapper reports that of its package.
    """
    if not (plugins := os.environ.get("KNARR_TEST_PLUGINS")):
        return []
    for package in Path(plugins).parent.glob("conda-meta/docker-buildx-*.json"):
        buildx = shlex.quote(f"{plugins}/docker-buildx")
        version = json.loads(package.read_text())["version"]
        (wrapper := base / "docker-buildx").write_text(
            f'#!/bin/sh\n[ "$1" = docker-cli-plugin-metadata ] || exec {buildx} "$@"\n'
            f'{buildx} "$@" | sed s/0.0.0+unknown/{version}/\n'
        )
        wrapper.chmod(0o755)
    return [str(base), plugins]


class Shell:
    """Runs commands in a project's directory, with ``compose`` standing for ``program``."""

    def __init__(self, base: Path, name: str, program: list[str], host: str) -> None:
        self.directory = base / f"sample-{name}"
        parts = re.split(r"^-- (\S+)\n", PROJECTS[name], flags=re.MULTILINE)
        for path, text in zip(parts[1::2], parts[2::2], strict=True):
            (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / path).write_text(text)
        (base / "config.json").write_text(json.dumps({"cliPluginsExtraDirs": plugin_directories(base)}))
        self.environment = {**os.environ, "DOCKER_HOST": host, "DOCKER_CONFIG": str(base)}
        self.program = program

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        script = f'compose() {{ {shlex.join(self.program)} "$@"; }}; {command}'
        options = {"cwd": self.directory, "env": self.environment, "stdin": subprocess.DEVNULL}
        result = subprocess.run(["bash", "-c", script], capture_output=True, text=True, **options)
        result.stdout = result.stdout.replace(
            "\x1b[2K", ""
        )  # docker compose 2 erases the line before each line of a log
        return result

    def expect(self, command: str, output: str = "", seconds: float = 0) -> None:
        deadline = time.monotonic() + seconds
        while ((result := self.run(command)).returncode or result.stdout != output) and time.monotonic() < deadline:
            time.sleep(0.2)
        if (result.returncode, result.stdout) != (0, output):
            logs = self.run("compose ps --all; compose logs --tail 20").stdout
            pytest.fail(
                f"{command}\nexited with {result.returncode}, printed {result.stdout!r}\n{result.stderr}\n{logs}"
            )

    def follow_steps(self) -> None:
        steps = (self.directory / "steps").read_text()
        for sign, command, output in re.findall(r"^([$~]) (.*)\n((?:(?![$~] ).*\n)*)", steps, re.MULTILINE):
            self.expect(command, output, 60 if sign == "~" else 0)


@pytest.fixture(scope="module", autouse=True)
def without_sample_tags_afterwards(shared_node):
    """Other modules use the same node, and expect busybox to have one name."""
    yield
    client = shared_node.client()
    for image in client.api.images():
        for tag in image["RepoTags"] or ():
            if tag.startswith("sample/"):
                client.api.remove_image(tag, force=True)
    client.close()


def set_up_project(node, client, base: Path, program: str, name: str) -> Shell:
    """Write a project's files and build its images. Skip the test if a program is missing."""
    ctl = [sys.executable, "-m", "knarr.ctl", f"--runtime-endpoint={node.endpoint}", f"--state-dir={node.state_dir}"]
    shell = Shell(base, name, [*(ctl if program == "ctl" else ["docker"]), "compose"], node.host)
    if program == "docker" and shell.run("compose version").returncode:
        pytest.skip("needs docker compose; KNARR_TEST_PLUGINS names a directory with docker-compose")
    for image in set(re.findall(r"sample/(\w+)", PROJECTS[name])):
        if not all(map(shutil.which, IMAGES[image][:1])):
            pytest.skip(f"needs {image}")
        if not client.images.list(f"sample/{image}"):
            node.ctl("image", "from-host", *IMAGES[image], "busybox", f"--tag=sample/{image}")
    return shell


def leftover_resources(client) -> list[str]:
    filters = {"label": "com.docker.compose.project"}
    kinds = (
        client.containers.list(all=True),
        client.networks.list(filters=filters),
        client.volumes.list(filters=filters),
    )
    return [resource.name for kind in kinds for resource in kind]


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("program", "name"), CASES)
def test_a_project_starts_works_and_stops(node, client, tmp_path, program, name):
    shell = set_up_project(node, client, tmp_path, program, name)
    shell.follow_steps()
    shell.expect("compose down --volumes --remove-orphans --rmi local")
    assert leftover_resources(client) == []


@pytest.mark.parametrize(
    ("first", "second"), [pytest.param("ctl", "docker", marks=pytest.mark.long), ("docker", "ctl")]
)
def test_each_program_sees_and_removes_the_project_of_the_other(node, client, tmp_path, first, second):
    one, other = (set_up_project(node, client, tmp_path, program, "volumes") for program in (first, second))
    one.expect("compose up -d")
    other.expect("compose ps --format '{{.Name}}'", "sample-volumes-reader-1\nsample-volumes-writer-1\n")
    other.expect("cd / && compose -p sample-volumes down --volumes")
    assert leftover_resources(client) == []


def test_ctrl_c_stops_the_containers_of_an_attached_up(node, client, tmp_path):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    with subprocess.Popen([*shell.program, "up"], cwd=shell.directory, stdout=subprocess.PIPE, text=True) as up:
        assert up.stdout.readline().split() == ["db-1", "|", "begun"]
        up.send_signal(signal.SIGINT)
        assert up.wait(60) == 130
    assert client.containers.list() == []


def interrupt(node, request: bytes, command: list[str], number: int = signal.SIGINT, **options) -> int:
    """Run ``ctl command`` and signal it while a request is in flight. Return the exit code.

    A relay delays the first request that contains the text ``request`` until a second after the signal.
    """
    arrived = threading.Event()
    signaled = threading.Event()
    path = node.base / "relay/run/docker.sock"

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.socket(socket.AF_UNIX) as engine, suppress(OSError):
                data = self.request.recv(1 << 16)
                if request in data.partition(b"\r\n")[0] and not arrived.is_set():
                    arrived.set()
                    signaled.wait(60)
                    time.sleep(1)
                engine.connect(str(node.socket))
                engine.sendall(data)
                peers = {engine: self.request, self.request: engine}
                while (source := select.select([*peers], [], [])[0][0]) and (data := source.recv(1 << 16)):
                    peers[source].sendall(data)

    path.parent.mkdir(parents=True, exist_ok=True)
    ctl = [sys.executable, "-m", "knarr.ctl", f"--state-dir={path.parents[1]}"]
    with socketserver.ThreadingUnixStreamServer(str(path), Relay) as relay:
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        process = subprocess.Popen([*ctl, *command], stdin=subprocess.DEVNULL, **options)
        try:
            assert arrived.wait(60)
            process.send_signal(number)
            signaled.set()
            return process.wait(60)
        finally:
            process.kill()
            relay.shutdown()
            path.unlink()


@pytest.mark.parametrize("number", [pytest.param(signal.SIGINT, marks=pytest.mark.long), signal.SIGTERM])
def test_an_interrupted_up_stops_a_container_that_was_just_starting(node, client, tmp_path, number):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    assert interrupt(node, b"/start", ["compose", "up", "--pull=never"], number, cwd=shell.directory) == 130
    assert client.containers.list() == []
    assert "exited" in [container.status for container in client.containers.list(all=True)]


COMPOSE_RUN = "compose run --pull=never --rm db"
CONTAINER_RUN = "container run --pull=never --rm busybox sleep 600"


@pytest.mark.parametrize(
    ("command", "request_text"),
    [
        (COMPOSE_RUN, b"/create"),
        (CONTAINER_RUN, b"/attach"),
        pytest.param(COMPOSE_RUN, b"/attach", marks=pytest.mark.long),
        pytest.param(CONTAINER_RUN, b"/create", marks=pytest.mark.long),
    ],
)
def test_an_interrupted_run_removes_its_temporary_container(node, client, tmp_path, command, request_text):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    if command == COMPOSE_RUN:
        shell.expect("compose create && compose rm -f")  # the network exists
    assert interrupt(node, request_text, command.split(), cwd=shell.directory) == 130
    assert client.containers.list(all=True) == []


def test_run_runs_post_start_hooks(node, client, tmp_path):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    command = ["timeout", "60", "sh", "-c", "until [ -e /ran ]; do sleep 0.1; done; echo hooked"]
    service = {"image": "sample/busybox", "network_mode": "none", "command": command}
    service["post_start"] = [{"command": ["touch", "/ran"]}]
    (shell.directory / "hooks.yaml").write_text(json.dumps({"services": {"once": service}}))
    shell.expect("compose -f hooks.yaml run --pull=never --rm -T once", "hooked\n")


def test_down_removes_the_failed_hook_that_docker_compose_has_kept(node, client, tmp_path):
    shell = set_up_project(node, client, tmp_path, "ctl", "migrations")
    labels = {"com.docker.compose.project": "hooked", "com.docker.compose.hook": "pre_start"}
    kept = client.containers.create("sample/busybox", "false", labels=labels)
    shell.expect("compose -p hooked down >&2", "")
    assert client.containers.list(all=True, filters={"id": kept.id}) == []


def test_a_signal_during_the_start_reaches_the_container(node, client):
    command = ["container", "run", "--pull=never", "--init", "busybox", "sleep", "600"]
    assert interrupt(node, b"/start", command, signal.SIGTERM) == 128 + signal.SIGTERM


@pytest.mark.parametrize("old_exists", [True, False])
def test_up_repairs_a_replacement_that_was_killed_half_way(node, client, tmp_path, old_exists):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    shell.expect("compose create db")
    old = client.containers.get("sample-changes-db-1")
    new = client.containers.create("sample/busybox", "true", name=f"{old.id[:12]}_{old.name}", labels=old.labels)
    if not old_exists:
        old.remove()
    shell.expect("compose create db")
    assert [(c.name, c.id) for c in client.containers.list(all=True)] == [(old.name, (old if old_exists else new).id)]


def test_a_container_keeps_running_if_the_engine_rejects_its_replacement(node, client, tmp_path):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    shell.expect("compose up -d db")
    before = client.containers.list()
    result = shell.run("echo 'services: {db: {mem_limit: 1k}}' | compose -f compose.yaml -f - up -d db")
    assert result.returncode == 1 and "Minimum memory limit" in result.stderr
    assert client.containers.list() == client.containers.list(all=True) == before


def test_wait_notices_a_crash_while_another_service_is_starting(node, client, tmp_path):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    slow = {"image": "sample/busybox", "command": "sleep 600", "healthcheck": {"test": "true", "interval": "1h"}}
    crashing = {"image": "sample/busybox", "command": "sh -c 'sleep 1; exit 3'"}
    (shell.directory / "compose.yaml").write_text(json.dumps({"services": {"api": crashing, "db": slow}}))
    result = shell.run("compose up --wait --wait-timeout 60")
    assert result.returncode == 1 and "api-1 exited (3)" in result.stderr


@pytest.mark.parametrize("is_own", [True, False])
def test_up_fails_if_it_cannot_make_a_network_internal(node, client, tmp_path, is_own):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    labels = {"com.docker.compose.project": "sample-changes", "com.docker.compose.network": "default"}
    client.networks.create("sample-changes_default", labels=labels if is_own else {})
    shell.expect("compose up -d && echo 'networks: {default: {internal: true}}' >> compose.yaml")
    result = shell.run("compose up -d db")
    assert result.returncode == 1 and ("in use by sample-app" if is_own else "is not internal") in result.stderr
    assert len(client.containers.list()) == 2


def test_up_keeps_a_container_of_release_0_2(node, client, tmp_path):
    shell = set_up_project(node, client, tmp_path, "ctl", "changes")
    text = "{name: shop, services: {app: {image: a, volumes: ['data:/data']}}, volumes: {data: {labels: [a]}}}"
    (shell.directory / "compose.yaml").write_text(text)
    labels = {"project": "shop", "service": "app", "oneoff": "False", "container-number": "1"}
    labels["image"] = client.images.get("busybox").id
    labels["config-hash"] = "2eb0ec79d76097313ec9673e019380495ee9ed07d3b718e692defe50bd8252ae"  # as 0.2 computed it
    labels = {f"com.docker.compose.{key}": value for key, value in labels.items()}
    old = client.containers.create("busybox", "true", name="shop-app-1", labels=labels)
    client.api.tag("busybox", "a")
    result = shell.run("compose create --pull=never")
    client.api.remove_image("a")
    assert (result.returncode, client.containers.list(all=True)) == (0, [old])
