"""What the web UI says about nodes, containers, permissions and its connection is true, in a real browser."""

import json
import os
import signal
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.browser import PROGRAM, Browser
from support.waiting import until_async

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed: make test-long installs it")

SERVER = ("python3", "-c", "import signal, sys; signal.signal(15, lambda *_: sys.exit()); print('up'); signal.pause()")
COMMANDS = "import glob; print([open(path).read() for path in glob.glob('/proc/[0-9]*/cmdline')])"


@pytest.fixture
async def browser(cluster: Any, tmp_path: Path) -> AsyncIterator[Browser]:
    async with Browser(tmp_path / "profile") as browser:
        await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser").split()[0])
        yield browser
        assert not [problem for problem in browser.problems if '"source": "network"' not in problem]


async def show(browser: Browser, route: str, text: str, selector: str = "#details") -> None:
    await browser.run(f"location.hash = '#/{route}'")
    await browser.sees(text, selector)


async def closing_ends_background_jobs(browser: Browser, route: str, list_commands: Any) -> None:
    await show(browser, f"{route}/terminal", "#", ".rows")
    await browser.press(*"python3 -c 'import signal; print(6*7); signal.pause(); job' &", "Enter")
    await browser.sees("42", ".rows")
    assert "; job" in list_commands()
    await browser.run("location.hash = '#'")
    await until_async(lambda: "; job" not in list_commands(), "the hangup", retry_on=(Exception,))


async def test_nodes_terminals_and_init_containers(cluster: Any, browser: Browser) -> None:
    cluster.ctl("run", "web", "--image=python:host", "--restart=Never", "--command", "--", *SERVER)
    cluster.ctl("run", "done", "--image=python:host", "--restart=Never", "--command", "--", "sh", "-c", ":")
    setup = {"name": "setup", "image": "python:host", "command": ["sh", "-c", "echo no schema; exit 1"]}
    spec = json.dumps({"spec": {"initContainers": [setup]}})
    cluster.ctl("run", "init", "--image=python:host", "--restart=Never", f"--overrides={spec}")
    await browser.sees("3 pods: 1 ready, 1 failing, 1 completed.", "#summary")
    await show(browser, "pods/default/init/log", "no schema")
    spec = json.dumps({"spec": {"containers": [{**setup, "name": "fine", "command": SERVER}, setup]}})
    cluster.ctl("run", "pair", "--image=python:host", "--restart=Never", f"--overrides={spec}")
    cluster.ctl("wait", "--for=jsonpath={.status.containerStatuses[1].state.terminated.exitCode}=1", "pod/pair")
    await show(browser, "pods/default/pair", "pair", "#details-title")
    await show(browser, "pods/default/pair/log", "no schema")
    cluster.ctl("delete", "pod/pair")

    list_commands = partial(cluster.ctl, "exec", "web", "--", "python3", "-c", COMMANDS)
    await closing_ends_background_jobs(browser, "pods/default/web", list_commands)
    await show(browser, "pods/default/web/terminal", "#", ".rows")
    await browser.run("command.value = `sh -c 'echo \"a  b\"'`; command.form.requestSubmit()")
    await browser.sees("a  b", ".rows")

    await show(browser, "resources/events", "Last Seen", "[aria-sort=ascending]")
    await browser.run("namespace.value = 'kube-system'; namespace.dispatchEvent(new Event('change'))")
    await show(browser, f"nodes//{cluster.get('nodes')['items'][0]['metadata']['name']}", "runs one pod")


async def test_a_stopped_server_has_not_completed(cluster: Any, browser: Browser) -> None:
    cluster.ctl("container", "run", "--name=task", "python:host", "sh", "-c", ":")
    cluster.ctl("container", "run", "-dt", "--name=db", "python:host", *SERVER)
    await show(browser, "docker//db/log", "up", ".log")
    cluster.ctl("container", "stop", "db")
    await browser.sees("2 containers: 1 stopped, 1 completed.", "#summary")
    await show(browser, "filter/is:exited python:host", "2 containers", "#matches")
    await browser.run("moment.value = -1; moment.dispatchEvent(new Event('input'))")
    await browser.sees("have no history", "#notice")
    await show(browser, "docker//db", "as it is now")
    cluster.ctl("container", "rename", "db", "store")
    await browser.sees("store", "#details-title")
    await browser.sees("Stopped.", "#details")


async def test_a_container_has_what_a_pod_has(cluster: Any, browser: Browser, tmp_path: Path) -> None:
    async def click(label: str, message: str) -> None:
        button = f"[...document.querySelectorAll('button')].find(button => button.textContent === '{label}')"
        await until_async(partial(browser.run, f"(button => button && !button.click())({button})"), label)
        await browser.sees(message, "#toast")

    check = {"test": ["CMD", "sh", "-c", "echo no database; exit 1"], "interval": "1s", "retries": 1}
    web = {"image": "python:host", "command": SERVER, "volumes": ["data:/data:ro"], "healthcheck": check}
    web["tmpfs"] = ["/scratch"]
    compose = tmp_path / "compose.yaml"
    compose.write_text(json.dumps({"name": "shop", "services": {"web": web}, "volumes": {"data": {}}}))
    cluster.ctl("compose", "-f", str(compose), "up", "-d")
    [details] = json.loads(cluster.ctl("container", "inspect", "shop-web-1"))
    address = details["NetworkSettings"]["Networks"]["shop_default"]["IPAddress"]
    await browser.sees("shop\nweb-1", "#links")
    await browser.sees("no database", "#failing")
    await browser.choose("Containers")
    await browser.sees("shop-web-1", "#resources")
    await browser.choose("shop-web-1")
    for text in (
        address,
        "shop_default",
        "shop_data → /data (read-only), tmpfs → /scratch",
        "no database",
        "Became unhealthy.",
        "Memory",
        "Replicas",
    ):
        await browser.sees(text, "#details")
    if directory := os.environ.get("KNARR_TEST_SCREENSHOTS"):
        await browser.screenshot(Path(directory, "container-panel.png"))

    list_commands = partial(cluster.ctl, "container", "exec", "shop-web-1", "python3", "-c", COMMANDS)
    await closing_ends_background_jobs(browser, "docker//shop-web-1", list_commands)
    await show(browser, "docker//shop-web-1/terminal", "#", ".rows")
    await browser.press(*"exit 3", "Enter")
    await browser.sees("exited with code 3", "#details")

    await browser.run("document.getElementById('allow-changes').click()")
    await show(browser, "docker//shop-web-1", "Actions")
    await click("Restart", "Done: ctl container restart")
    await browser.sees("Restarted.", "#details")
    await click("Stop", "Done: ctl container stop")
    assert "shop-web-1" not in cluster.ctl("container", "ps")
    cluster.ctl("container", "run", "-d", "--rm", "--name=once", "python:host", *SERVER)
    await show(browser, "docker//once", " container stop once")
    await click("Stop", "cannot be reverted")
    cluster.ctl("container", "run", "-d", "--name=deaf", "python:host", "python3", "-c", "import time; time.sleep(1e6)")
    await show(browser, "docker//deaf", " container stop deaf")
    await click("Stop", "In progress … ctl container stop deaf")
    cluster.ctl("container", "kill", "deaf")
    await browser.sees("Done: ctl container stop deaf", "#toast")


async def test_rights_that_are_granted_later_need_no_reload(cluster: Any, browser: Browser) -> None:
    await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser", "--as=ann").split()[0])
    await browser.sees("Signed in as ann", "header")
    await browser.sees("Select a namespace in which you may list pods", "#notice")
    cluster.ctl("create", "clusterrolebinding", "ann", "--clusterrole=cluster-admin", "--user=ann")
    await until_async(partial(browser.run, "notice.hidden && namespace.length > 2"), "the lists")


async def test_a_tab_reconnects_after_down_and_up(cluster: Any, browser: Browser) -> None:
    cluster.ctl("container", "run", "--name=finished", "python:host", "sh", "-c", ":")
    cluster.ctl("container", "run", "-dt", "--name=server", "python:host", *SERVER)
    await browser.run("window.isSameTab = true; document.getElementById('allow-changes').click()")
    await show(browser, "docker//server/log", "up", ".log")
    cluster.ctl("down")
    await browser.sees("Connection lost", "#connection")
    cluster.up()
    await browser.sees("Live", "#connection")
    assert await browser.run("isSameTab && notice.hidden")

    await show(browser, "docker//server", "Exited (0)", "#details .summary[data-health=stopped]")
    await show(browser, "docker//finished", "Exited (0)", "#details .summary[data-health=completed]")
    await show(browser, "docker//server/log", "up", ".log")
    cluster.ctl("container", "start", "server")
    await until_async(partial(browser.run, "details.innerText.match(/ up$/gm).length === 2"), "the second run's log")
    await show(browser, "resources/configmaps", "ConfigMap", "#resources")
    cluster.ctl("create", "configmap", "afterwards")
    await browser.sees("afterwards", "#resources")
    await show(browser, "configmaps/default/afterwards", "Actions")
    await browser.choose("Delete")
    await browser.sees("Done: ctl delete configmap/afterwards", "#toast")


@pytest.mark.long
async def test_a_hung_server_is_not_live(cluster: Any, browser: Browser) -> None:
    await browser.sees("Live", "#connection")
    os.kill(pid := cluster.pid("apiserver"), signal.SIGSTOP)
    try:
        await browser.sees("Connection lost", "#connection")
    finally:
        os.kill(pid, signal.SIGCONT)
    await browser.sees("Live", "#connection")
