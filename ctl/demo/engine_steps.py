"""The steps of the demo for hosts that forbid Linux namespaces. Such hosts can run Docker containers, but not pods."""

from collections.abc import Sequence

from knarr.ctl.demo.runner import DemoRun, expect
from knarr.ctl.demo.steps import PORT, Step, base_image, build
from knarr.ctl.demo.traffic import http_get

NAMES = ("one", "two")


def run_servers(stage: DemoRun) -> None:
    """Run two web servers that listen on the same port, and check that each answers on its published port."""
    stage.ctl("container", "network", "create", "demo")
    for name in NAMES:
        flags = (f"--name={name}", f"--hostname={name}", "--network=demo", f"--publish=127.0.0.1::{PORT}")
        stage.ctl("container", "run", "-d", *flags, "kubia")
    stage.ctl("container", "ls")
    for name in NAMES:
        _check_response(stage, name)


def _check_response(stage: DemoRun, name: str) -> None:
    port = int(stage.ctl("container", "port", name, str(PORT), shown=False).rpartition(":")[2])

    def request() -> str | None:
        try:
            return http_get("127.0.0.1", port)
        except OSError:  # the server is not listening yet
            return None

    body = stage.until(f"{name} responds", request)
    stage.prompt("curl", f"http://127.0.0.1:{port}")
    stage.show(body)
    expect(body == f"You've hit {name}", f"{name} responded with {body!r}")


def call_by_name(stage: DemoRun) -> None:
    """Check that one container reaches the other by its name."""
    script = f"import urllib.request as web; print(web.urlopen('http://two:{PORT}').read().decode())"
    expect("You've hit two" in stage.ctl("container", "exec", "one", "python3", "-c", script), "two did not respond")


def remove(stage: DemoRun) -> None:
    """Remove the containers, and stop the runtime."""
    stage.ctl("container", "rm", "-f", *NAMES)
    expect(not stage.ctl("container", "ls", "-aq", shown=False), "a container is left")
    stage.ctl("down")


ENGINE_STEPS: Sequence[Step] = (
    Step("make a base image from this host's Python", base_image),
    Step("build an image from a Dockerfile", build),
    Step("run two containers that listen on the same port", run_servers),
    Step("call one container from the other by name", call_by_name),
    Step("remove the containers", remove),
)
