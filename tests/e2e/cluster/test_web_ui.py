"""The web UI in a real browser: a user finds out why a pod is pending or failing, and uses a terminal.

With ``$KNARR_TEST_SCREENSHOTS``, the screenshots stay in that directory.
"""

import asyncio
import os
import time
from pathlib import Path
from typing import Any

import pytest
from browser import PROGRAM, Browser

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
async def test_the_web_ui_shows_why_a_pod_is_pending(cluster: Any, tmp_path: Path) -> None:
    cluster.ctl("apply", "-f", "-", stdin=OBJECTS)
    cluster.ctl("wait", "--for=condition=Ready", "pod/web")
    async with Browser(tmp_path) as browser:
        await sign_in(browser, cluster)
        await browser.sees("One pod is running on one node. One is pending.", "#summary")
        seen_at = time.time()
        assert await browser.run("location.hash") == "", "the secret is out of the address"

        await browser.run("document.querySelector('#waiting a').click()")
        await browser.sees("has insufficient cpu: the pod requests 640", "#story")
        await browser.sees("--requests=cpu=", "#story .next")
        await browser.sees("one ready pod", "#ways")

        for text, time_s in (("yesterday", seen_at - 86400), ("today", time.time())):
            cluster.ctl("create", "-f", "-", stdin=WARNING % (text, text, time.strftime("%FT%TZ", time.gmtime(time_s))))
        await browser.sees("service front today", "#news")
        assert "yesterday" not in await browser.run("news.innerText")

        await browser.run("location.hash = '#/pods/default/web/log'")
        await browser.sees(f"hello from the pod {MARKUP}", "#story pre")
        assert await browser.run("window.hacked") is None and not await browser.run("document.images[1]")

        await browser.run("location.hash = '#/pods/default/web/terminal'")
        await browser.sees("#", ".rows")
        await browser.press(*"echo $((6*7))", "Enter")
        await browser.sees("\n42\n", ".rows")

        cluster.ctl("delete", "pod", "web", "--force")
        await browser.run("location.hash = '#/pods/default/web'")
        await browser.sees("The object was deleted.", "#story")
        assert not [problem for problem in browser.problems if "ERR_NETWORK_CHANGED" not in problem]

        await browser.call("Page.addScriptToEvaluateOnNewDocument", source="delete window.WebSocket")
        await sign_in(browser, cluster)
        await browser.sees("This browser does not support WebSockets", "#notice")
        cluster.ctl("delete", "pod", "heavy")
        await browser.sees("no pods yet", "#summary")

        await browser.sees("Time", "#time")
        await go_back(browser, seen_at)
        await browser.sees("One pod is running on one node. One is pending.", "#summary")
        await browser.run("location.hash = '#/pods/default/heavy'")
        await browser.sees("The pod cannot be scheduled: the only node has insufficient CPU.", "#story")
        await browser.run("location.hash = '#/pods/default/heavy/yaml'")
        await browser.sees("\nmetadata:\n  name: heavy\n", "#story pre")
        await browser.sees("kind: Pod\n", "#story pre")
        await browser.run("back.click()")
        await browser.sees("no pods yet", "#summary")
        await browser.sees("No object with this name exists.", "#story")


async def sign_in(browser: Browser, cluster: Any) -> None:
    """Open the web UI. Chromium aborts loading if a network interface appears meanwhile, so retry in that case."""
    for _ in range(10):
        await browser.call("Page.navigate", url="about:blank")
        await browser.call("Page.navigate", url=cluster.ctl("ui", "--no-browser").split()[0])
        for _ in range(100):
            if await browser.run("document.getElementById('leave')?.title"):
                return
            await asyncio.sleep(0.1)
    pytest.fail(f"the page does not sign in: {browser.problems}")


async def go_back(browser: Browser, time_s: float) -> None:
    """Move the slider second by second, until it shows a time that is not after this one."""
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
    "Scale to 3": "ctl scale deployment/shop --replicas=3",
    "Undo": "ctl undo deployment/shop",
    "Restart": "ctl rollout restart deployment/shop",
    "Delete": "ctl delete deployment/shop",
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
        await browser.photograph(screenshots / "phone.png", 390, 844)
        await browser.photograph(screenshots / "wide.png")
        assert (
            await browser.tab(await browser.run("location.href") + "#/services/default/shop")
            == "You are kubernetes-admin"
        )

        await browser.choose("2 are failing.")
        await browser.sees("The filter matches 2 pods:", "#matches")
        await browser.press("Escape", "Tab", "/", *"bill")
        await browser.sees("billing", "#matches")
        assert await browser.run("document.querySelectorAll('#fleet .chosen').length") == 2
        await browser.press("Enter")
        await browser.sees("exited with code 3. Last log line: DATABASE_URL is not set", "#story")
        await browser.choose("deployment billing")
        await browser.sees("Deployment billing has 0 of 2 pods ready", "#story")
        await browser.photograph(screenshots / "failing.png", is_dark=True)
        await browser.choose("Log")
        await browser.sees("connecting", "#story pre")
        await browser.press("Escape", "/", "Escape")

        await browser.run("location.hash = '#/services/default/shop'")
        await browser.sees("refuses connections to its port 81", "#story")
        await browser.sees(
            "It had connections from 1 client in the last two minutes.\nPod buyer in default: ", "#story"
        )
        await browser.sees("no pod accepted them.\nPod buyer in default: port 81", "#story")
        await browser.photograph(screenshots / "service.png")

        await browser.run("location.hash = '#/deployments/default/shop/log'")
        await browser.sees("GET /cart", "#story pre")
        await browser.photograph(screenshots / "log.png")
        await browser.press("/", *"serving")
        await browser.sees("2 of ", "#story .remark")
        assert len(await browser.run("[...new Set([...document.querySelectorAll('.log b')].map(b => b.title))]")) == 2
        seen_at = time.time()

        await browser.choose("Overview")
        await browser.sees("Commands", "#story")
        assert not await browser.run("document.querySelector('.actions button:not(.quiet)')")
        await browser.choose("Allow changes", " ")
        for label, command in CHANGES.items():
            before = cluster.get("deployment", "shop")["spec"]
            await browser.sees(label, "#story")
            await browser.choose(label)
            await browser.sees(f"Done: {command}", "#done")
            assert before not in [deployment["spec"] for deployment in cluster.get("deployments")["items"]]
            await browser.choose("Revert")
            await browser.sees(f"Reverted: {command}", "#done")
            assert cluster.get("deployment", "shop")["spec"] == before
        await browser.photograph(screenshots / "changes.png")

        await go_back(browser, seen_at)
        await browser.sees("as it was at", "#story")
        await browser.sees("2 of 2 pods are ready.", "#story")
        await browser.sees("create deployment billing", "#time")
        await browser.run("scrollTo(0, 0)")
        await browser.photograph(screenshots / "past.png")
        await browser.run("location.hash = '#/pods/default/buyer/log'")
        await browser.sees("Connection reset", "#story pre")
        newest = await browser.run("Date.parse([...document.querySelectorAll('.log time')].at(-1).dateTime)")
        assert newest / 1000 < seen_at + 1
        await browser.choose("Back to now")
        await browser.choose("Overview")
        await browser.sees("allocatable on its node", "#story .chart")
        await browser.photograph(screenshots / "chart.png")
        assert not [problem for problem in browser.problems if "Failed to load resource" not in problem]

        cluster.ctl("down")
        await browser.sees("The cluster is not responding", "#notice")
        cluster.up()
        cluster.ctl("delete", "deployments,pods", "--all", "--force")
        await browser.sees("no pods yet", "#summary")
        await browser.sees("Live", "#link")
