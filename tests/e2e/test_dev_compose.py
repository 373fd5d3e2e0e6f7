"""A Compose file means the same under ``ctl dev``, ``ctl compose up`` and ``run``, with and without root."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from e2e import test_dev
from e2e.test_dev import TIMEOUT_S, Directory, Host
from support.rootless_host import ADDRESS, USER
from support.waiting import until

from knarr.ctl.projects.compose.supported_keys import CONVERT, UP, parse_table

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-compose")]
host = test_dev.host

EFFECTS = {
    "arguments": ("image entrypoint command", ["one", "$(TWO)"]),
    "variables": ("environment", ["a $(b)", None]),
    "directory": ("working_dir", "/out"),
    "user": ("user group_add", [1000, 1001, True]),
    "root": ("read_only", "Read-only file system"),
    "no-new-privileges": ("security_opt", "1"),
    "sysctl": ("sysctls", ["40000", "50000"]),
    "extra": ("extra_hosts", "10.0.0.1"),
    "linked": ("links", "db"),
    "broker": ("hostname", "db"),
    "hostname": ("hostname", "broker"),
    "own-name": ("container_name", "db"),
    "alias": ("networks.aliases", "db"),
    "sizes": ("shm_size tmpfs volumes.tmpfs.size", [8, 2, 3]),
    "init": ("init", True),
    "nofile": ("ulimits", 999),
    "search": ("dns_search", True),
    "writes": ("volumes.type volumes.source volumes.target volumes.read_only", ["written", True, True]),
    "on the host": ("volumes.source", "a"),
    "missing": ("volumes.bind.create_host_path", True),
    "subpath": ("volumes.volume.subpath", "migrated"),
    "new volume": ("volumes", "text"),
    "anonymous volume": ("volumes", "text"),
    "secrets": ("secrets.source secrets.target secrets.mode", [["secret", "0o444"], "text"]),
    "configs": ("configs.source configs.target configs.mode", [["inline", "0o555"], "text", "secret"]),
    "terminal": ("stdin_open tty", [True, True]),
    "capabilities": ("cap_add cap_drop", [True, False]),
    "privileged": ("privileged", True),
    "app limits": ("cpus mem_limit", ["50000", str(128 << 20)]),
    "db limits": ("deploy.resources.limits.cpus deploy.resources.limits.memory", ["75000", str(96 << 20)]),
    "first connection": ("healthcheck.test healthcheck.interval healthcheck.timeout healthcheck.retries", "db"),
    "order": ("depends_on.condition", ["db", "healthy", "migrate", "app"]),
    "seed": ("restart", ["ran"]),
    "broken": ("depends_on.required", ["ran"]),
    "scaled": ("scale", ["ran"] * 2),
    "replicated": ("deploy.replicas healthcheck.disable", ["ran"] * 2),
    "ports": ("ports.target ports.published ports.host_ip ports.protocol", ["db", "refused", "udp"]),
}
"""For each observation of compose_keys/probe.py: the keys that it shows, and the value that Docker documents."""
NOT_OBSERVED = {
    *("labels", "annotations", "ports.app_protocol"),  # for other programs
    *("mem_reservation", "deploy.resources.reservations.memory", "deploy.resources.reservations.cpus"),  # scheduling
    *("pull_policy", "stop_grace_period"),  # before the start, and after the end
    "network_mode",  # a NetworkPolicy
    # Hooks have their own test, and their keys are converted like those of a service.
    *(f"pre_start.{key}" for key in ("image", "command", "entrypoint", "environment", "user", "working_dir")),
    "pre_start.privileged",
    # These need a GPU. tests/unit/ctl/compose/test_export.py checks how they are converted.
    "runtime",
    *(
        f"{request}.{key}"
        for request in ("gpus", "deploy.resources.reservations.devices")
        for key in ("driver", "count", "device_ids", "capabilities")
    ),
}
CONNECT = f"""
import socket
for kind, place in (1, ("127.0.0.1", 15432)), (1, ("{ADDRESS}", 15432)), (2, ("{ADDRESS}", 15353)):
    with socket.socket(type=kind) as client:
        client.settimeout(10)
        try:
            client.connect(place), client.send(b"?" * (kind - 1)), print(client.recv(9).decode())
        except ConnectionRefusedError:
            print("refused")
"""


@pytest.fixture
def project(host: Host, request: pytest.FixtureRequest) -> Directory:
    """An empty directory, whose name is free as a namespace."""
    directory = Directory(host, host.home / re.sub(r"\W|_", "", request.node.name)[-30:].lower())
    directory.path.mkdir()
    os.chown(directory.path, USER, USER)
    host.prepare("ctl image from-host python3 cat mkdir sleep --tag compose-tools")
    return directory


def test_each_key_that_convert_accepts_without_a_warning_is_observed() -> None:
    """tests/unit/ctl/compose/test_export.py requires a warning for the other keys of ``up``."""
    observed = {key for keys, _ in EFFECTS.values() for key in keys.split()}
    assert parse_table(CONVERT.implemented["services"]).keys() - observed == NOT_OBSERVED
    assert observed - {"volumes"} <= UP.supported("services").keys()


@contextmanager
def started(project: Directory, command: str) -> Iterator[Path]:
    """Run the project with a command during the block. Yields the file with the command's output."""
    if command == "dev":
        try:
            project.host.prepare("ctl up")
            with project.running(f"ctl dev -n {project.path.name}") as output:
                output.expect(r"service seed has completed")
                yield output.path
        finally:
            project.sh(f"ctl dev --down --volumes -n {project.path.name}")
        return
    try:
        project.sh(f"ctl compose build && ctl compose {'up -d' if command == 'up' else 'run --rm app'} > output 2>&1")
        yield project.path / "output"
    finally:
        print((project.path / "output").read_text())
        project.sh("ctl compose down --volumes")


@pytest.mark.long
@pytest.mark.parametrize("command", ["up", "run", "dev"])
def test_each_key_has_its_effect(project: Directory, command: str) -> None:
    for path in Path(__file__).with_name("compose_keys").glob("[Da-z]*"):
        project.save(path.name, path.read_text())
    for name, text in {"readable": "text", "writable": "", ".env": "TOKEN=secret"}.items():
        project.save(name, text)
    project.sh("mkdir -m 777 out && chmod 666 readable writable")
    out = project.path / "out"

    def lines(name: str) -> list[str]:
        return (out / name).read_text().split() if (out / name).exists() else []

    with started(project, command):
        until(lambda: (out / "app.json").exists() and lines("seed"), "the report of app", TIMEOUT_S)
        until(lambda: len(lines("scaled") + lines("replicated")) >= 4, "all replicas", TIMEOUT_S)
        observed = {key: value for path in out.glob("*.json") for key, value in json.loads(path.read_text()).items()}
        observed["ports"] = project.host.run("python3", "-c", CONNECT).stdout.split()
        observed["on the host"] = (project.path / "writable").read_text()
        observed |= {name: lines(name) for name in ("order", "seed", "broken", "scaled", "replicated")}
    differences = {
        name: observed[name]
        for name, (_, value) in EFFECTS.items()
        if observed[name] != value and (project.host.is_root or not name.endswith("limits"))  # this user has no cgroups
    }
    assert not differences


def server(text: str, *ports: str, **more: object) -> dict:
    """A service that responds with ``text`` on the ports 8000 and 5432."""
    script = f"cd /dev/shm; echo {text} > index.html; python3 -m http.server 5432 & exec python3 -m http.server 8000"
    return {
        "image": "compose-tools",
        "command": ["sh", "-c", script],
        "ports": ports,
        "stop_grace_period": "0s",
        **more,
    }


PICKY = """
import http.server, os
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_allowed = self.headers["Host"].startswith("localhost:")
        self.send_response(400 if not is_allowed else 200 if os.path.exists("/dev/shm/fixed") else 500)
        self.end_headers()
http.server.ThreadingHTTPServer(("", 8000), Page).serve_forever()
"""


def test_a_url_that_fails_is_reported_and_down_takes_the_file(project: Directory) -> None:
    dev = f"ctl dev -n {project.path.name}"
    web = server("", "8430:8000", command=["python3", "-c", PICKY])
    project.save("compose.yaml", json.dumps({"services": {"web": web}}))
    project.save("other.yaml", json.dumps({"name": "other", "services": {"web": web}}))
    project.host.prepare("ctl up")
    with project.running(dev) as output:
        output.expect("web: http://localhost:8430 responds with 500")
        project.sh(f"{dev} --exec web -- mkdir /dev/shm/fixed")
        output.expect("web: http://localhost:8430 works now")
        output.expect(r"web: https://web\.\S+ responds with 400")
    assert "nothing was deleted" in project.sh(f"{dev} --down -f other.yaml", check=False)
    assert "web-1 Removed" in project.sh(f"{dev} --down -f compose.yaml")
    assert "web" not in project.sh(f"ctl container ps -a --filter name={project.path.name}")


def test_hooks_run_again_after_a_fix_a_rebuild_and_a_reset(project: Directory) -> None:
    def write_hook(code: str) -> None:
        show = "import time; print('serving', open('/data/state').read(), flush=True); time.sleep(600)"
        service = {"build": ".", "entrypoint": ["python3", "-c"], "command": [show], "stop_grace_period": "1s"}
        service |= {"volumes": [".:/app", "data:/data"], "pre_start": [{"command": [code]}]}
        (project.path / "compose.yaml").write_text(json.dumps({"services": {"web": service}, "volumes": {"data": {}}}))

    (project.path / "Dockerfile").write_text('FROM compose-tools\nCOPY list /\nRUN ["cat", "/list"]\n')
    (project.path / "list").write_text("one")
    write_hook("import time; print('stuck', 1, flush=True); time.sleep(600)")
    dev = f"ctl dev -n {project.path.name}"
    project.host.prepare("ctl up")
    try:
        with project.running(dev) as output:
            output.expect("stuck 1")
            write_hook("open('/data/state', 'a').write(open('/list').read())")
            output.expect("serving one")
            (project.path / "list").write_text("two")
            output.expect("serving onetwo")
            project.sh(f"{dev} --reset web --yes")
            output.expect("serving two")
    finally:
        project.sh(f"{dev} --down --volumes")
