"""``ctl`` against ``kubectl`` on the same cluster: the commands that people type all day."""

import itertools
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from bench.cluster import Cluster, cluster, pods_manifest
from bench.processes import version
from bench.report import Row, Section, Skip, median

from knarr.ctl.client import warm

NAME = "ctl"
PODS = 100
RUNS_PER_ROUND = 3
SCALE = "scale deployment/web --replicas=1"
WITHOUT_BACKGROUND = "run `scale` without ctl's background process"
COMMANDS = {
    "list the pods (`get pods`)": "get pods",
    "print a pod as YAML (`get -o yaml`)": "get pod bench-0000 -o yaml",
    "describe a pod (`describe`)": "describe pod bench-0000",
    "apply a manifest with one pod (`apply`)": "apply -f MANIFEST",
    "scale a Deployment to the size that it already has (`scale`)": SCALE,
    "check a finished rollout (`rollout status`)": "rollout status deployment/web",
    "label a Deployment (`label`)": "label --overwrite deployment/web tier=NUMBER",
    "run `true` in a pod (`exec`)": "exec deployment/web -- busybox true",
    "list a Deployment's events (`events`)": "events --for=deployment/web",
    "wait for a condition that is already met (`wait`)": "wait deployment/web --for=condition=Available",
    "create a ConfigMap as a dry run (`create`)": "create configmap settings --from-literal=a=b --dry-run=server",
    "show a field's documentation (`explain`)": "explain pod.spec.containers",
    "set a Deployment's environment variable (`set env`)": "set env deployment/idle A=NUMBER",
    "list the resource types (`api-resources`)": "api-resources",
    WITHOUT_BACKGROUND: SCALE,
}
"""The arguments of each command, by the words that follow "Time to" in its label."""
NUMBERS = itertools.count()
"""The values that replace NUMBER in a command. Each run needs a new one, or the API server would store nothing."""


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
            "kubectl's discovery cache is filled. For `get`, `describe` and `apply`, the API server does the work. ctl "
            "runs the other commands in a preloaded background process, except in the last row, which shows the cost "
            "of a first command. The manifest for `apply` is a List, which makes kubectl read the whole OpenAPI "
            "document."
        ),
    )
    peer = f"kubectl {version(kubectl, 'version', '--client')}"
    with cluster() as running:
        _prepare(running)
        theirs = [kubectl, f"--kubeconfig={running.state / 'kubeconfig'}", f"--cache-dir={running.state / 'cache'}"]
        for label, line in COMMANDS.items():
            words = line.replace("MANIFEST", str(running.state / "bench.json")).split()
            ours = running.command(*words)
            environment = os.environ | ({warm.VARIABLE: "no"} if label == WITHOUT_BACKGROUND else {})
            pairs = [
                [_median_ms(command, environment) for command in (ours, [*theirs, *words])] for _ in range(rounds + 1)
            ]
            figures = zip(*pairs[1:], strict=True)  # round 0 fills caches
            section.rows.append(Row(f"Time to {label}", "ms", *figures, peer, False))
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
        words = [word.replace("NUMBER", str(next(NUMBERS))) for word in command]
        start = time.perf_counter()
        result = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment)
        times.append((time.perf_counter() - start) * 1e3)
        if result.returncode or (command[-1] == "pods" and result.stdout.count("bench-") != PODS):
            raise Skip(f"{' '.join(command)} failed: {result.stderr.strip()}")
    return median(times)
