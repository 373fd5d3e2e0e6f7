"""Under ``ctl dev``, each service has its own state, on pods and on the Compose engine, with and without root."""

import json
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from e2e import test_dev
from e2e.test_dev import DOCKERFILE, SERVER, TIMEOUT_S, Directory, mainly_on
from support.emulated_terminal import in_terminal
from support.waiting import until

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-compose")]
host = test_dev.host
app = test_dev.app
in_both_places = pytest.mark.parametrize("place", ["pods", "engine"])

SLEEP = "exec python3 -c 'import time; time.sleep(999)'"


def shell(script: str, **settings: object) -> dict:
    """A service that runs a script, and then keeps running."""
    source = {} if "build" in settings else {"image": "tools"}
    command = ["sh", "-c", f"{script}; {SLEEP}".replace("$", "$$")]
    return {**source, "command": command, "stop_grace_period": "0s", **settings}


def save_services(app: Directory, **services: dict) -> None:
    app.save("compose.yaml", json.dumps({"services": services, "volumes": {"data": {}}}))


@pytest.fixture
def dev(app: Directory) -> Iterator[str]:
    """The command, for a namespace of the test's own."""
    command = f"ctl dev -n {app.path.name}"
    app.host.prepare("ctl up")
    app.sh(f"ctl create namespace {app.path.name}")
    yield command
    app.sh(f"{command} --down --volumes")


def statuses(app: Directory) -> dict[str, dict]:
    text = app.sh(f"ctl get configmaps -n {app.path.name} -l knarr.dev/dev-status -o jsonpath={{..data.status}}")
    return {service["name"]: service for service in json.loads(text)["services"]} if text else {}


def expect_states(app: Directory, **states: str) -> None:
    def have_states() -> bool:
        return states.items() <= {name: item["state"] for name, item in statuses(app).items()}.items()

    until(have_states, str(states), TIMEOUT_S)


@pytest.mark.long
@in_both_places
def test_a_failed_or_slow_build_delays_no_other_service(app: Directory, dev: str, place: str) -> None:
    for name in ("api", "worker"):
        app.save(f"{name}/Dockerfile", "FROM tools\nCOPY code /\nRUN sh /code\n")
    app.save("api/code", "echo one")
    app.save("worker/code", "echo no compiler; exit 1")
    client = shell("echo up", depends_on=["worker"])
    save_services(app, worker=shell("sh /code", build="worker"), api=shell("sh /code", build="api"), client=client)
    flags = app.flags_for(place)
    with app.running(f"{dev} {flags}") as output:
        output.expect(r"\napi +\| one")
        expect_states(app, api="ready", worker="failed", client="starting" if place == "engine" else "ready")
        worker = statuses(app)["worker"]
        assert worker["buildLog"].split("\n")[worker["buildErrorLine"]].startswith("error: ")
        assert "no compiler" in worker["buildLog"] and "no compiler" not in statuses(app)["api"]["buildLog"]

        name = app.sh(f"ctl get configmaps -n {app.path.name} -l knarr.dev/dev-status -o name").strip()
        app.sh(f"""ctl patch {name} -n {app.path.name} --type merge -p '{{"data": {{"rebuild.worker": "1"}}}}'""")
        output.expect(r"(?s)Rebuilding worker.*The build of worker has failed")

        app.save("worker/code", "echo fixed")
        expect_states(app, worker="ready", client="ready")
        app.save("worker/code", f"echo compiling; {SLEEP}")
        until(lambda: "compiling" in statuses(app)["worker"]["buildLog"], "the build to run", TIMEOUT_S)
        app.save("api/code", "echo two")
        output.expect(r"\napi +\| two")
        expect_states(app, api="ready", worker="building")
    with app.running(f"{dev} {flags} --logs api") as output:  # a new run leaves the unbuilt service as it is
        output.expect("api is ready")
        assert app.sh(f"{dev} --exec worker -- sh /code") == "fixed\n"
        assert not re.search("worker is ready|deleted|Removed", output.path.read_text())


@contextmanager
def collecting_alarms(app: Directory) -> Iterator[list[str]]:
    """Ask ``ctl why`` and read the status throughout the block."""
    alarms = []
    is_over = threading.Event()

    def collect() -> None:
        while not is_over.wait(0.1):
            text = app.sh(f"ctl why -n {app.path.name}", check=False)
            alarms.extend([text] if re.search("attention|Warning|, but |^error", text) else [])
            alarms.extend(item["error"] for item in statuses(app).values() if item["state"] == "failed")

    with ThreadPoolExecutor() as pool:
        collector = pool.submit(collect)
        try:
            yield alarms
        finally:
            is_over.set()
        collector.result()


@pytest.mark.parametrize("source", ["manifests", pytest.param("engine", marks=pytest.mark.long)])
def test_a_healthy_project_raises_no_alarm(app: Directory, dev: str, source: str) -> None:
    if source == "manifests":
        backend = {"service": {"name": "web", "port": {"number": 8100}}}
        rule = {"host": "own.localhost", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
        ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
        app.save("k8s/ingress.yaml", json.dumps({**ingress, "spec": {"rules": [rule]}}))
        app.save("k8s/web.yaml", test_dev.manifests())
    else:
        app.save("server.py", SERVER.replace("signal.SIGTERM", "signal.SIGINT"))  # it uses its whole grace period
        migrated = {"migrate": {"condition": "service_completed_successfully"}}
        save_services(
            app,
            db=shell("true", healthcheck={"test": "exit 0", "interval": "1s"}, volumes=["data:/data"]),
            migrate={"image": "tools", "command": "sh -c true", "depends_on": {"db": {"condition": "service_healthy"}}},
            web={"build": ".", "ports": ["8500:8000"], "stop_grace_period": "1s", "depends_on": migrated},
        )
    with collecting_alarms(app) as alarms:
        with app.running(dev) as output:
            url = output.expect(r"service.web\S*: (\S+)\n")[1]
            app.expect_page(url, "one")
            app.save("site/index.html", "two")
            output.expect("(?s)web is ready.*web is ready")
            assert "one" not in app.sh(f"curl -s --max-time 5 {url}", check=False)
            app.expect_page(url, "two")
        printed = output.path.read_text() + app.sh(f"{dev} --down --volumes")
        until(lambda: "pod/" not in app.sh(f"ctl get pods -o name -n {app.path.name}"), "no pods", TIMEOUT_S)
    assert not re.findall("(?i).*(?:warning|error|not ready|exited).*", printed)
    assert not alarms, "\n".join(dict.fromkeys(alarms))


@mainly_on("pods")
def test_a_command_runs_in_a_service(app: Directory, dev: str, place: str) -> None:
    save_services(app, exec=shell("true", environment={"WORD": "set"}), other=shell("true"))
    with app.running(f"{dev} {app.flags_for(place)} exec") as output:
        output.expect("exec is ready")
        assert (
            app.sh(f"echo input | {dev} --exec exec -- sh -c 'cat; echo $WORD; exit 7'; echo $?") == "input\nset\n7\n"
        )
    assert "other has no running container" in app.sh(f"! {dev} --exec other -- sh")
    assert "no service wbe: the application has exec, other" in app.sh(f"! {dev} --exec wbe -- sh")
    command = [*dev.split(), "--exec", "exec", "--", "sh", "-c", "test -t 0 && echo terminal; read code; exit $code"]
    with in_terminal([*app.host.as_user, "env", f"--chdir={app.path}", *command]) as terminal:
        terminal.expect("terminal")
        terminal.press("3\r")
        assert terminal.process.wait(TIMEOUT_S) == 3


@mainly_on("engine")
def test_generated_files_come_back_and_a_reset_deletes_data(app: Directory, dev: str, place: str) -> None:
    rule = {"path": "site", "action": "sync", "target": "/site"}
    save_services(app, db=shell("true", build=".", volumes=["data:/data"], develop={"watch": [rule]}))
    flags = app.flags_for(place)
    with app.running(f"{dev} {flags}") as output:
        output.expect("db is ready")
    printed = app.sh(f"{dev} {flags} --exec db -- sh -c 'echo new >/site/lock; echo old >/data/row'")
    assert "Copied to the host: site/lock" in printed and (app.path / "site/lock").read_text() == "new\n"
    assert "add --yes" in app.sh(f"! {dev} --reset db </dev/null")
    app.sh(f"{dev} --reset db --yes")
    command = f"{dev} --exec db -- sh -c 'echo /data/*'"
    until(lambda: app.sh(command, check=False) == "/data/*\n", "an empty volume", TIMEOUT_S)


PROXY = """
import http.server, socket, urllib.request
address = socket.gethostbyname("back_end")
with socket.socket(socket.AF_UNIX) as engine:
    engine.connect("/var/run/docker.sock"), engine.send(b"GET /containers/json HTTP/1.0\\r\\n\\r\\n")
    print("sees the backend:", "back_end" in engine.makefile().read(), flush=True)
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        page = urllib.request.urlopen(f"http://{address}:8000{self.path}", timeout=2).read()
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + page)
http.server.HTTPServer.handle_error = lambda *_: None
http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""


def test_the_engine_keeps_addresses_and_data(app: Directory, dev: str) -> None:
    app.save("Dockerfile", DOCKERFILE + "COPY site /site/node_modules\nVOLUME /site/image\n")
    mounts = ["/site/anonymous", "/site/node_modules", "data:/site/named"]
    proxy = {"image": "tools", "command": ["python3", "-c", PROXY], "ports": ["8510:8000"], "stop_grace_period": "0s"}
    proxy |= {"depends_on": ["back_end"], "volumes": ["/var/run/docker.sock:/var/run/docker.sock"]}
    backend = {"build": ".", "volumes": mounts, "depends_on": ["first"]}
    save_services(app, first=shell("true"), back_end=backend, proxy=proxy)
    with app.running(dev) as output:
        output.expect("sees the backend: True")
        url = output.expect(r"service proxy: (\S+)\n")[1]
        app.sh(f"{dev} --exec back_end -- sh -c 'for d in image anonymous named; do echo kept > /site/$d/row; done'")
        del backend["depends_on"]
        save_services(app, back_end=backend, proxy=proxy)  # a lower address becomes free
        output.expect("first-1 Removed")
        app.save("site/index.html", "two")
        app.expect_page(f"{url}/node_modules/", "two")
        app.save("server.py", "raise SystemExit('no database')")
        output.expect("back_end is not ready: .*exited with code 1.*no database")
    assert "ctl compose convert" in app.sh(f"! {dev} --run-on pods")
    app.sh(f"{dev} --down")
    app.save("server.py", SERVER)
    app.path = app.path.rename(app.path.with_name("renamed"))
    with app.running(dev):
        for name in ("image", "anonymous", "named"):
            app.expect_page(f"{url}/{name}/row", "kept")
    app.sh("cp -a . ../clone && cd .. && rm -r renamed && mv clone renamed")
    error = app.sh(f"! {dev} --down --volumes")
    app.sh(re.search("ctl dev .*--take-over .*", error)[0])
    with app.running(dev):
        app.expect_page(f"{url}/anonymous/row", "kept")
    app.sh(f"{dev} --down --volumes")
    assert app.sh("ctl container ps -aq; ctl container volume ls -q; ctl container network ls -q -f type=custom") == ""


def test_the_engine_leaves_what_others_created(app: Directory, dev: str) -> None:
    name = f"{app.path.name}-{app.path.name}"
    twin = Directory(app.host, app.path / "twin" / app.path.name)
    for directory in (app, twin):
        save_services(directory, db=shell("echo one", volumes=["data:/data"]))
    app.sh(f"ctl compose -p {name} up -d")
    assert f"belongs to the project {name} in {app.path}:" in twin.sh(f"! {dev}")
    with app.running(dev) as output:
        output.expect("(?s)Updating the containers of 'compose up'.*db is ready")
        save_services(app, db=shell("echo two", volumes=["data:/data"]), added=shell("true"))
        output.expect(r"db +\| two")
        output.expect("added is ready")
    app.sh(f"{dev} --down --volumes")
    left = app.sh("ctl container ps -a --format {{.Names}}; ctl container volume ls -q").split()
    app.sh(f"ctl compose -p {name} down --volumes")
    assert left == [f"{name}-db-1", f"{name}_data"]


@pytest.mark.long
@in_both_places
def test_a_file_that_is_saved_during_a_build_is_synced(app: Directory, dev: str, place: str) -> None:
    app.save("compose.yaml", test_dev.compose_file(ports=["8520:8000"]))
    app.save("Dockerfile", DOCKERFILE + f"RUN echo {place}; python3 -c 'import time; time.sleep(8)'\n")
    with app.running(f"{dev} {app.flags_for(place)} --verbose") as output:
        output.expect(rf"\[web\] {place}")
        app.save("site/index.html", "two")
        url = output.expect(r"service.web\S*: (http://\S+)\n")[1]
        app.expect_page(url, "two")
        app.save("site/index.html", "three")
        app.expect_page(url, "three")


@pytest.mark.long
def test_the_engine_starts_a_service_again_only_for_a_reason(app: Directory, dev: str) -> None:
    app.save("api/Dockerfile", "FROM tools\nRUN python3 -c 'import time; time.sleep(12)'\n")
    app.save("settings", "one\n")
    script = "test -e /data/up || { echo cannot reach api; exit 1; }; cat /settings"
    services = {
        "api": shell("echo > /data/up", build="api", volumes=["data:/data"]),
        "proxy": shell(script, volumes=["data:/data", "./settings:/settings"]),
        "seed": {"image": "tools", "command": "sh -c 'echo seeded'"},
    }
    save_services(app, **services)
    with app.running(dev) as output:
        output.expect(r"(?s)cannot reach api.*proxy is ready")
        save_services(app, **services, added=shell("true"))
        output.expect("added is ready")
        app.save("settings", "two\n")
        output.expect(r"proxy +\| two")
        assert output.path.read_text().count("seeded") == 1 and "not ready" not in output.path.read_text()


@pytest.mark.long
def test_a_server_is_ready_only_when_it_listens(app: Directory, dev: str) -> None:
    script = "echo waiting; until [ -e /flags/go ]; do python3 -c 'import time; time.sleep(0.3)'; done"
    app.save("flags/other", "")
    web = shell(f"{script}; python3 -m http.server", ports=["8590:8000"], volumes=["./flags:/flags"])
    save_services(app, web=web, later=shell("true", depends_on=["web"]))
    with app.running(dev) as output:
        output.expect("later is ready")
        assert "web is ready" not in output.path.read_text()
        app.save("flags/go", "")
        output.expect("web is ready")


def test_an_ingress_gets_no_warning_while_its_backend_is_not_built(app: Directory, dev: str) -> None:
    ingress = app.sh("ctl create ingress web --rule 'late.localhost/*=web:8100' --dry-run=client -o json")
    app.save("k8s/ingress.yaml", re.sub(r'"default"', f'"{app.path.name}"', ingress))
    app.save("k8s/web.yaml", test_dev.manifests())
    app.save("Dockerfile", "FROM tools\nCOPY missing /\n")
    with app.running(dev) as output:
        output.expect("ingress/web created")
        app.sh(f"ctl url ingress/web -n {app.path.name} --timeout 3s", check=False)  # it waits for the backend
        app.save("Dockerfile", test_dev.DOCKERFILE)
        output.expect("ingress/web: http")
        assert "Warning" not in output.path.read_text()
