"""``ctl dev`` and ``ctl compose watch``, and the commands of docs/start/first-app.md, with and without root.

Each host has its own network, so the ports of the tutorial are free.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
from support import shared_hosts
from support.emulated_terminal import in_terminal
from support.footprints import footprint
from support.manual_pages import steps as steps_of
from support.rootless_host import PROJECT, USER, Computer
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.needs("newuidmap"),
]

TIMEOUT_S = 120
INTERRUPTED_OPEN = re.compile(
    r"(ctl/main.py:\d+: ResourceWarning: unclosed <(ssl|socket|knarr.rpc.x509).*\n"
    r"|<frozen importlib\S+ ResourceWarning: unclosed file"
    r"|ResourceWarning: unclosed .*\n +(with |return io.open|\w+ = _socket\.socket\())"
    r".*\nResourceWarning: En"
)
"""Ctrl-C can arrive before a new socket or file has an owner: in a TLS handshake, or before ``with`` or ``=``.

Python shows the line of the source after the warning, except for the ``with`` by which an import reads its file.
"""
SERVER = """
import http.server, os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
os.chdir("/site")
http.server.ThreadingHTTPServer(("", 8000), http.server.SimpleHTTPRequestHandler).serve_forever()
"""
CREATE_TOOLS = "ctl image from-host python3 cat rm rmdir --tag tools"
DOCKERFILE = 'FROM tools\nCOPY server.py /\nCOPY site /site\nCMD ["python3", "/server.py"]\n'
REMOVE_TAR = 'RUN ["python3", "-c", "import os, shutil; os.remove(shutil.which(\'tar\'))"]\n'


class Host(Computer):
    """A host whose commands run as root, or as its ordinary user."""

    def __init__(self, is_root: bool) -> None:
        super().__init__()
        self.is_root = is_root
        self._prepared: set[str] = set()

    def prepare(self, command: str) -> None:
        """Run a command, unless an earlier test on this host has."""
        if command not in self._prepared:
            self.run(*command.split())
            self._prepared.add(command)

    @property
    def as_user(self) -> list[str]:
        if not self.is_root:
            return super().as_user
        variables = [f"HOME={self.home}", f"KNARR_STATE_DIR={self.directory}/s"]
        path = f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"
        return ["nsenter", "-t", str(self.pid), "-n", "-m", "env", "-i", path, *variables]


class Directory:
    """A project directory on a host."""

    def __init__(self, host: Host, path: Path) -> None:
        self.host = host
        self.path = path

    def sh(self, command: str, check: bool = True) -> str:
        result = self.host.run("bash", "-c", f"cd {self.path} && {command}", check=check)
        return result.stdout + result.stderr

    def save(self, name: str, text: str) -> None:
        """Replace a file as an editor does."""
        path = self.path / name
        for directory in reversed(path.parents):
            if not directory.exists():
                directory.mkdir()
                if not self.host.is_root:
                    os.chown(directory, USER, USER)
        draft = path.with_name(f".{path.name}.swp")
        draft.write_text(text)
        os.chown(draft, USER, USER)
        draft.rename(path)

    @contextmanager
    def running(self, command: str) -> Iterator[Output]:
        """Run a command during the block, and then press Ctrl-C. It must close whatever it opens."""
        output = Output(self.host.directory / "output")
        with output.path.open("w") as file:
            argv = [*self.host.as_user, "env", "--default-signal=INT", f"--chdir={self.path}"]
            argv += ["PYTHONWARNINGS=default::ResourceWarning", *command.split()]
            output.process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        try:
            yield output
            output.process.send_signal(signal.SIGINT)
            assert output.process.wait(120) == 130
            printed = INTERRUPTED_OPEN.sub("", output.path.read_text(), count=1)
            assert not re.findall(".*(?:Traceback|ResourceWarning).*", printed)
        finally:
            output.process.kill()
            output.process.wait()
            print(output.path.read_text())

    def flags_for(self, place: str) -> str:
        """Return the flags with which ``ctl dev`` runs the Compose project on the "engine", or converted, on "pods"."""
        if place == "engine":
            return ""
        self.sh("ctl compose convert -o pods.yaml")
        return "-f pods.yaml"

    def expect_page(self, url: str, text: str) -> None:
        until(lambda: text in self.sh(f"curl -s --max-time 5 {url}", check=False), f"{text!r} at {url}", TIMEOUT_S)


class Output:
    """What a command that keeps running has printed."""

    process: subprocess.Popen

    def __init__(self, path: Path) -> None:
        self.path = path

    def expect(self, pattern: str) -> re.Match:
        def search() -> re.Match | None:
            assert self.process.poll() is None, "the command has exited"
            return re.search(pattern, self.path.read_text())

        return until(search, pattern, TIMEOUT_S)


@contextmanager
def new_host(is_root: bool) -> Iterator[Host]:
    with Host(is_root) as instance:
        try:
            yield instance
        finally:
            instance.run("ctl", "down", "--purge", check=False)


@pytest.fixture(scope="module", params=["root", pytest.param("rootless", marks=pytest.mark.long)])
def host(request: pytest.FixtureRequest) -> Host:
    """The files of one ``xdist_group`` share it."""
    request.session.addfinalizer(shared_hosts.release)  # after Ctrl-C, pytest calls no teardown hook
    return shared_hosts.acquire(request.param, partial(new_host, request.param == "root"))


def mainly_on(place: str) -> pytest.MarkDecorator:
    """Run a test on "pods" or on the "engine", and in the other place only among the long tests."""
    places = [pytest.param(item, marks=() if item == place else pytest.mark.long) for item in ("pods", "engine")]
    return pytest.mark.parametrize("place", places)


@pytest.fixture
def app(host: Host, request: pytest.FixtureRequest) -> Directory:
    """A directory with a Dockerfile for a web server. Its name is that of the test, and is free as a namespace."""
    directory = Directory(host, host.home / re.sub(r"\W|_", "", request.node.name)[-40:].lower())
    for name, text in {"Dockerfile": DOCKERFILE, "server.py": SERVER, "site/index.html": "one"}.items():
        directory.save(name, text)
    host.prepare(CREATE_TOOLS)
    return directory


def test_the_tutorial_does_what_it_shows(host: Host) -> None:
    text = (PROJECT / "docs/start/first-app.md").read_text()
    blocks = re.findall(r"^```console\n(.*?)^```$", text, re.M | re.S)
    first, *steps = [part.splitlines() for block in blocks for part in re.split(r"^\$ ", block, flags=re.M)[1:]]
    directory = Directory(host, Path(Directory(host, PROJECT).sh(f"{first[0]} && pwd").strip()))
    host.run("ctl", "down", check=False)  # an earlier test may have started the cluster
    with ExitStack() as first_terminal:
        for command, *shown in steps:
            if command.startswith("ctl dev"):
                first_terminal.close()
            if command.startswith("ctl dev") and "--down" not in command:
                output = first_terminal.enter_context(directory.running(command))
                for line in shown:
                    output.expect(re.escape(re.sub(r"(?<=http://).*", "", line)))  # the address differs
            elif command.startswith("curl"):  # a person would type it later
                until(
                    lambda c=command, s=shown: all(map(directory.sh(c, check=False).__contains__, s)),
                    command,
                    TIMEOUT_S,
                )
            else:
                printed = directory.sh(command)
                assert all(line in printed for line in shown), (command, printed)


def manifests(replicas: int = 1, **container: object) -> str:
    labels = {"app": "web"}
    port = {"port": 8100, "targetPort": 8000}
    container = {"name": "web", "image": "registry.example/web:1.0", **container}
    # A server that is deleted while it starts has no handler for SIGTERM yet, and --down waits for it.
    pod = {"containers": [container], "terminationGracePeriodSeconds": 5}
    template = {"metadata": {"labels": labels}, "spec": pod}
    deployment = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    service = {"type": "NodePort", "selector": labels, "ports": [port]}
    return "\n---\n".join(
        json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": "web"}, "spec": spec})
        for version, kind, spec in (("apps/v1", "Deployment", deployment), ("v1", "Service", service))
    )


def compose_file(*rules: dict, **service: object) -> str:
    rules = rules or ({"path": "site", "action": "sync", "target": "/site"},)
    return json.dumps({"services": {"web": {"build": ".", "image": "web", "develop": {"watch": rules}, **service}}})


def test_manifests_are_watched_through_failures(app: Directory) -> None:
    namespace = f"-n {app.path.name}"
    settings = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "own"}})
    app.save("k8s/web.yaml", manifests())
    app.save("k8s/settings.yaml", settings + "\n---\n" + settings.replace("own", "foreign"))
    app.sh(f"ctl up && ctl create namespace {app.path.name} && ctl create configmap foreign {namespace}")
    with app.running(f"ctl dev {namespace}") as output:
        url = output.expect(r"service/web: (\S+)\n")[1]
        app.save("site/new/page.html", "two")
        app.expect_page(f"{url}/new/page.html", "two")
        app.save("Dockerfile", DOCKERFILE + "COPY missing /\n")
        output.expect(r"error: .*missing")
        app.save("Dockerfile", DOCKERFILE)
        app.save("server.py", "raise SystemExit('no database')")
        output.expect(r"(?s)\| no database.*deployment/web is not ready: .*exit|not ready: .*exit.*\| no database")
        app.save("server.py", SERVER)
        app.save("site/index.html", "three")
        app.expect_page(url, "three")
        (app.path / "k8s/settings.yaml").unlink()
        output.expect("configmap/own deleted")
    app.sh(f"ctl dev --down {namespace}")
    assert app.sh(f"ctl get deployments,services -o name {namespace}").count("/web") == 0
    assert "foreign" in app.sh(f"ctl get configmaps {namespace}")
    assert "only to the cluster of 'ctl up'" in app.sh("ctl dev --server 127.0.0.1:1", check=False)


@pytest.mark.parametrize(
    ("command", "down"), [("dev", "dev --down"), pytest.param("compose watch", "compose down", marks=pytest.mark.long)]
)
def test_rebuilds_leak_no_descriptors_or_threads(app: Directory, command: str, down: str) -> None:
    program = "print(open('/site/index.html').read(), flush=True); import server"
    service = {"build": ".", "command": ["python3", "-c", program], "stop_grace_period": "0s"}
    app.save("compose.yaml", json.dumps({"services": {"edition": service}}))
    app.sh("ctl up")
    with app.running(f"ctl {command}") as output:
        output.expect(r"\| one")
        for number in range(5):
            app.save("site/index.html", f"edition {number}")
            output.expect(rf"\| edition {number}")
            if number == 0:
                before = footprint(output.process.pid)
        for name in ("descriptors", "threads"):
            until(lambda name=name: footprint(output.process.pid)[name] <= before[name] + 1, f"{before[name]} {name}")
    app.sh(f"ctl {down}")


@pytest.mark.long
def test_a_sync_reaches_all_pods_and_survives_restarts(app: Directory) -> None:
    namespace = f"-n {app.path.name}"
    hook = {"command": ["sh", "-c", "echo $$WORD > hooked"], "working_dir": "/site", "environment": {"WORD": "done"}}
    rules = [{"path": "site", "action": "sync", "target": "/site"}]
    rules += [{"path": "extra", "action": "sync+exec", "target": "/extra", "exec": hook}]
    app.save("compose.yaml", compose_file(*rules))
    app.save("site/old/gone.html", "old")
    app.save("k8s/web.yaml", manifests(replicas=2))
    app.sh("ctl up")

    def in_all_pods(command: str, expected: str) -> None:
        script = f"for p in $(ctl get pods -o name {namespace}); do ctl exec $p {namespace} -- sh -c '{command}'; done"
        until(lambda: app.sh(script, check=False).split() == [expected] * 2, command, TIMEOUT_S)

    with app.running(f"ctl dev -f k8s {namespace}") as output:
        output.expect("deployment/web is ready")
        app.save("site/index.html", "two\n")
        output.expect(r"Synced web \(2 pods\)")
        in_all_pods("cat /site/index.html", "two")
        app.sh(f"ctl exec deployment/web {namespace} -- sh -c 'kill 1'")
        output.expect("has started without the synced files")
        in_all_pods("cat /site/index.html", "two")
        app.save("extra/a", "a")
        in_all_pods("cat /site/hooked", "done")
        in_all_pods("echo x > /site/old/upload; echo ok", "ok")
        shutil.rmtree(app.path / "site/old")
        in_all_pods("echo /site/old/*", "/site/old/upload")
        app.save("k8s/web.yaml", manifests(resources={"requests": {"memory": "100Ti"}}))
        output.expect("is not ready: .*memory")
    app.sh(f"ctl dev --down {namespace}")


@pytest.mark.long
@pytest.mark.parametrize("restriction", [REMOVE_TAR, "USER 1000\n"], ids=["no-tar", "no-permission"])
def test_a_pod_that_cannot_unpack_files_is_replaced(app: Directory, restriction: str) -> None:
    namespace = f"-n {app.path.name}"
    app.save("Dockerfile", DOCKERFILE + restriction)
    app.save("compose.yaml", compose_file())
    app.save("k8s/web.yaml", manifests())
    app.sh("ctl up")
    with app.running(f"ctl dev -f k8s {namespace}") as output:
        url = output.expect(r"service/web: (\S+)\n")[1]
        app.save("site/index.html", "two")
        output.expect("Restarting web with the current files: tar failed")
        app.expect_page(url, "two")
    app.sh(f"ctl dev --down {namespace}")


def test_a_terminal_shows_the_services_and_takes_keys(app: Directory) -> None:
    namespace = f"--namespace={app.path.name}"
    chatter = "import signal, sys, time; signal.signal(15, lambda *_: sys.exit()); print('worker up'); time.sleep(999)"
    worker = {"image": "tools", "command": ["python3", "-uc", chatter], "restart": "always"}
    web = {"build": ".", "ports": ["8300:8000"], "restart": "always", "depends_on": ["worker"]}
    app.save("compose.yaml", json.dumps({"services": {"web": web, "worker": worker, "unused": worker}}))
    app.save("Dockerfile", DOCKERFILE.replace("FROM tools", "FROM late-base"))
    app.sh("ctl up && ctl image tag tools late-base")
    command = ["ctl", "dev", namespace, "web"]
    with in_terminal([*app.host.as_user, "env", f"--chdir={app.path}", *command]) as terminal:
        terminal.expect("1 web     ready      http://localhost:8300 https://web.")
        terminal.expect("\n2 worker  ready\n[all]")
        terminal.expect("\nworker  | worker up")
        assert not re.search("not ready|COPY|created|starting|building|unused", terminal.text())
        terminal.press("s")
        terminal.expect("LAST BUILD")
        (url,) = re.findall(r"^1 +web +ready +\d.* ago +(\S+:8300)", terminal.text(), re.M)
        status = app.sh(f"ctl get configmaps {namespace} -l knarr.dev/dev-status -o jsonpath={{..data.status}}")
        assert [item["state"] for item in json.loads(status)["services"]] == ["ready", "ready"]

        terminal.press("2")
        terminal.expect("[worker]")
        app.expect_page(f"{url}/?hidden", "one")
        terminal.press("x")
        terminal.expect("| worker up", 3)  # the selection has repeated the first
        assert "?hidden" not in terminal.text()
        terminal.press("1")
        terminal.expect("[web]")
        app.expect_page(f"{url}/?shown", "one")
        terminal.expect("?shown")
        assert re.search(r"(?s)Logs of web.*\?hidden.*\?shown", terminal.text())

        app.save("Dockerfile", DOCKERFILE.replace("FROM tools", "FROM late-base") + "RUN cat /late > /site/late\n")
        terminal.expect("1 web     failed")
        assert "No such file" in terminal.text()
        app.sh("printf 'FROM tools\\nRUN echo fixed > /late' | ctl image build -t late-base -")
        terminal.press("r")
        app.expect_page(f"{url}/late", "fixed")
        terminal.press("q")
        until(lambda: terminal.text() and terminal.process.poll() is not None, "ctl dev to exit")
        assert terminal.echoes and "q quit" not in terminal.text() and "Traceback" not in terminal.text()
    assert "ctl-dev" not in app.sh(f"ctl get configmaps {namespace}")
    app.sh(f"ctl dev --down {namespace}")


@pytest.mark.long
def test_checkouts_run_their_own_builds_and_remove_their_images(app: Directory) -> None:
    other = Directory(app.host, app.path.with_name("other-checkout"))
    sleeper = {"command": ["python3", "-c", "import time; time.sleep(999)"], "stop_grace_period": "1s"}
    shared = {"build": ".", "image": "checkout", **sleeper}
    base = {"build": "base", "image": "checkout-base", "profiles": ["build"]}
    for directory in (app, other):
        directory.save("compose.yaml", json.dumps({"services": {"web": shared, "worker": shared, "z": base}}))
        directory.save("Dockerfile", "FROM checkout-base\nCOPY version /\n")
        directory.save("base/Dockerfile", "FROM tools\nCOPY branch /\n")
        directory.save("base/branch", "main " if directory is app else "other ")
        directory.save("version", "1")
    app.sh("ctl up")

    def expect(namespace: str, text: str) -> None:
        command = f"ctl exec -n {namespace} deployment/worker -- cat /branch /version"
        until(lambda: app.sh(command, check=False) == text, text, TIMEOUT_S)

    def pinned() -> list[str]:
        return re.findall(r"^checkout +dev-\S+", app.sh("ctl image ls"), re.M)

    with other.running(f"ctl dev -n co-other {other.flags_for('pods')}"):
        expect("co-other", "other 1")
    with app.running(f"ctl dev -n co-main {app.flags_for('pods')}") as output:
        expect("co-main", "main 1")
        assert output.path.read_text().count("Image checkout Building") <= 1
        other.sh("ctl compose build z web && ctl delete pods --all -n co-other")
        app.save("version", "2")
        expect("co-main", "main 2")
        expect("co-other", "other 1")
        assert len(pinned()) >= 2
        old = "ctl get pods,replicasets -n co-main -o name | wc -l"
        until(lambda: app.sh(old).strip() == "4", "the old pods to be gone", TIMEOUT_S)
    assert len(pinned()) == 2
    app.sh("ctl dev --down -n co-main")
    assert len(pinned()) == 1
    other.sh("ctl dev --down -n co-other")
    assert pinned() == []


@pytest.mark.long
@pytest.mark.needs("helm")
def test_the_guide_to_charts_does_what_it_shows(host: Host) -> None:
    text = (PROJECT / "docs/develop/charts.md").read_text()
    first, *steps = steps_of(text)
    Directory(host, host.home).sh(f"ctl up && {first.command}")
    directory = Directory(host, host.home / "hello")
    with ExitStack() as first_terminal:
        for command, shown in steps:
            if command.startswith("ctl dev"):
                first_terminal.close()
            if command.startswith("ctl dev -f"):
                first_terminal.enter_context(directory.running(command)).expect(re.escape(shown))
            elif command.startswith(("curl", "ctl get")):
                until(lambda c=command, s=shown: s.strip() in directory.sh(c, check=False), command, TIMEOUT_S)
            else:
                assert shown in directory.sh(command)
    directory.save("test_chart.py", re.findall(r"^```python\n(.*?)^```", text, re.M | re.S)[0])
    assert "1 passed" in directory.sh("python3 -m pytest -p no:asyncio test_chart.py")


def test_compose_watch_syncs_restarts_and_rebuilds(app: Directory) -> None:
    url = "localhost:8200"
    rules = [{"path": "site", "action": "sync", "target": "/site"}]
    rules += [{"path": "server.py", "action": "sync+restart", "target": "/"}]
    app.save("Dockerfile", DOCKERFILE + REMOVE_TAR + "USER 1000\n")
    app.save("compose.yaml", compose_file(*rules, ports=["8200:8000"]))
    with app.running("ctl compose up --watch") as output:
        output.expect("Watching for changes")
        (app.path / "site/index.html").rename(app.path / "site/moved.html")
        app.expect_page(f"{url}/moved.html", "one")
        app.expect_page(f"{url}/index.html", "404")
        assert "Rebuilding" not in output.path.read_text()
        app.save("server.py", "raise SystemExit('no database')")
        output.expect(r"(?s)\| no database\n.*web-1 exited with code 1")
        app.save("server.py", SERVER)
        app.expect_page(f"{url}/moved.html", "one")
        app.save("Dockerfile", DOCKERFILE + "RUN echo built > /site/built\n")
        app.expect_page(f"{url}/built", "built")
        app.save("compose.yaml", compose_file(*rules, ports=["8201:8000"]))
        app.expect_page("localhost:8201/moved.html", "one")
    assert app.sh("ctl compose ps -q") == ""
    with app.running("ctl compose watch") as output:
        output.expect("Watching for changes")
        app.save("site/moved.html", "two")
        app.expect_page("localhost:8201/moved.html", "two")
    assert app.sh("ctl compose ps -q")
    app.sh("ctl compose down")
