"""``ctl`` against ``kubectl`` on the same cluster: the commands that people type all day."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from bench.cluster import CTL, Cluster, cluster, pods_manifest
from bench.processes import version
from bench.report import Row, Section, Skip, median

from knarr.ctl.client import warm

NAME = "ctl"
PODS = 100
RUNS_PER_ROUND = 3
COMMANDS = {
    "get pods": "get pods",
    "get -o yaml": "get pod bench-0000 -o yaml",
    "describe": "describe pod bench-0000",
    "apply": "apply -f MANIFEST",
    "scale": "scale deployment/web --replicas=1",
    "rollout status": "rollout status deployment/web",
    "label": "label --overwrite deployment/web tier=front",
    "exec": "exec deployment/web -- busybox true",
    "events": "events --for=deployment/web",
    "wait": "wait deployment/web --for=condition=Available",
    "create": "create configmap settings --from-literal=a=b --dry-run=server",
    "explain": "explain pod.spec.containers",
    "set": "set env deployment/idle A=b",
    "api-resources": "api-resources",
}


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    if not (kubectl := _kubectl()):
        raise Skip("kubectl is not installed")
    section = Section(
        NAME,
        "Command line",
        facts=(
            "Each figure is the median time from a command's start to its exit, on a knarr cluster with "
            f"{PODS} pods. ctl and kubectl take turns, in {rounds} rounds of {RUNS_PER_ROUND} runs. "
            "kubectl's discovery cache is filled. ctl's background process is already running, except in "
            "the row 'first command'. The manifest for `apply` is a List, which makes kubectl read the "
            "whole OpenAPI document."
        ),
    )
    peer = f"kubectl {version(kubectl, 'version', '--client')}"
    with cluster() as running:
        _prepare(running)
        theirs = [kubectl, f"--kubeconfig={running.state / 'kubeconfig'}", f"--cache-dir={running.state / 'cache'}"]
        for label, line in (*COMMANDS.items(), ("scale, first command", COMMANDS["scale"])):
            words = line.replace("MANIFEST", str(running.state / "bench.json")).split()
            ours = [CTL, f"--state-dir={running.state}", *words]  # with --config too, a write would compare the two
            environment = os.environ | ({warm.VARIABLE: "no"} if "first" in label else {})
            pairs = [
                [_median_ms(command, environment) for command in (ours, [*theirs, *words])] for _ in range(rounds + 1)
            ]
            section.rows.append(Row(label, "ms", *zip(*pairs[1:], strict=True), peer, False))  # round 0 fills caches
    return section


def _prepare(running: Cluster) -> None:
    running.ctl("create", "-f", "-", text=pods_manifest(PODS))
    (running.state / "bench.json").write_text(pods_manifest(1))
    running.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
    running.ctl("create", "deployment", "idle", "--image=busybox:host", "--replicas=0")
    running.ctl("create", "deployment", "web", "--image=busybox:host", "--", "busybox", "sleep", "1d")
    running.ctl("rollout", "status", "deployment/web")


def _kubectl() -> str | None:
    """Find kubectl, preferring the one installed next to this Python (the ``test`` extra)."""
    bundled = Path(sys.executable).with_name("kubectl")
    return str(bundled) if bundled.exists() else shutil.which("kubectl")


def _median_ms(command: list[str], environment: dict[str, str]) -> float:
    times = []
    for _ in range(RUNS_PER_ROUND):
        start = time.perf_counter()
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment)
        times.append((time.perf_counter() - start) * 1e3)
        if result.returncode or (command[-1] == "pods" and result.stdout.count("bench-") != PODS):
            raise Skip(f"{' '.join(command)} failed: {result.stderr.strip()}")
    return median(times)
