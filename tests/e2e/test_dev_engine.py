"""A Compose project runs on the engine by default, where ``ctl dev`` and ``ctl compose watch`` keep its containers."""

import json

import pytest
from e2e import test_dev, test_dev_services
from e2e.test_dev import TIMEOUT_S, Directory, new_host
from e2e.test_dev_services import SLEEP, save_services, shell
from support.waiting import until

pytestmark = test_dev_services.pytestmark
host = test_dev.host
app = test_dev.app
dev = test_dev_services.dev

LIST_SITE = (
    "import json, pathlib; site = pathlib.Path('/site'); "
    "print(json.dumps({str(p.relative_to(site)): p.is_file() and p.read_text() for p in site.rglob('*')}))"
)


def compose_of(app: Directory) -> str:
    """The command for the project that the fixture ``dev`` deploys."""
    return f"ctl compose -p {app.path.name}-{app.path.name}"


def check_corrections(app: Directory, watch: str, compose: str) -> None:
    """Sync some edits, revert them while nothing watches, and start again. The image is the same as before."""

    def expect_site(files: dict) -> None:
        command = f'{compose} exec -T web python3 -c "{LIST_SITE}"'
        until(lambda: json.loads(app.sh(command)) == files, str(files), TIMEOUT_S, retry_on=AssertionError)

    said = f"{compose} exec -T web cat /said"
    rules = [{"path": "site", "action": "sync", "target": "/site"}]
    rules += [{"path": "word", "action": "sync+restart", "target": "/word"}]
    save_services(app, web=shell("echo says $(cat /word) >> /said", build=".", develop={"watch": rules}))
    app.save("Dockerfile", "FROM tools\nCOPY site /site\nCOPY word /\nRUN rm /bin/rm\n")
    app.save("site/gone", "back")
    app.save("word", "hello")
    with app.running(watch) as output:
        output.expect("Watching for changes")
        expect_site({"index.html": "one", "gone": "back"})
        app.save("site/index.html", "two")
        app.sh("echo -n bye > word; rm site/gone; mkdir site/new site/empty; touch site/new/page site/empty/page")
        synced = {"new": False, "new/page": "", "empty": False, "empty/page": ""}
        expect_site({"index.html": "two", **synced})
        until(lambda: "bye" in app.sh(said, check=False), "the restart", TIMEOUT_S)
    app.sh(f"{compose} exec -T web sh -c 'echo -n rows > /site/new/upload'")
    app.sh("rm -r site/new site/empty; echo -n one > site/index.html; echo -n back > site/gone; echo -n hello > word")
    for is_stopped in (False, True):
        with app.running(watch) as output:
            output.expect("Watching for changes")
            expect_site({"index.html": "one", "gone": "back", "new": False, "new/upload": "rows"})
            until(lambda: app.sh(said, check=False).endswith("says hello\n"), "the old word", TIMEOUT_S)
            if not is_stopped:
                app.save("site/late", "")
                expect_site({"index.html": "one", "gone": "back", "new": False, "new/upload": "rows", "late": ""})
        app.sh(f"rm -f site/late; {compose} stop")


def test_a_new_run_corrects_only_the_synced_files(app: Directory, dev: str) -> None:
    check_corrections(app, dev, compose_of(app))


@pytest.mark.long
@pytest.mark.parametrize("isolation", ["namespaces", "ptrace"])
def test_compose_watch_corrects_only_the_synced_files(isolation: str) -> None:
    with new_host(is_root=False) as other:
        other.isolation = "ptrace" if isolation == "ptrace" else ""
        other.prepare(test_dev.CREATE_TOOLS)
        app = Directory(other, other.home / "app")
        app.save("site/index.html", "one")
        check_corrections(app, "ctl compose watch", "ctl compose")


def test_without_namespaces_a_service_has_its_urls() -> None:
    with new_host(is_root=False) as other:
        other.isolation = "ptrace"
        other.prepare(test_dev.CREATE_TOOLS)
        app = Directory(other, other.home / "app")
        app.save("site/index.html", "one")
        app.save("server.py", test_dev.SERVER)
        app.save("Dockerfile", test_dev.DOCKERFILE)
        save_services(app, web={"build": ".", "ports": ["8530:8000"]})
        with app.running("ctl dev") as output:
            output.expect("web is ready")
            app.expect_page("$(ctl url service/web)", "one")
            assert app.sh("ctl url container/app-web-1") == app.sh("ctl url service/web")
            app.expect_page("--insecure $(ctl url --https web)", "one")


@pytest.mark.parametrize("command", ["dev", pytest.param("compose watch", marks=pytest.mark.long)])
def test_a_save_restarts_a_crashed_service_but_not_a_completed_one(app: Directory, dev: str, command: str) -> None:
    common = {"build": ".", "stop_grace_period": "0s", "volumes": ["data:/data"]}
    common["develop"] = {"watch": [{"path": "site", "action": "sync", "target": "/site"}]}
    seed = {**common, "command": ["sh", "-c", "echo row >> /data/rows"]}
    web = {**common, "command": ["sh", "-c", f"cat /site/fix || exit 1; {SLEEP}"]}
    save_services(app, seed=seed, web=web)
    compose = compose_of(app)
    with app.running(dev if command == "dev" else f"{compose} watch") as output:
        until(lambda: len(app.sh(f"{compose} ps -q --status exited").split()) == 2, "both to exit", TIMEOUT_S)
        app.save("site/fix", "fixed\n")
        output.expect(r"\| fixed")
        save_services(app, seed=seed, web=web, added=shell("echo added", depends_on=["seed"]))
        output.expect(r"\| added")
        app.save("site/last", "")
        until(lambda: app.sh(f"{compose} exec -T web cat /site/last", check=False) == "", "the sync", TIMEOUT_S)
    assert app.sh(f"{compose} run --rm -T web cat /data/rows 2> /dev/null") == "row\n"
    if command != "dev":
        app.sh(f"{compose} down --volumes")


def test_saving_mounted_code_restarts_a_crashed_service(app: Directory, dev: str) -> None:
    app.save("site/main", "echo run >> runs; exit 1")
    app.save("site/runs", "")
    web = {"image": "tools", "command": "sh main", "working_dir": "/site", "volumes": ["./site:/site"]}
    save_services(app, web=web | {"stop_grace_period": "0s"})
    with app.running(dev) as output:
        output.expect("web is not ready")
        app.save("site/main", f"echo run >> runs; {SLEEP}")
        output.expect("web is ready")
    assert (app.path / "site/runs").read_text() == "run\nrun\n", "its own writes do not restart it"


def test_urls_follow_a_container_and_only_its_members_resolve_services(app: Directory, dev: str) -> None:
    namespace = f"-n {app.path.name}"
    web = {"build": ".", "ports": ["127.0.0.1:8530:8000"], "networks": ["knarr"]}
    model = {"services": {"web": web, "other": shell("true")}, "networks": {"knarr": {"external": True}}}
    app.save("compose.yaml", json.dumps(model))
    with app.running(dev) as output:
        url = output.expect(r"service web: (https:\S+)\n")[1]
        output.expect("other is ready")
    assert app.sh(f"ctl url service/web {namespace}; cd / && ctl url web {namespace}") == "http://127.0.0.1:8530\n" * 2
    assert "add one under 'ports'" in app.sh(f"! ctl url service/other {namespace}")
    assert "not found" in app.sh("! ctl url service/web -n kube-public")

    connect = "python3 -c \"import socket; socket.create_connection(('kubernetes.default', 443), 5)\""
    app.sh(f"{dev} --exec web -- {connect}")
    networks = "ctl container inspect -f '{{json .NetworkSettings.Networks}}'"
    inspect = f"{networks} $({compose_of(app)} ps -q %s)"
    assert [name.rpartition("_")[2] for name in json.loads(app.sh(inspect % "other"))] == ["default"]

    address = json.loads(app.sh(inspect % "web"))["knarr"]["IPAddress"]
    app.sh(f"{compose_of(app)} restart web && ctl trust --print > ca.crt")
    assert json.loads(app.sh(inspect % "web"))["knarr"]["IPAddress"] != address
    app.expect_page(f"--cacert ca.crt {url}", "one")
