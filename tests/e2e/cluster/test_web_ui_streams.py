"""Sign-in, navigation, terminals and logs of the web UI in a real browser, on a cluster with two nodes."""

import json
import re
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.browser import IS_FIREFOX, PROGRAM, Browser
from support.rootless_host import Computer
from support.waiting import until, until_async

from knarr.control.apiserver.ui import server, sessions
from knarr.ctl.client.context import Context
from knarr.ctl.ui.relay import serving

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed: make test-long installs it")

NODES = 2
REST = True

COUNTER = """
import itertools, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(f"{sys.argv[1]} stops after {number}"))
for number in itertools.count():
    print(sys.argv[1], number, flush=True)
    time.sleep(0.2)
"""
FAILS_ON_REQUEST = (
    "import os, sys, time\nprint('started', flush=True)\n"
    "while not os.path.exists('/fail'): time.sleep(0.05)\nsys.exit('Error: disk on fire')"
)
SLEEP = "import time; time.sleep(1e6)"
COMMANDS = "import glob; print([open(path).read() for path in glob.glob('/proc/[0-9]*/cmdline')])"
USER = "document.getElementById('sign-out')?.title"
HIDE_TAB = "Object.defineProperty(document, 'hidden', {value: true}); requestAnimationFrame = setTimeout = () => 1"


def container(name: str, script: str, *arguments: str) -> dict[str, Any]:
    return {"name": name, "image": "python:host", "command": ["python3", "-c", script, *arguments]}


def create_pod(cluster: Any, name: str, *containers: dict[str, Any], **spec: Any) -> None:
    spec = {"containers": containers, "terminationGracePeriodSeconds": 1, **spec}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    cluster.ctl("create", "-f", "-", stdin=json.dumps(pod))


def publish_project(cluster: Any, name: str, replicas: dict[str, Any]) -> None:
    """Publish the status of a project with one service, as ``ctl dev`` does."""
    status = {"version": 1, "name": name, "services": [{"name": "web", "state": "ready", **replicas}]}
    metadata = {"name": name, "labels": {"knarr.dev/dev-status": name}}
    document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}
    cluster.ctl("apply", "-f", "-", stdin=json.dumps({**document, "data": {"status": json.dumps(status)}}))


def new_link(cluster: Any, *flags: str) -> str:
    return str(cluster.ctl("ui", "--no-browser", *flags).split()[0])


@pytest.fixture(scope="module")
def shell(cluster: Any) -> None:
    """Start the pod "shell" on the last node. It prints numbers."""
    node = cluster.get("nodes")["items"][-1]["metadata"]["name"]
    create_pod(cluster, "shell", container("main", COUNTER, "tick"), nodeName=node)
    cluster.ctl("wait", "--for=condition=Ready", "pod/shell")


@pytest.fixture
async def browser(cluster: Any, shell: None, tmp_path: Path) -> AsyncIterator[Browser]:
    async with Browser(tmp_path / "profile") as browser:
        await browser.sign_in(partial(new_link, cluster))
        yield browser
        assert not [problem for problem in browser.problems if '"source": "network"' not in problem]


async def holds(browser: Browser, script: str) -> None:
    await until_async(partial(browser.run, script), script)


async def reload_by(browser: Browser, script: str) -> None:
    """Run a script that makes the page load again. Chromium aborts that if a network interface appears, so retry."""
    browser.problems[:] = [problem for problem in browser.problems if "ERR_NETWORK_CHANGED" not in problem]
    await browser.run(f"window.isOld = true; {script}")

    async def has_loaded() -> bool:
        if await browser.run(f"!window.isOld && {USER}"):
            return True
        if any("ERR_NETWORK_CHANGED" in problem for problem in browser.problems):
            await reload_by(browser, "location.reload()")
        return False

    await until_async(has_loaded, "the page", retry_on=(AssertionError,))


async def start_program(browser: Browser, cluster: Any) -> None:
    """Open a terminal, and start a program in its foreground."""
    await browser.run("location.hash = '#/pods/default/shell/terminal'")
    await browser.sees("#", ".rows")
    await browser.press(*"python3 -c 'import signal; print(6*7); signal.pause()'", "Enter")
    await browser.sees("42", ".rows")
    assert runs_program(cluster)


def runs_program(cluster: Any) -> bool:
    result = cluster.run("exec", "shell", "--", "python3", "-c", COMMANDS)
    return result.returncode != 0 or "signal.pause" in result.stdout  # it fails if a process exits meanwhile


async def test_a_terminal_on_another_node_ends_with_its_tab_or_session(cluster: Any, browser: Browser) -> None:
    for node in cluster.get("nodes")["items"]:
        await browser.sees(node["metadata"]["name"], "#nodes")
    for leave in ("location.hash = '#'", "location.reload()", "document.getElementById('sign-out').click()"):
        await start_program(browser, cluster)
        await (reload_by(browser, leave) if "reload" in leave else browser.run(leave))
        await until_async(lambda: not runs_program(cluster), f"the hangup after {leave}")
    await browser.sees("The connection was closed.", "#details")

    for flags, user in (((), "kubernetes-admin"), (("--as=viewer",), "viewer")):
        await reload_by(browser, f"location.href = '{new_link(cluster, *flags)}'")
        assert await browser.run(USER) == f"You are {user}"


async def test_a_terminal_that_closes_before_its_first_message_leaves_no_shell(cluster: Any, browser: Browser) -> None:
    cluster.ctl("container", "run", "-d", "--name=early", "python:host", "python3", "-c", SLEEP)
    targets = {"pods/default/shell": ("exec", "shell", "--"), "docker//early": ("container", "exec", "early")}
    await browser.run("WebSocket.prototype.send = function () { this.close(); }")
    for route, prefix in targets.items():
        await browser.run(f"location.hash = '#/{route}/terminal'")
        for _ in range(5):
            await browser.sees("The connection was closed.", "#details")
            await browser.run("command.value = 'sh -s left-behind'; command.form.requestSubmit()")
        await browser.sees("The connection was closed.", "#details")
        list_commands = partial(cluster.ctl, *prefix, "python3", "-c", COMMANDS)
        await until_async(lambda run=list_commands: "left-behind" not in run(), "the hangup", retry_on=(Exception,))
        await browser.run("location.hash = '#'")
        await holds(browser, "details.hidden")
    cluster.ctl("container", "rm", "--force", "early")


async def test_a_terminal_keeps_its_scroll_position_until_a_key_is_pressed(browser: Browser) -> None:
    box = "document.querySelector('.terminal')"
    await browser.run("location.hash = '#/pods/default/shell/terminal'")
    await browser.sees("#", ".rows")
    script = "import time; [print(n) or time.sleep(n > 99 and 0.1) for n in range(900)]"
    await browser.press(*f"python3 -c '{script}'", "Enter")
    await browser.sees("\n100\n", ".rows")
    assert await browser.run(f"{box}.scrollTop") > 0
    newest = await browser.run(f"{box}.scrollTop = 0; {box}.innerText.trim().split('\\n').at(-1)")
    await browser.sees(f"\n{int(newest) + 2}\n", ".rows")
    assert await browser.run(f"{box}.scrollTop") == 0
    await browser.press("x")
    assert await browser.run(f"{box}.scrollTop") > 0


async def test_streams_end_after_12_hours(
    cluster: Any, browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The UI is served from this process, as for Kubernetes' own API server, so that the test controls its clock."""
    skipped_s = 0
    monkeypatch.setattr(server, "Sessions", partial(sessions.Sessions, lambda: time.time() + skipped_s))
    monkeypatch.setattr(sessions, "CLOCK_CHECK_S", 0.1)
    context = Context()
    context.config = tmp_path / "kubeconfig"  # without knarr's extension, the client uses the HTTP API
    context.config.write_text(cluster.kubeconfig.read_text().replace("extensions", "ignored"))
    async with serving(context, None) as invite:
        for tab in ("terminal", "log"):
            link = "#".join(await invite(None))
            await browser.sign_in(partial(str, link))
            if tab == "terminal":
                await start_program(browser, cluster)
            else:
                await browser.run("location.hash = '#/pods/default/shell/log'")
                await browser.sees("tick", ".log")
            skipped_s += 12 * 3600
            await browser.sees("Your session has expired", "#notice")
            await until_async(lambda: not runs_program(cluster), "the hangup")
        shown = await browser.run("document.querySelector('.log').innerText")
        later = f"tick {int(shown.split()[-1]) + 10}\n"
        await until_async(lambda: later in cluster.ctl("logs", "shell"), "more lines")
        assert await browser.run("document.querySelector('.log').innerText") == shown


async def test_a_log_shows_the_error_before_a_restart(cluster: Any, browser: Browser) -> None:
    create_pod(cluster, "flaky", container("sidecar", SLEEP), container("app", FAILS_ON_REQUEST))
    cluster.ctl("wait", "--for=condition=Ready", "pod/flaky")
    await browser.run("location.hash = '#/pods/default/flaky/log/app'")
    await browser.sees("started", ".log")
    cluster.run("exec", "flaky", "-c", "app", "--", "sh", "-c", ": >/fail")
    await browser.sees("restart 1", ".log")
    texts = await browser.run("[...document.querySelectorAll('.log div')].map(row => row.lastChild.data)")
    assert texts == ["started", "Error: disk on fire", "restart 1", "started"]

    await browser.press("Escape")
    await holds(browser, "details.hidden")
    await browser.press("/")
    await holds(browser, "document.activeElement.id === 'filter'")
    cluster.ctl("delete", "pod", "flaky", "--force")


async def test_a_card_links_to_the_log_that_failed(cluster: Any, browser: Browser) -> None:
    fails = "import sys; sys.exit('Error: no ' + sys.argv[1])"
    fails_twice = (
        "import os, sys, time; runs = len(os.listdir('/data')); os.mkdir(f'/data/{runs}')\n"
        "sys.exit('Error: no luck') if runs < 2 else time.sleep(1e6)"
    )
    app = {**container("app", fails_twice), "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    app["readinessProbe"] = {"tcpSocket": {"port": 1}}
    create_pod(cluster, "second", container("sidecar", SLEEP), container("app", fails, "database"))
    create_pod(cluster, "init", container("app", SLEEP), initContainers=[container("setup", fails, "schema")])
    create_pod(cluster, "again", app, volumes=[{"name": "data", "emptyDir": {}}])
    links = {"second": ("/app", "database"), "init": ("/setup", "schema"), "again": ("/app/previous", "luck")}
    for pod, (path, missing) in links.items():
        link = f"""document.querySelector(".log-line[href$='/{pod}/log{path}']")"""
        await holds(browser, f"{link}?.click() ?? location.hash.includes('/{pod}/')")
        await browser.sees(f"Error: no {missing}", ".log")
    cluster.ctl("delete", "pods", *links, "--force")


async def test_a_project_shows_a_first_run_that_crashed_before_the_browser_asked(
    cluster: Any, browser: Browser
) -> None:
    crashes = "import os, sys; runs = len(os.listdir('/data')); os.mkdir(f'/data/{runs}'); sys.exit(f'crash {runs}')"
    app = {**container("app", crashes), "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    create_pod(cluster, "quick", app, volumes=[{"name": "data", "emptyDir": {}}])
    waiting = "{.status.containerStatuses[0].state.waiting.reason}"
    cluster.ctl("wait", f"--for=jsonpath={waiting}=CrashLoopBackOff", "pod/quick")
    publish_project(cluster, "quick", {"pods": ["default/quick"]})
    await browser.run("location.hash = '#/dev/default/quick/log'")
    await browser.sees("crash 1", ".log")
    await browser.sees("crash 0", ".log")
    assert (await browser.run(LOG_TEXTS))[:4] == ["pod quick", "crash 0", "pod quick, restart 1", "crash 1"]
    cluster.ctl("delete", "pod/quick", "configmap/quick", "--force")


@pytest.mark.parametrize("target", ["pods", "containers"])
async def test_a_hidden_tab_gets_every_line_of_a_project(cluster: Any, browser: Browser, target: str) -> None:
    def replace(name: str) -> None:
        """Start a replica, and publish it as ``ctl dev`` does."""
        if target == "pods":
            create_pod(cluster, name, container("main", COUNTER, name))
            replica = f"default/{name}"
        else:
            command = ("python:host", "python3", "-c", COUNTER, name)
            replica = {"id": cluster.ctl("container", "run", "-d", f"--name={name}", *command).strip(), "name": name}
        publish_project(cluster, target, {target: [replica]})

    def remove(name: str) -> None:
        prefix = () if target == "pods" else ("container",)
        until(lambda: f"{name} 5\n" in cluster.run(*prefix, "logs", name).stdout, "some lines")
        if target == "pods":
            cluster.ctl("delete", "pod", name)
        else:
            cluster.ctl("container", "stop", name)
            cluster.ctl("container", "rm", name)

    replace("one")
    await browser.run(f"location.hash = '#/dev/default/{target}/log'")
    await browser.sees("one 0", ".log")
    await browser.run(f"window.later = setTimeout.bind(window); {HIDE_TAB}")
    remove("one")
    replace("two")
    remove("two")
    await browser.run("setTimeout = later; location.hash += '/web'")
    await browser.sees("two stops after", ".log")
    log = await browser.run("document.querySelector('.log').innerText")
    for name in ("one", "two"):
        [last] = re.findall(rf"{name} stops after (\d+)", log)
        assert re.findall(rf"\| {name} (\d+)", log) == [str(number) for number in range(int(last) + 1)]
    assert "missing" not in log
    cluster.ctl("delete", "configmap", target)


@pytest.mark.skipif(IS_FIREFOX, reason="only Chromium can be taken offline")
async def test_a_run_that_came_and_went_while_offline_is_marked(cluster: Any, browser: Browser) -> None:
    def replace(name: str, previous: str = "") -> None:
        create_pod(cluster, name, container("main", COUNTER, name))
        publish_project(cluster, "offline", {"pods": [f"default/{name}"]})
        cluster.ctl("wait", "--for=condition=Ready", f"pod/{name}")
        if previous:
            cluster.ctl("delete", "pod", previous)

    async def set_offline(is_offline: bool) -> None:
        limits = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
        await browser.call("Network.emulateNetworkConditions", offline=is_offline, **limits)

    replace("first")
    await browser.run("location.hash = '#/dev/default/offline/log'")
    await browser.sees("first 0", ".log")
    await browser.call("Network.enable")
    await set_offline(True)
    replace("second", "first")
    replace("third", "second")
    await set_offline(False)
    await browser.sees("third 0", ".log")
    log = await browser.run("document.querySelector('.log').innerText")
    assert re.search(r"(?s)first 0.*missing.*pod third", log), log
    cluster.ctl("delete", "configmap/offline", "pod/third")


LOG_TEXTS = "[...document.querySelectorAll('.log div')].map(row => row.lastChild.data)"
CHATTY = """
import os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
signal.signal(signal.SIGUSR1, lambda *_: print(*range(12000), "x" * 40000, "end", sep="\\n", flush=True))
runs = len(os.listdir("/runs")) if os.path.exists("/runs") else 0
os.makedirs(f"/runs/{runs}")
print(*([f"run {runs}"] if runs else range(1500)), sep="\\n", flush=True)
while True: signal.pause()
"""


async def test_the_log_of_a_container_has_whole_lines_and_every_run(cluster: Any, browser: Browser) -> None:
    cluster.ctl("container", "run", "-d", "--name=chatty", "python:host", "python3", "-c", CHATTY)
    await until_async(lambda: "1499" in cluster.ctl("container", "logs", "chatty"), "the first lines")
    await browser.run("location.hash = '#/docker//chatty/log'")
    await browser.sees("1499", ".log")
    assert (await browser.run(LOG_TEXTS))[:2] == ["earlier lines are not loaded", "1000"]

    cluster.ctl("container", "kill", "--signal=USR1", "chatty")
    await holds(browser, f"{LOG_TEXTS}.at(-1) === 'end'")
    texts = await browser.run(LOG_TEXTS)
    assert (texts[0], *texts[-3:]) == ("earlier lines are not loaded", "11999", "x" * 40000, "end")

    await browser.run("window.fetch = () => Promise.reject(new TypeError())")  # only the stream is left
    for run in (1, 2):
        cluster.ctl("container", "restart", "chatty")
        await until_async(
            lambda run=run: f"run {run}" in cluster.ctl("container", "logs", "--tail=1", "chatty"), "a run"
        )
    cluster.ctl("container", "rm", "--force", "chatty")
    await holds(browser, f"{LOG_TEXTS}.slice(-3).join() === 'end,run 1,run 2'")


async def test_back_reload_and_enter_keep_to_the_list(cluster: Any, browser: Browser) -> None:
    cluster.ctl("create", "deployment", "shelf", "--image=python:host", "--replicas=0")
    await browser.run("location.hash = '#/resources/pods'")
    await browser.sees("shell", "#resources")
    await browser.run("namespace.value = 'default'; namespace.dispatchEvent(new Event('change'))")
    await browser.choose("Deployments")
    await browser.sees("shelf", "#resources")
    await browser.press("/", *"shel", "Enter")
    await holds(browser, "location.hash === '#/deployments/default/shelf'")

    await reload_by(browser, "location.reload()")
    await holds(browser, "kind.value === 'deployments' && namespace.value === 'default'")
    await browser.resize(390, 800)
    await holds(browser, MARK_IS_COVERED)
    await browser.run("history.go(-2)")
    await browser.sees("shell", "#resources")

    cluster.ctl("container", "create", "--name=worker", "python:host", "sh")
    await browser.choose("Dashboard")
    await browser.sees("worker", "#containers")
    await browser.press("/", *"work", "Enter")
    await holds(browser, "location.hash === '#/docker//worker'")

    cluster.ctl("down")
    await browser.sees("as after “ctl down --purge”, run “ctl ui” for a new link", "#notice")


MARK_IS_COVERED = """(() => {
  document.getElementById("time").hidden = false;
  const { x, y } = marks.appendChild(document.createElement("i")).getBoundingClientRect();
  return !details.getAnimations().length && details.contains(document.elementFromPoint(x + 5, y + 5));
})()"""

WITHOUT_ROOT = """
import asyncio, subprocess
from pathlib import Path
from support.browser import Browser

async def main():
    async with Browser(Path.home() / "profile") as browser:
        await browser.sign_in(lambda: subprocess.check_output(["ctl", "ui", "--no-browser"], text=True).split()[0])
        for route in ("pods/default/shell", "docker//worker"):
            await browser.run(f"location.hash = '#/{route}/log'")
            await browser.sees(route.rpartition("/")[2] + " 20", ".log")
        await browser.run("location.hash = '#/pods/default/shell/terminal'")
        await browser.sees("#", ".rows")
        await browser.press(*"python3 -c 'import signal; print(6*7); signal.pause()'", "Enter")
        await browser.sees("42", ".rows")
        await browser.run("document.getElementById('sign-out').click()")
        await browser.sees("The connection was closed.", "#details")

asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.timeout(400)
def test_logs_and_terminals_work_for_a_user_with_one_id() -> None:
    with Computer(has_ids=False) as host:
        try:
            host.ctl("image", "from-host", "python3", "--tag", "python:host")
            host.ctl("up")
            program = ("--command", "--", "python3", "-c", COUNTER, "shell")
            host.ctl("run", "shell", "--image=python:host", "--restart=Never", *program)
            host.ctl("container", "run", "-d", "--name=worker", "python:host", "python3", "-c", COUNTER, "worker")
            host.ctl("wait", "--for=condition=Ready", "pod/shell")
            host.run("env", f"PYTHONPATH={Path(__file__).parents[2]}", "python", "-c", WITHOUT_ROOT)
            list_commands = partial(host.ctl, "exec", "shell", "--", "python3", "-c", COMMANDS)
            until(lambda: "signal.pause" not in list_commands(), "the hangup", retry_on=(AssertionError,))
        finally:
            host.ctl("down", "--purge")
