"""A published port and Docker's commands at realistic sizes, on knarr with a single user ID and on dockerd."""

import csv
import subprocess
from contextlib import ExitStack

from bench.processes import folder, need, need_root, version, wait_until
from bench.report import Row, Section
from bench.section_docker import Daemon, dockerd_name, start_dockerd
from bench.section_owners import start_with_one_id
from bench.section_sizes import time_steps

NAME = "rootless"
REQUESTS = 40_000
CLIENTS = {"one client": 1, "20 clients": 20}
REDIS = ("redis-server", "--protected-mode", "no", "--save", "")


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("docker", "dockerd", "containerd", "runc", "iptables", "setpriv", "busybox", "redis-server", "redis-benchmark")
    with folder() as path, ExitStack() as stack:
        (path / "project").mkdir()
        knarr, computer = start_with_one_id(stack, path / "knarr")
        dockerd = start_dockerd(stack, path / "docker", "--storage-driver=overlay2")
        computer.ctl("image", "from-host", "busybox", "--tag", "base")
        computer.ctl("image", "from-host", "redis-server", "--tag", "redis:bench")
        knarr.run("docker", "save", "-o", path / "images.tar", "base", "redis:bench")
        dockerd.run("docker", "load", "-i", path / "images.tar")
        hosts = {knarr: computer.pid, dockerd: int((dockerd.base / "pid").read_text())}
        rows = [*_measure_port(hosts, rounds), *time_steps(knarr, dockerd, path, rounds)]
    facts = (
        "knarr runs as a user without subordinate IDs, and dockerd as root with overlay2. Redis "
        f"{version('redis-server', '--version')} is published on 127.0.0.1, and gets {REQUESTS:,} GET requests from "
        "`redis-benchmark`. The other rows repeat [Docker at realistic sizes](#docker-at-realistic-sizes)."
    )
    return Section(NAME, "Docker with a single user ID", rows, facts=facts)


def _measure_port(hosts: dict[Daemon, int], rounds: int) -> list[Row]:
    """Measure Redis on both engines. ``hosts`` maps each engine to a process in the network of its host."""
    for daemon, pid in hosts.items():
        daemon.run("docker", "run", "--detach", "--pull=never", "--publish=127.0.0.1:6379:6379", "redis:bench", *REDIS)
        wait_until(lambda pid=pid: "PONG" in _run_on_host(pid, "redis-cli", "ping"), "Redis")
    rows = []
    for label, clients in CLIENTS.items():
        rates = {daemon: [] for daemon in hosts}
        for number in range(rounds):
            for daemon in reversed(hosts) if number % 2 else hosts:
                flags = "--csv", "-t", "get", "-n", str(REQUESTS), "-c", str(clients)
                [result] = csv.DictReader(_run_on_host(hosts[daemon], "redis-benchmark", *flags).splitlines())
                rates[daemon].append(float(result["rps"]))
        rows.append(
            Row(f"Requests to Redis through a published port, from {label}", "/s", *rates.values(), dockerd_name())
        )
    for daemon in hosts:
        daemon.clear()
    return rows


def _run_on_host(pid: int, *command: str) -> str:
    return subprocess.run(["nsenter", f"--target={pid}", "--net", *command], capture_output=True, text=True).stdout
