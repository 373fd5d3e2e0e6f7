"""A published port and Docker's commands at realistic sizes, on knarr with a single user ID and on dockerd."""

import csv
import subprocess
from contextlib import ExitStack

from bench.processes import folder, need, need_root, version, wait_until
from bench.report import Row, Section
from bench.section_docker import Daemon, in_turn, rows_beside_dockerd, start_dockerd
from bench.section_owners import ABOUT_PTRACE, start_with_one_id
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
        computers = start_with_one_id(stack, path)
        (knarr, computer), *_ = computers.items()
        dockerd = start_dockerd(stack, path / "docker", "--storage-driver=overlay2")
        computer.ctl("image", "from-host", "busybox", "--tag", "base")
        computer.ctl("image", "from-host", "redis-server", "--tag", "redis:bench")
        knarr.run("docker", "save", "-o", path / "images.tar", "base", "redis:bench")
        hosts = {daemon: computer.pid for daemon, computer in computers.items()}
        hosts[dockerd] = int((dockerd.base / "pid").read_text())
        for daemon in hosts.keys() - {knarr}:
            daemon.run("docker", "load", "-i", path / "images.tar")
        rows = [*_measure_port(hosts, rounds), *time_steps([*hosts], path, rounds)]
    facts = (
        "knarr runs as a user without subordinate IDs, and dockerd as root with overlay2. Redis "
        f"{version('redis-server', '--version')} is published on 127.0.0.1, and gets {REQUESTS:,} GET requests from "
        "`redis-benchmark`. The other rows repeat [Docker at realistic sizes](#docker-at-realistic-sizes). "
        f"{ABOUT_PTRACE}"
    )
    return Section(NAME, "Docker with a single user ID", rows, facts=facts)


def _measure_port(hosts: dict[Daemon, int], rounds: int) -> list[Row]:
    """Measure Redis on each engine. ``hosts`` maps each engine to a process in the network of its host."""
    for daemon, pid in hosts.items():
        daemon.run("docker", "run", "--detach", "--pull=never", "--publish=127.0.0.1:6379:6379", "redis:bench", *REDIS)
        wait_until(lambda pid=pid: "PONG" in _run_on_host(pid, "redis-cli", "ping"), "Redis")
    rows = []
    for label, clients in CLIENTS.items():
        rates = {daemon: [] for daemon in hosts}
        for number in range(rounds):
            for daemon in in_turn([*hosts], number):
                flags = "--csv", "-t", "get", "-n", str(REQUESTS), "-c", str(clients)
                [result] = csv.DictReader(_run_on_host(hosts[daemon], "redis-benchmark", *flags).splitlines())
                rates[daemon].append(float(result["rps"]))
        measure = f"Requests to Redis through a published port, from {label}"
        rows += rows_beside_dockerd(measure, "/s", rates, higher_is_better=True)
    for daemon in hosts:
        daemon.clear()
    return rows


def _run_on_host(pid: int, *command: str) -> str:
    return subprocess.run(["nsenter", f"--target={pid}", "--net", *command], capture_output=True, text=True).stdout
