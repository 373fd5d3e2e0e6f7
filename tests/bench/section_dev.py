"""The edit loop: the time from saving a file until a Service returns the change, for ``ctl dev`` and Tilt."""

import json
import os
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from bench.cluster import Cluster, cluster
from bench.processes import folder, need, process, version, wait_until
from bench.report import Row, Section, Skip, by_round

NAME = "dev"
SAVES = 2
"""Of each kind, in each round."""
PAUSE_S = 1.0
TIMEOUT_S = 60
SERVER = """
import http.server, pathlib, signal, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(pathlib.Path(self.path).read_bytes())

    def log_message(self, *_):
        pass

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""
DOCKERFILE = 'FROM python:host\nCOPY server.py /\nCOPY site /site\nCOPY built /\nCMD ["python3", "/server.py"]\n'
WATCH = [{"path": "site", "action": "sync", "target": "/site"}, {"path": "built", "action": "rebuild"}]
TILTFILE = """
analytics_settings(False)
version_settings(check_updates=False)
allow_k8s_contexts(k8s_context())
k8s_yaml("web.json")
docker_build("tilt", ".", live_update=[fall_back_on("built"), sync("site", "/site")])
"""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need("tilt", "kubectl")
    peer = f"Tilt {version('tilt', 'version')}"
    facts = (
        "`ctl dev` and Tilt each deploy one replica of a Python web server to the same knarr cluster, using "
        "knarr's image builder. After a file is saved, a client polls the Service every 10 ms until it sees "
        "the change. A sync copies one file, using `develop.watch` or Tilt's `live_update`. A rebuild "
        "changes the last of three COPY steps, and replaces the pod. The build copies three files, which take less "
        "than 1 kB in total. Tilt uses `docker_build`, so it pushes "
        f"each image to the local registry. The tools run one after the other, with {SAVES} saves of each "
        "kind per round."
    )
    with cluster() as instance, folder() as path:
        instance.ctl("image", "from-host", "python3", "--tag", "python:host")
        lines = (line.removeprefix("export ").split("=", 1) for line in instance.ctl("env").splitlines())
        environment = {name: value for name, value in lines if name in ("DOCKER_HOST", "KUBECONFIG")}
        environment |= {"HOME": str(path), "TILT_DISABLE_ANALYTICS": "1", "DO_NOT_TRACK": "1"}
        commands = {"knarr": instance.command("dev", "-f", "web.json"), "tilt": ["tilt", "up", "--stream", "--port=0"]}
        ours, theirs = (_measure(instance, path / name, commands[name], environment, rounds) for name in commands)
    rows = [
        Row(
            f"Time until a saved file is served, using {method}",
            "ms",
            by_round(ours[kind], rounds),
            by_round(theirs[kind], rounds),
            peer,
            False,
        )
        for kind, method in (("sync", "file sync"), ("rebuild", "an image rebuild"))
    ]
    return Section(NAME, "Edit loop", rows, facts=facts)


def _measure(
    instance: Cluster, directory: Path, command: Sequence[str], environment: dict[str, str], rounds: int
) -> dict[str, list[float]]:
    """Run a tool on a new project, and return the times of its syncs and rebuilds in ms."""
    _write_project(directory)
    log = directory.with_suffix(".log")
    with process(["env", f"--chdir={directory}", *command], log, environment) as child:
        lookup = instance.command("get", "service", directory.name, "-o", "jsonpath={.spec.clusterIP}")
        wait_until(lambda: subprocess.run(lookup, capture_output=True).stdout, "the Service", child, log)
        url = f"http://{subprocess.check_output(lookup, text=True)}:8000"
        wait_until(lambda: fetch(f"{url}/built") == "first", "the first pod", child, log)
        times: dict[str, list[float]] = {"sync": [], "rebuild": []}
        for _ in range(SAVES * rounds + 1):
            for kind, name in (("sync", "site/page"), ("rebuild", "built")):
                time.sleep(PAUSE_S)  # until the tool is idle again
                times[kind].append(_save(directory / name, f"{url}/{name}", log))
    return {kind: samples[1:] for kind, samples in times.items()}


def _save(path: Path, url: str, log: Path) -> float:
    text = os.urandom(8).hex()
    start = time.perf_counter()
    path.write_text(text)
    while fetch(url) != text:
        if time.perf_counter() > start + TIMEOUT_S:
            raise Skip(f"{path} was not served: {log.read_text()[-500:]}")
        time.sleep(0.01)
    return (time.perf_counter() - start) * 1e3


def fetch(url: str) -> str:
    with suppress(OSError, HTTPException), build_opener(ProxyHandler({})).open(url, timeout=0.2) as response:
        return str(response.read().decode())
    return ""


def _write_project(directory: Path) -> None:
    """The objects and the image are named after the directory."""
    name = directory.name
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": name, "image": name}]}}
    specs = {
        ("apps/v1", "Deployment"): {"selector": {"matchLabels": labels}, "template": template},
        ("v1", "Service"): {"selector": labels, "ports": [{"port": 8000}]},
    }
    items = [{"apiVersion": v, "kind": k, "metadata": {"name": name}, "spec": spec} for (v, k), spec in specs.items()]
    files = {
        "server.py": SERVER,
        "site/page": "first",
        "built": "first",
        "Dockerfile": DOCKERFILE,
        "Tiltfile": TILTFILE,
    }
    files["web.json"] = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    files["compose.yaml"] = json.dumps({"services": {name: {"build": ".", "image": name, "develop": {"watch": WATCH}}}})
    (directory / "site").mkdir(parents=True)
    for file, text in files.items():
        (directory / file).write_text(text)
