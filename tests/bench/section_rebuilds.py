"""``ctl image build`` and ``ctl dev`` with a large project, against Docker's clients on dockerd."""

import json
import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.cluster import cluster
from bench.processes import folder, need, process, version, wait_until
from bench.report import Row, Section, Skip, median
from bench.section_dev import fetch
from bench.section_docker import dockerd_name, start_dockerd
from bench.section_sizes import FILES, write_project

from knarr.linux.libc import syscall

NAME = "rebuilds"
PORT = 28080
REPEATS = 3
PAUSE_S = 3.0
TIMEOUT_S = 600
BUILD = ("build", "--quiet", "--file=two-stages.Dockerfile", "--tag=two-stages", ".")
SERVICE = {
    "build": {"context": ".", "dockerfile": "two-stages.Dockerfile"},
    "command": ["busybox", "httpd", "-f", "-h", "/app"],
    "stop_signal": "SIGKILL",
    "ports": [f"127.0.0.1:{PORT}:80"],
    "develop": {"watch": [{"path": ".", "action": "rebuild"}]},
}
LABELS = (
    f"Time for the first two-stage build of {FILES:,} files with `ctl image build`",
    "Time to repeat that build after editing one file",
    f"Time until a saved file is served, if `ctl dev` must rebuild a project of {FILES:,} files",
    "Time until that project is served when `ctl dev` starts again without a change",
)


@dataclass(frozen=True)
class Tools:
    """The commands of one side, and a process in the network namespace where it publishes ports."""

    build: list[str]
    compose: list[str]
    watch: list[str]
    start: list[str]
    pid: int


def run(rounds: int, seconds: float) -> Section:
    """Time both sides, with a new project in each round. Raises Skip."""
    need("docker", "dockerd", "containerd", "runc", "iptables", "busybox")
    with folder() as path, cluster() as instance, ExitStack() as stack:
        (path / "project").mkdir()
        daemon = start_dockerd(stack, path / "docker", "--storage-driver=overlay2")
        instance.ctl("image", "from-host", "busybox", "--tag=base")
        instance.ctl("image", "save", f"--output={path}/base.tar", "base")
        daemon.run("docker", "load", f"--input={path}/base.tar")
        ctl = instance.command
        docker = ["env", f"DOCKER_HOST=unix://{daemon.base}/docker.sock", "docker"]
        compose = [*docker, "compose"]
        pid = int((daemon.base / "pid").read_text())
        sides = [
            (Tools(ctl("image", *BUILD), ctl("compose"), ctl("dev"), ctl("dev"), os.getpid()), ours := []),
            (Tools([*docker, *BUILD], compose, [*compose, "watch"], [*compose, "up", "--build"], pid), theirs := []),
        ]
        for number in range(rounds):
            project = path / f"project{number}"
            write_project(project, random.Random(number))
            (project / "compose.yaml").write_text(json.dumps({"services": {"app": SERVICE}}))
            for tools, results in sides:
                with ThreadPoolExecutor(1) as thread:  # only this thread enters the network namespace
                    results.append(thread.submit(_measure, tools, project).result())
            sides.reverse()
    rows = [
        Row(label, "s", [row[index] for row in ours], [row[index] for row in theirs], dockerd_name(), False)
        for index, label in enumerate(LABELS)
    ]
    facts = (
        "The project and its two-stage Dockerfile are those of the previous section. On dockerd with overlay2, the "
        "commands are `docker build`, `docker compose watch` and `docker compose up --build`, with Compose "
        f"{version('docker', 'compose', 'version')}. Both tools watch the whole project, and run BusyBox's web server, "
        "whose published port a client polls every 10 ms. The container is stopped before each new start. Except for "
        f"the first build, a round gives the median of {REPEATS} measurements."
    )
    return Section(NAME, "Rebuilds of a large project", rows, facts=facts)


def _measure(tools: Tools, project: Path) -> list[float]:
    """Return the seconds for each of the labels."""
    with Path(f"/proc/{tools.pid}/ns/net").open() as namespace:
        syscall("setns", namespace.fileno(), 0)
    log = project.with_suffix(f".{tools.pid}.log")
    builds, saves, starts = [], [], []
    for _ in range(REPEATS + 1):
        with _timed(builds):
            _edit(project)
            subprocess.run(tools.build, cwd=project, check=True, stdout=subprocess.DEVNULL)
    with process(["env", f"--chdir={project}", *tools.watch], log) as child:
        _wait_until_served(project, child, log)
        wait_until(lambda: "Watch" in log.read_text(), "the watch", child, log)
        for _ in range(REPEATS):
            with _timed(saves):
                _edit(project)
                _wait_until_served(project, child, log)
    for _ in range(REPEATS):
        subprocess.run([*tools.compose, "stop"], cwd=project, check=True, capture_output=True)
        with ExitStack() as running, _timed(starts):
            child = running.enter_context(process(["env", f"--chdir={project}", *tools.start], log))
            _wait_until_served(project, child, log)
    subprocess.run([*tools.compose, "down"], cwd=project, check=True, capture_output=True)
    return [builds[0], median(builds[1:]), median(saves), median(starts)]


@contextmanager
def _timed(samples: list[float]):
    """Let the disk and the tools come to rest, and then append the duration of the block to ``samples``."""
    os.sync()
    time.sleep(PAUSE_S)
    start = time.perf_counter()
    yield
    samples.append(time.perf_counter() - start)


def _edit(project: Path) -> None:
    (project / "index.js").write_text(os.urandom(8).hex())


def _wait_until_served(project: Path, child: subprocess.Popen, log: Path) -> None:
    text = (project / "index.js").read_text()
    deadline = time.monotonic() + TIMEOUT_S
    while fetch(f"http://127.0.0.1:{PORT}/bundle.js") != text:
        if child.poll() is not None or time.monotonic() > deadline:
            raise Skip(f"the project was not served: {log.read_text()[-500:]}")
        time.sleep(0.01)
