"""The first start of a Compose project with builds: ``ctl dev``, and ``docker compose up`` on dockerd."""

import json
import os
import re
import signal
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from bench.cluster import Cluster, cluster
from bench.processes import folder, need, version
from bench.report import Row, Section, Skip
from bench.section_docker import Daemon, dockerd_name, start_dockerd

NAME = "project"
DEPENDENCIES = {"db": [], "cache": [], "api": ["db", "cache"], "worker": ["db"], "web": ["api"], "docs": []}
PORTS = {"api": 28_081, "web": 28_082}
FILES = 40
DOCKERFILE = """\
FROM base
WORKDIR /app
COPY requirements .
RUN mkdir deps && sort requirements >deps/installed
COPY src src
RUN cat src/* | sha256sum >index.html
CMD ["httpd", "-f", "-p", "8000"]
"""
READY = re.compile(r"^service (\w+) is ready\b")


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need("docker", "dockerd", "containerd", "runc", "iptables", "busybox")
    facts = (
        f"The project has {len(DEPENDENCIES)} services. Each is built with two COPY and two RUN steps, from "
        f"{FILES} source files that are new in each round and take about 170 kB in total. "
        "The dependencies are three levels deep, two "
        "services publish a port, and one has a volume. There are no health checks, because their intervals "
        "would dominate the result. `ctl dev` is timed until it reports that all services are ready. It is "
        "compared with `docker compose up --build --wait`, using buildx "
        f"{version('docker', 'buildx', 'version')}. The cluster and dockerd are already running, and have "
        "the base image. The first round is not measured."
    )
    with cluster() as instance, folder() as path, ExitStack() as stack:
        project = path / "project"
        project.mkdir()
        dockerd = start_dockerd(stack, path / "docker")
        instance.ctl("image", "from-host", "busybox", "--tag", "base")
        instance.ctl("image", "save", "-o", str(path / "base.tar"), "base")
        dockerd.run("docker", "load", "-i", path / "base.tar")
        samples = [(_knarr(instance, project), _docker(dockerd, project)) for _ in range(rounds + 1)][1:]
    ours, theirs = zip(*samples, strict=True)
    row = Row("Time to build and start six Compose services", "s", ours, theirs, dockerd_name(), False)
    return Section(NAME, "First start of a project", [row], facts=facts)


def _knarr(instance: Cluster, project: Path) -> float:
    _write_project(project)
    waiting = {*DEPENDENCIES}
    line = ""
    start = time.monotonic()
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(instance.command("dev"), cwd=project, text=True, **streams) as child:
        try:
            for line in child.stdout:
                waiting -= {*READY.findall(line)}
                if not waiting or line.startswith("error"):
                    break
            duration_s = time.monotonic() - start
        finally:
            child.send_signal(signal.SIGINT)
            child.communicate()
    if waiting:
        raise Skip(f"ctl dev: {line}")
    subprocess.run(instance.command("dev", "--down", "--volumes"), cwd=project, check=True, capture_output=True)
    return duration_s


def _docker(dockerd: Daemon, project: Path) -> float:
    _write_project(project)
    duration_ms = dockerd.run("docker", "compose", "up", "--build", "--wait")
    dockerd.run("docker", "compose", "down", "--volumes")
    return duration_ms / 1e3


def _write_project(directory: Path) -> None:
    services = {}
    for name, dependencies in DEPENDENCIES.items():
        (directory / name / "src").mkdir(parents=True, exist_ok=True)
        (directory / name / "Dockerfile").write_text(DOCKERFILE)
        for number, file in enumerate([*(f"src/{number}.txt" for number in range(FILES)), "requirements"], 1):
            (directory / name / file).write_text(os.urandom(100 * number).hex("\n", 20))
        services[name] = {"build": name, "depends_on": dependencies, "expose": [8000], "stop_grace_period": "1s"}
    for name, port in PORTS.items():
        services[name]["ports"] = [f"127.0.0.1:{port}:8000"]
    services["db"]["volumes"] = ["data:/data"]
    (directory / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
