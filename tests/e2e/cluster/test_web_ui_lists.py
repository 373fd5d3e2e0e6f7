"""The web UI's headline and lists in a real browser, while the objects in them change.

With ``$KNARR_TEST_SCREENSHOTS``, screenshots are saved in that directory.
"""

import json
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from support.browser import PROGRAM, Browser

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed: make test-long installs it")

CRASH = ["sh", "-c", "echo 'Error: SMTP_HOST is not set'; echo '    at main (app.js:1:1)'; exit 1"]
SLEEP = ["python3", "-c", "import time; time.sleep(1e6)"]
WIDGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
    additionalPrinterColumns: [{name: Size, type: string, jsonPath: .spec.size}]
"""
NAMES = "[...document.querySelectorAll('#resources tbody a')].map(link => link.text)"
FOCUS_AND_SELECTION = "[document.activeElement.textContent, String(getSelection())]"
CUT_OFF = """
[...document.querySelectorAll('#resources :is(th, td)')]
  .filter(cell => cell.getBoundingClientRect().right > innerWidth).map(cell => cell.textContent)
"""


@pytest.fixture
async def browser(cluster: Any, tmp_path: Path) -> AsyncIterator[Browser]:
    async with Browser(tmp_path / "profile") as browser:
        await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser").split()[0])
        yield browser
        assert not [problem for problem in browser.problems if '"source": "network"' not in problem]


async def save_screenshots(browser: Browser, name: str) -> None:
    if directory := os.environ.get("KNARR_TEST_SCREENSHOTS"):
        for scheme in ("light", "dark"):
            for width in (390, 1280):
                await browser.screenshot(Path(directory, f"{name}-{scheme}-{width}.png"), width, 900, scheme == "dark")


async def focus_and_select(browser: Browser, selector: str) -> None:
    await browser.run(f"(e => (e.focus(), getSelection().selectAllChildren(e)))(document.querySelector({selector!r}))")


async def test_the_headline_counts_every_pod_and_container(cluster: Any, browser: Browser, tmp_path: Path) -> None:
    services = {
        name: {"image": "python:host", "command": command, "stop_grace_period": "0s"}
        for name, command in {"db": SLEEP, "mailer": CRASH, "web": SLEEP}.items()
    }
    compose = tmp_path / "compose.yaml"
    compose.write_text(json.dumps({"name": "shop", "services": services}))
    cluster.ctl("compose", "-f", str(compose), "up", "-d")
    cluster.ctl("container", "stop", "shop-db-1")
    pods = {"api": SLEEP, "billing-with-a-name-that-is-wider-than-the-screen": CRASH, "migration": ["sh", "-c", ":"]}
    for name, command in pods.items():
        cluster.ctl("run", name, "--image=python:host", "--restart=Never", "--command", "--", *command)

    await browser.sees("3 pods: 1 ready, 1 failing, 1 completed.", "#summary")
    await browser.sees("3 containers: 1 ready, 1 failing, 1 stopped.", "#summary")
    await browser.sees("shop-mailer-1 in Compose project shop", "#failing")
    for card in ("billing", "mailer"):
        await browser.sees("Error: SMTP_HOST is not set", f"#failing .log-line[href*={card}]")
    await save_screenshots(browser, "headline")

    await focus_and_select(browser, "#containers a[href*=web]")
    cluster.ctl("container", "rm", "shop-db-1")
    await browser.sees("2 containers: 1 ready, 1 failing.", "#summary")
    assert await browser.run(FOCUS_AND_SELECTION) == ["web-1", "web-1"]

    await browser.run("location.hash = '#/resources/pods'")
    await browser.sees("exited with code 1", "#resources")
    await save_screenshots(browser, "pods")
    await browser.resize(360, 800)
    assert await browser.run(CUT_OFF) == []

    await browser.choose("Dashboard")
    await browser.choose("1 failing.")
    await browser.sees("The filter matches one pod and one container:", "#matches")
    cluster.ctl("delete", "pods", "--all", "--force")


async def test_the_service_of_a_workload_at_zero_is_stopped(cluster: Any, browser: Browser) -> None:
    cluster.ctl("create", "deployment", "idle", "--image=python:host", "--replicas=0")
    cluster.ctl("expose", "deployment", "idle", "--port=80")
    await browser.sees("idle", ":has(> .endpoints[data-health=stopped])")
    cluster.ctl("delete", "deployment", "idle")
    await browser.sees("idle", ":has(> .endpoints[data-health=failing])")
    cluster.ctl("delete", "service", "idle")


async def test_a_sorted_list_keeps_the_focus_and_the_selection(cluster: Any, browser: Browser) -> None:
    def apply(name: str, size: str, ready: str = "True") -> None:
        widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": size}}
        status = {"conditions": [{"type": "Ready", "status": ready, "message": "no such bucket"}]}
        cluster.ctl("apply", "-f", "-", stdin=json.dumps({**widget, "status": status}))

    cluster.ctl("apply", "-f", "-", stdin=WIDGETS)
    cluster.ctl("wait", "--for=condition=Established", "crd/widgets.example.com")
    for name, size in {"large": "2Gi", "medium": "900Mi", "small": "30Mi"}.items():
        apply(name, size)
    await browser.run("location.hash = '#/resources/widgets.example.com'")
    await browser.sees("small", "#resources")
    await browser.choose("Size")
    assert await browser.run(NAMES) == ["small", "medium", "large"]
    await browser.press("Enter")
    assert await browser.run(NAMES) == ["large", "medium", "small"]
    await browser.sees("Size", "[aria-sort=descending]")

    await focus_and_select(browser, "#resources a[href$=small]")
    apply("added", "1Gi")
    cluster.ctl("delete", "widget", "medium")
    apply("small", "5Gi", ready="False")
    await browser.sees("Ready=False: no such bucket", "#resources tr:has([data-health=failing])")
    assert await browser.run(NAMES) == ["small", "large", "added"]
    assert await browser.run(FOCUS_AND_SELECTION) == ["small", "small"]
    await save_screenshots(browser, "sorted")
