"""``ctl`` against ``kubectl`` on the same cluster: the commands that people type all day."""

import shutil
import subprocess
import sys
import time
from pathlib import Path

from bench.cluster import Cluster, cluster, pods_manifest
from bench.processes import children_cpu_s, version
from bench.report import Row, Section, Skip, median

NAME = "ctl"
PODS = 100
RUNS_PER_ROUND = 7
OTHERS = {
    "get -o yaml": ("get", "pod", "bench-0000", "-o", "yaml"),
    "describe": ("describe", "pod", "bench-0000"),
    "apply": ("apply", "-f", "MANIFEST"),
}
"""Additional commands, for which only the CPU time is reported."""


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    section = Section(
        NAME,
        "Command line",
        facts=(
            f"`get pods` with {PODS} pods, from start to exit, alternating on one cluster of `ctl up`: ctl uses "
            "gRPC, kubectl HTTP, with its discovery cache filled. `--help` does not contact a cluster. CPU is the "
            "client's CPU time; for `get`, `describe` and `apply`, ctl leaves part of the work to the server. "
            "The other commands are about one of the pods."
        ),
    )
    kubectl = _kubectl()
    with cluster() as running:
        running.ctl("create", "-f", "-", text=pods_manifest(PODS))
        (running.state / "bench.json").write_text(pods_manifest(1))
        commands = _commands(running, kubectl)
        for command in commands.values():
            _once(command)  # caches: bytecode, discovery, files
        times: dict[str, list[tuple[float, float]]] = {name: [] for name in commands}
        for _ in range(rounds * RUNS_PER_ROUND):
            for name, command in commands.items():
                times[name].append(_once(command))
    for what in OTHERS:
        ours, theirs = (
            median([cpu for _, cpu in times.get(f"{client} {what}", [])] or [0]) for client in ("ctl", "kubectl")
        )
        section.rows.append(_row(f"{what}, CPU, p50", ours, theirs or None))
    for what, label in (("get", "get pods"), ("help", "--help")):
        ours, our_cpu = zip(*times[f"ctl {what}"], strict=True)
        theirs, their_cpu = zip(*times.get(f"kubectl {what}", []), strict=True) if kubectl else ((), ())
        section.rows.append(_row(f"{label}, p50", median(ours), median(theirs) if theirs else None))
        section.rows.append(_row(f"{label}, CPU, p50", median(our_cpu), median(their_cpu) if theirs else None))
    return section


def _row(label: str, ours: float, theirs: float | None) -> Row:
    peer = f"kubectl {version(kubectl, 'version', '--client')}" if (kubectl := _kubectl()) else "no kubectl"
    return Row(label, "ms", ours, theirs, peer, False)


def _kubectl() -> str | None:
    """Find kubectl, preferring the one installed next to this Python (the ``test`` extra)."""
    bundled = Path(sys.executable).with_name("kubectl")
    return str(bundled) if bundled.exists() else shutil.which("kubectl")


def _commands(running: Cluster, kubectl: str | None) -> dict[str, list[str]]:
    commands = {"ctl get": running.command("get", "pods"), "ctl help": running.command("--help")}
    if kubectl:
        config, cache = running.state / "kubeconfig", running.state / "kubectl-cache"
        commands["kubectl get"] = [kubectl, f"--kubeconfig={config}", f"--cache-dir={cache}", "get", "pods"]
        commands["kubectl help"] = [kubectl, "--help"]
    for name, args in OTHERS.items():
        args = tuple(str(running.state / "bench.json") if word == "MANIFEST" else word for word in args)
        commands[f"ctl {name}"] = running.command(*args)
        if kubectl:
            commands[f"kubectl {name}"] = [*commands["kubectl get"][:3], *args]
    return commands


def _once(command: list[str]) -> tuple[float, float]:
    """Run a command, and return its wall-clock time and CPU time in ms."""
    start, before = time.perf_counter(), children_cpu_s()
    result = subprocess.run(command, capture_output=True, text=True)
    times = (time.perf_counter() - start) * 1e3, (children_cpu_s() - before) * 1e3
    count = result.stdout.count("bench-")
    if result.returncode or (command[-1] == "pods" and count != PODS):
        raise Skip(f"{Path(command[0]).name} get pods returned {count} of {PODS} pods: {result.stderr.strip()}")
    return times
