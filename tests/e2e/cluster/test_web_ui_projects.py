"""A user works on a project of ``ctl dev`` in a real browser."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.browser import PROGRAM, Browser
from support.waiting import until_async

from knarr.ctl.client.context import environment_for

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(400),
    pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed: make test-long installs it"),
]

DOCKERFILE = (
    'FROM python:host\nCOPY version /\nRUN sh /version\nCMD ["sh", "-c", "sh /version; exec python3 -m http.server"]\n'
)
FAILING_BUILD = "python3 -c 'for n in range(300): print(n)'; echo no compiler; exit 1"
CRASHES_ONCE = "if [ -e /data/ran ]; then echo second run; read line; else : >/data/ran; echo first run; exit 1; fi"
SERVICES = {
    "web": {"build": ".", "ports": ["8000"], "stop_grace_period": "0s"},
    "worker-with-a-rather-long-name": {
        "image": "python:host",
        "command": ["sh", "-c", CRASHES_ONCE],
        "volumes": ["data:/data"],
        "restart": "always",
        "stdin_open": True,
        "stop_grace_period": "0s",
    },
}
LAYOUT_HOLDS = """(() => {
  const boxes = (selector) => [...document.querySelectorAll(selector)].map((item) => item.getBoundingClientRect());
  const [sidebar, main, panel] = boxes("header, main, #details");
  const isAligned = new Set(boxes("#dev .status").map(({ left }) => left)).size === 1;
  return isAligned && sidebar.right <= main.left && boxes("#dev li > *").every(({ right }) => right <= panel.left);
})()"""
SHOWS_ERROR = """(() => {
  const log = document.querySelector(".build");
  const [box, error] = [log, log.querySelector(".failure")].map((item) => item.getBoundingClientRect());
  return log.scrollTop > 0 && box.top <= error.top && error.bottom <= box.bottom;
})()"""


@pytest.fixture(params=["pods", "engine"])
def project(request: pytest.FixtureRequest, cluster: Any, tmp_path: Path) -> Iterator[Path]:
    """The directory in which ``ctl dev`` runs. Its output is in ../output, and its process ID in ../pid."""
    (directory := tmp_path / request.param).mkdir()
    (directory / "Dockerfile").write_text(DOCKERFILE)
    (directory / "version").write_text("echo version one")
    (directory / "compose.yaml").write_text(json.dumps({"services": SERVICES, "volumes": {"data": {}}}))
    command = [str(Path(sys.executable).with_name("ctl")), "dev"]
    with (tmp_path / "output").open("w") as output:
        options = {"cwd": directory, "env": environment_for(cluster.state_dir), "stdout": output, "stderr": output}
        if request.param == "pods":
            subprocess.run([command[0], "compose", "convert", "-o", "pods.yaml"], check=True, **options)
            command += ["-f", "pods.yaml"]
        # Under nohup, ctl would inherit an ignored SIGHUP.
        with subprocess.Popen(["env", "--default-signal=HUP", *command], stdin=subprocess.DEVNULL, **options) as dev:
            (tmp_path / "pid").write_text(str(dev.pid))
            yield directory
            dev.terminate()
        subprocess.run([*command, "--down", "--volumes"], check=True, **options)


async def test_logs_builds_and_rebuilds(cluster: Any, project: Path, tmp_path: Path) -> None:
    async def has_printed(*texts: str) -> bool:
        return all(text in (tmp_path / "output").read_text() for text in texts)

    has_rebuilt = partial(has_printed, "Rebuilding web")
    # Chromium aborts the loading of a page when the network interface of a pod appears.
    await until_async(partial(has_printed, "web is ready", "second run"), "the project", 150)
    async with Browser(tmp_path / "profile") as browser:
        await browser.screenshot(tmp_path / "start.png", 1440, 900)
        await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser").split()[0])
        await browser.sees("http://", "#dev")
        await browser.choose("Logs of web")
        await browser.sees("web | version one", "#details .log")
        assert await browser.run("document.querySelectorAll('main .app-link').length") == 1
        assert await browser.run(LAYOUT_HOLDS)

        (project / "version").write_text("echo version two")
        await browser.sees("web | version two", "#details .log")
        assert "not found" not in await browser.run("details.innerText")

        (project / "version").write_text(FAILING_BUILD)
        await browser.sees("The build of web failed.", "#summary")
        await browser.run("document.querySelector('#summary a').click()")
        await browser.sees("no compiler", ".build")
        assert await browser.run(SHOWS_ERROR) and await browser.run(LAYOUT_HOLDS)

        button = "document.querySelector('#details .rebuild')"
        assert await browser.run(f"{button}.disabled")
        await browser.run(f"{button}.disabled = false; {button}.click()")
        await browser.sees("the web UI is read-only", "#toast")
        assert not await has_rebuilt()
        await browser.choose("Allow changes", " ")
        await until_async(partial(browser.run, f"!{button}.title"), "the button")
        await browser.run(f"{button}.click()")
        await until_async(has_rebuilt, "the rebuild")

        (project / "version").write_text("echo version three")
        await browser.choose(project.name)
        for text in ("web | version three", "name | second run"):
            await browser.sees(text, "#details .log")
        log = await browser.run("document.querySelector('#details .log').innerText")
        assert re.findall(r"web \| version (\w+)", log) == ["one", "two", "three"]
        assert re.findall(r"name \| (\w+) run", log) == ["first", "second"]
        assert "build of web" not in await browser.run("summary.innerText")
        assert not [problem for problem in browser.problems if "Failed to load resource" not in problem]


async def test_a_crash_at_the_start_and_a_closed_terminal(cluster: Any, project: Path, tmp_path: Path) -> None:
    await until_async(lambda: "web is ready" in (tmp_path / "output").read_text(), "the project", 150)
    async with Browser(tmp_path / "profile") as browser:
        await browser.sign_in(lambda: cluster.ctl("ui", "--no-browser").split()[0])
        await browser.sees("http://", "#dev")
        await browser.choose("Logs of web")
        await browser.sees("web | version one", "#details .log")
        if project.name == "pods":
            (project / "Dockerfile").write_text('FROM python:host\nCMD ["sh", "-c", "echo crashed; exit 1"]\n')
            await browser.sees("restart 2\n", "#details .log")
            log = await browser.run("document.querySelector('#details .log').innerText")
            runs = " ".join(re.findall(r"crashed|restart \d|missing", log))
            expected = "crashed restart 1 crashed restart 2 crashed( restart 3 crashed)?"
            assert re.fullmatch(expected, runs), log
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGHUP)
        await browser.sees("is not running for this project", "#details")
