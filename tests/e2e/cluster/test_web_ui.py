"""The web UI in a real browser: a user finds out why a pod is pending or failing, and uses a terminal.

With ``$KNARR_TEST_SCREENSHOTS``, the screenshots stay in that directory.
"""

import json
import os
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.browser import PROGRAM, Browser
from support.rootless_host import Computer
from support.waiting import until_async

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed: make test-long installs it")

SCREENSHOTS = os.environ.get("KNARR_TEST_SCREENSHOTS")
MARKUP = "<img src=x onerror=window.hacked=1>"
OBJECTS = f"""
apiVersion: v1
kind: Pod
metadata: {{name: web, labels: {{run: web}}}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: python:host
    command: [python3, -uc, "import time; print('hello from the pod', '{MARKUP}'); time.sleep(1e6)"]
---
apiVersion: v1
kind: Service
metadata: {{name: front}}
spec: {{selector: {{run: web}}, ports: [{{port: 80}}]}}
---
apiVersion: v1
kind: Pod
metadata: {{name: heavy}}
spec:
  containers: [{{name: main, image: "python:host", resources: {{requests: {{cpu: "640"}}}}}}]
"""
WARNING = """
{apiVersion: v1, kind: Event, metadata: {name: %s}, type: Warning, reason: Test, message: %s, lastTimestamp: "%s",
 involvedObject: {kind: Service, namespace: default, name: front}}
"""


@pytest.mark.timeout(400)
@pytest.mark.long
async def test_the_web_ui_shows_why_a_pod_is_pending(cluster: Any, tmp_path: Path) -> None:
    cluster.ctl("apply", "-f", "-", stdin=OBJECTS)
    cluster.ctl("wait", "--for=condition=Ready", "pod/web")
    async with Browser(tmp_path) as browser:
        await sign_in(browser, cluster)
        await browser.sees("2 pods: 1 ready, 1 pending.", "#summary")
        seen_at = time.time()
        assert await browser.run("location.hash") == "", "the secret is out of the address"

        await browser.sees("Pod heavy is pending: no node can run it.", "#pending")
        await browser.run("document.querySelector('#pending a').click()")
        await browser.sees("has insufficient cpu: the pod requests 640", "#details")
        await browser.sees("--requests=cpu=", "#details .next")
        await browser.sees("one ready pod", "#services")

        for text, time_s in (("yesterday", seen_at - 86400), ("today", time.time())):
            cluster.ctl("create", "-f", "-", stdin=WARNING % (text, text, time.strftime("%FT%TZ", time.gmtime(time_s))))
        await browser.sees("service front today", "#activity")
        assert "yesterday" not in await browser.run("activity.innerText")

        await browser.run("location.hash = '#/pods/default/web/log'")
        await browser.sees(f"hello from the pod {MARKUP}", "#details pre")
        assert await browser.run("window.hacked") is None and not await browser.run("document.images[1]")

        await browser.run("location.hash = '#/pods/default/web/terminal'")
        await browser.sees("#", ".rows")
        await browser.press(*"echo $((6*7))", "Enter")
        await browser.sees("\n42\n", ".rows")

        cluster.ctl("delete", "pod", "web", "--force")
        await browser.run("location.hash = '#/pods/default/web'")
        await browser.sees("The object was deleted.", "#details")
        assert not [problem for problem in browser.problems if "ERR_NETWORK_CHANGED" not in problem]

        await browser.run_before_each_page("delete window.WebSocket")
        await sign_in(browser, cluster)
        await browser.sees("This browser does not support WebSockets", "#notice")
        cluster.ctl("delete", "pod", "heavy")
        await browser.sees("no pods yet", "#summary")

        await browser.sees("Time", "#time")
        await go_back(browser, seen_at)
        await browser.sees("2 pods: 1 ready, 1 pending.", "#summary")
        await browser.run("location.hash = '#/pods/default/heavy'")
        await browser.sees("0/1 nodes are available: 1 Insufficient cpu", "#details")
        await browser.run("location.hash = '#/pods/default/heavy/yaml'")
        await browser.sees("\nmetadata:\n  name: heavy\n", "#details pre")
        await browser.sees("kind: Pod\n", "#details pre")
        await browser.run("back.click()")
        await browser.sees("no pods yet", "#summary")
        await browser.sees("No object with this name exists.", "#details")


async def sign_in(browser: Browser, cluster: Any, *flags: str) -> None:
    await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser", *flags).split()[0])


async def go_back(browser: Browser, time_s: float) -> None:
    """Move the slider second by second, until it shows a time that is not after this one."""
    is_shown = "(bar => (bar.dispatchEvent(new Event('pointerenter')), !bar.hidden))(document.getElementById('time'))"
    await until_async(lambda: browser.run(is_shown), "the slider, which is hidden while the history is short")
    clock = time.strftime("%H:%M:%S", time.localtime(time_s))
    move = "moment.value -= 1; moment.dispatchEvent(new Event('input'))"
    await browser.run(f"for (let n = 0; n < 999 && !moment.ariaValueText.startsWith('{clock}'); n++) {{ {move} }}")


SHOP = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: main, image: "python:host", command: [python3, -um, http.server, "8080"]}]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{name: web, port: 80, targetPort: 8080}, {name: admin, port: 81}]}
"""
CHANGES = {
    "Scale to 3": "ctl scale deployment/shop -n default --replicas=3",
    "Undo": "ctl undo deployment/shop -n default",
    "Restart": "ctl rollout restart deployment/shop -n default",
    "Delete": "ctl delete deployment/shop -n default",
}
CALLS = """
import socket, time
while True:
    for port in (80, 81):
        with socket.socket() as client:
            try:
                client.connect(("shop", port)); client.send(b"GET /cart HTTP/1.0\\r\\n\\r\\n"); client.recv(9999)
            except OSError as err:
                print(err)
    time.sleep(2)
"""


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_keyboard_navigation_reaches_the_logs_of_a_failing_pod(cluster: Any, tmp_path: Path) -> None:
    screenshots = Path(SCREENSHOTS or tmp_path)
    cluster.ctl("apply", "-f", "-", stdin=SHOP)
    cluster.ctl("rollout", "status", "deployment/shop")
    cluster.ctl("run", "buyer", "--image=python:host", "--restart=Never", "--command", "--", "python3", "-uc", CALLS)
    crash = ("sh", "-c", "echo connecting; echo DATABASE_URL is not set; exit 3")
    cluster.ctl("create", "deployment", "billing", "--image=python:host", "--replicas=2", "--", *crash)
    async with Browser(tmp_path) as browser:
        await sign_in(browser, cluster)
        await browser.sees("billing, 2 pods", "#failing")
        await browser.sees("DATABASE_URL is not set", "#failing")
        await browser.screenshot(screenshots / "phone.png", 390, 844)
        await browser.screenshot(screenshots / "wide.png")
        assert (
            await browser.tab(await browser.run("location.href") + "#/services/default/shop")
            == "You are kubernetes-admin"
        )

        await browser.choose("2 failing.")
        await browser.sees("The filter matches 2 pods:", "#matches")
        await browser.press("Escape")
        await until_async(partial(browser.run, "matches.hidden"), "the filter to be cleared")
        await browser.press("Tab", "/", *"bill")
        # The page is drawn after a delay, and so may still show the three pods that match "b".
        await browser.sees("The filter matches 2 pods:", "#matches")
        await browser.sees("billing", "#matches")
        assert await browser.run("document.querySelectorAll('#nodes .highlighted').length") == 2
        await browser.press("Enter")
        await browser.sees("exited with code 3. Last log line: DATABASE_URL is not set", "#details")
        await browser.choose("deployment billing")
        await browser.sees("Deployment billing has 0 of 2 pods ready", "#details")
        await browser.screenshot(screenshots / "failing.png", is_dark=True)
        await browser.choose("Log")
        await browser.sees("connecting", "#details pre")
        await browser.press("Escape", "/", "Escape")

        await browser.run("location.hash = '#/services/default/shop'")
        await browser.sees("refuses connections to its port 81", "#details")
        await browser.sees(
            "It had connections from 1 client in the last two minutes.\nPod buyer in default: ", "#details"
        )
        await browser.sees("no pod accepted them.\nPod buyer in default: port 81", "#details")
        await browser.screenshot(screenshots / "service.png")

        await browser.run("location.hash = '#/deployments/default/shop/log'")
        await browser.sees("GET /cart", "#details pre")
        await browser.screenshot(screenshots / "log.png")
        await browser.press("/", *"serving")
        await browser.sees("2 of ", "#details .remark")
        assert len(await browser.run("[...new Set([...document.querySelectorAll('.log b')].map(b => b.title))]")) == 2
        seen_at = time.time()

        await browser.choose("Overview")
        await browser.sees("Commands", "#details")
        assert not await browser.run("document.querySelector('.actions button:not(.quiet)')")
        await browser.choose("Allow changes", " ")
        for label, command in CHANGES.items():
            before = cluster.get("deployment", "shop")["spec"]
            await browser.sees(label, "#details")
            await browser.choose(label)
            if label == "Delete":
                await browser.sees("the logs and files of its containers", "#toast")
                await browser.choose("Confirm")
            await browser.sees(f"Done: {command}", "#toast")
            assert before not in [deployment["spec"] for deployment in cluster.get("deployments")["items"]]
            await browser.choose("Revert")
            await browser.sees("Only partly reverted." if label == "Delete" else f"Reverted: {command}", "#toast")
            assert cluster.get("deployment", "shop")["spec"] == before
        await browser.screenshot(screenshots / "changes.png")

        await go_back(browser, seen_at)
        await browser.sees("as it was at", "#details")
        await browser.sees("2 of 2 pods are ready.", "#details")
        await browser.sees("create deployment billing", "#time")
        await browser.run("scrollTo(0, 0)")
        await browser.screenshot(screenshots / "past.png")
        await browser.run("location.hash = '#/pods/default/buyer/log'")
        await browser.sees("Connection refused", "#details pre")
        newest = await browser.run("Date.parse([...document.querySelectorAll('.log time')].at(-1).dateTime)")
        assert newest / 1000 < seen_at + 1
        await browser.choose("Back to now")
        await browser.choose("Overview")
        await browser.sees("allocatable on its node", "#details .chart")
        await browser.screenshot(screenshots / "chart.png")
        assert not [problem for problem in browser.problems if "Failed to load resource" not in problem]

        cluster.ctl("down")
        await browser.sees("The cluster is not responding", "#notice")
        cluster.up()
        cluster.ctl("delete", "deployments,pods", "--all", "--force")
        await browser.sees("no pods yet", "#summary")
        await browser.sees("Live", "#connection")


EXAMPLE = Path(__file__).parents[3] / "examples" / "operator"
COMPOSE = {
    "name": "notes",
    "services": {
        "web": {
            "image": "python:host",
            "command": ["sh", "-c", f"echo '{MARKUP}'; exec python3 -m http.server 8080"],
            "ports": ["8080"],
            "environment": ["PASSWORD=open-sesame"],
            "stop_grace_period": "0s",
        }
    },
}


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_containers_custom_kinds_and_links_to_the_app(cluster: Any, tmp_path: Path) -> None:
    screenshots = Path(SCREENSHOTS or tmp_path)
    (compose := tmp_path / "compose.yaml").write_text(json.dumps(COMPOSE))
    cluster.ctl("compose", "-f", str(compose), "up", "-d")
    cluster.ctl("apply", "-f", "-", stdin=SHOP)
    cluster.ctl("expose", "deployment/shop", "--name=public", "--type=LoadBalancer", "--port=8080")
    cluster.ctl("create", "ingress", "shop", "--rule=shop.localhost/*=shop:80", "--rule=shop.test/*=shop:80")
    cluster.ctl("apply", "-f", str(EXAMPLE))
    cluster.ctl("patch", "crontab/hello", "--type=merge", "-p", json.dumps({"spec": {"cronSpec": f"{MARKUP} * *"}}))
    async with Browser(tmp_path / "profile") as browser:
        await sign_in(browser, cluster)
        await browser.sees("Compose project notes", "#containers")
        for name, section in (("container/notes-web-1", "#containers"), ("service/public", "#services")):
            await browser.sees(cluster.ctl("url", name, "--timeout=60s").strip(), section)
        cluster.ctl("url", "ingress/shop", "--timeout=60s")
        await browser.sees("http://shop.localhost", "#services")
        await browser.screenshot(screenshots / "containers.png", height=1000)
        links = await browser.run("[...document.querySelectorAll('.app-link')].map(link => link.href)")
        assert len(links) == 3, "shop.test does not resolve, so it has no link"

        await browser.run("document.querySelector('#containers li > a').click()")
        await browser.sees("Commands", "#details")
        await browser.choose("Commands")
        await browser.sees(" container stop notes-web-1", "#details")
        await browser.screenshot(screenshots / "container.png")
        await browser.choose("Log")
        await browser.sees(MARKUP, "#details pre")

        await browser.run("location.hash = '#/resources/crontabs.stable.example.com'")
        await browser.sees(f"hello\tdefault\t{MARKUP}", "#resources")
        await browser.choose("hello")
        await browser.sees("crontab in default", "#details")
        await browser.sees("Change history", "#details")
        await browser.screenshot(screenshots / "custom.png", is_dark=True)
        await browser.choose("YAML")
        await browser.sees("kind: CronTab", "#details pre")
        for kind in await browser.run("[...kind.options].map(option => option.value).filter(Boolean)"):
            await browser.run(f"location.hash = '#/resources/{kind}'")
            await until_async(partial(browser.run, f"kind.value === '{kind}' && {IS_LISTED}"), kind)
        assert await browser.run("window.hacked") is None and not await browser.run("document.images[1]")
        assert not [problem for problem in browser.problems if "Failed to load resource" not in problem]

        await sign_in(browser, cluster, "--as=ann", "--as-group=system:masters")
        await browser.run("location.hash = '#/docker//notes-web-1'")
        await browser.sees("This session has no access to the Docker engine.", "#details")
        assert await browser.run("containers.hidden")

        for link in links:
            await browser.navigate("about:blank")
            await until_async(partial(opens, browser, link), link)


@pytest.mark.long
@pytest.mark.timeout(400)
async def test_two_copies_of_an_app_and_a_status_of_ctl_dev_0_2(cluster: Any, tmp_path: Path) -> None:
    screenshots = Path(SCREENSHOTS or tmp_path)
    for namespace, image in (("a", "python:host"), ("b", "Invalid:Name")):
        cluster.ctl("create", "namespace", namespace)
        cluster.ctl("apply", "-n", namespace, "-f", "-", stdin=SHOP.replace("python:host", image))
    cluster.ctl("rollout", "status", "-n", "a", "deployment/shop")
    cluster.ctl("container", "volume", "create", "notes")
    pod = cluster.get("pods", "-n", "a")["items"][0]["metadata"]["name"]
    services = [
        {"name": "web", "state": "ready", "builtAt": time.time(), "buildSeconds": 1.2, "pods": [f"a/{pod}"]},
        {"name": "db", "state": "failed", "error": f"step 2 failed:\n{MARKUP}", "urls": ["127.0.0.1:5432"]},
    ]
    services[0]["urls"] = ["http://127.0.0.1:8080"]
    status = json.dumps({"version": 1, "name": "store", "directory": "/home/me/store", "services": services})
    cluster.ctl("create", "configmap", "-n", "a", "status", f"--from-literal=status={status}")
    cluster.ctl("label", "configmap", "-n", "a", "status", "knarr.dev/dev-status=1")
    async with Browser(tmp_path / "profile") as browser:
        await sign_in(browser, cluster)
        await browser.sees("shop, 2 pods in b", "#failing")
        await browser.sees("2 not ready", "#services [data-health=failing]")
        for section in ("nodes", "services"):
            script = f"[...document.querySelectorAll('#{section} .namespace')].map(heading => heading.textContent)"
            assert (await browser.run(script))[:2] == ["a", "b"]
        for text in ("ago in 1.2 s", f"step 2 failed:\n{MARKUP}", "127.0.0.1:5432"):
            await browser.sees(text, "#dev")
        assert await browser.run("[...document.querySelectorAll('#dev .app-link')].length") == 1
        await browser.screenshot(screenshots / "namespaces.png", height=1300)
        await browser.run("document.querySelector('#dev .logs a').click()")
        await browser.sees("web | Serving HTTP", "#details pre")
        assert not await browser.run("Boolean(document.querySelector('.rebuild'))"), "0.2 takes no requests"
        cluster.ctl("delete", "configmap", "-n", "a", "status")
        await until_async(partial(browser.run, "dev.hidden"), "the end of the project")

        await browser.run("location.hash = '#/resources/deployments'")
        await browser.sees("shop\tb\t0/2", "#resources tr:has([data-health=failing])")
        await browser.screenshot(screenshots / "deployments.png")
        await browser.run("location.hash = '#/resources/host-images'")
        await browser.sees("a/shop", "#resources")
        await browser.screenshot(screenshots / "images.png")
        await browser.run("location.hash = '#/resources/host-volumes'")
        await browser.sees("notes", "#resources")
        assert await browser.run("window.hacked") is None
        assert not [problem for problem in browser.problems if "Failed to load resource" not in problem]


IS_LISTED = "/^(|No objects found.)$/.test(document.querySelector('#resources .remark').textContent)"


async def opens(browser: Browser, url: str) -> bool:
    """Whether the URL leads to Python's file server."""
    await browser.navigate(url)
    return "Directory listing" in await browser.run("document.title")


FOLLOW_LINKS = """
import asyncio, subprocess, sys
from functools import partial
from pathlib import Path
from support.browser import Browser
from support.waiting import until_async

async def opens(browser, url):
    await browser.navigate(url)
    return "Directory listing" in await browser.run("document.title")

async def main():
    async with Browser(Path.home() / "profile") as browser:
        await browser.sign_in(lambda: subprocess.check_output(["ctl", "ui", "--no-browser"], text=True).split()[0])
        for url in sys.argv[1:]:
            await browser.sees(url)
        for link in await browser.run("[...document.querySelectorAll('.app-link')].map(link => link.text)"):
            await browser.navigate("about:blank")
            await until_async(partial(opens, browser, link), link)
            print(link)

asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.timeout(400)
def test_without_root_the_links_are_those_of_ctl_url() -> None:
    with Computer() as host:
        try:
            host.ctl("image", "from-host", "python3", "--tag", "python:host")
            host.ctl("up")
            host.run("ctl", "apply", "-f", "-", input=SHOP)
            host.ctl("expose", "deployment/shop", "--name=front", "--type=LoadBalancer", "--port=8080")
            host.ctl("create", "ingress", "shop", "--rule=shop.localhost/*=shop:80")
            host.ctl("container", "run", "-d", "--name=web", "-p81:8000", "python:host", "python3", "-mhttp.server")
            names = ("service/front", "ingress/shop", "container/web")
            urls = [host.ctl("url", name, "--timeout=60s").strip() for name in names]
            path = f"PYTHONPATH={Path(__file__).parents[2]}"
            assert host.run("env", path, "python", "-c", FOLLOW_LINKS, *urls).stdout.split() == urls
        finally:
            host.ctl("down", "--purge")
