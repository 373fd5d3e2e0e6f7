"""The state of a namespace, for the report of a failed test."""

import json
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

Run = Callable[..., "subprocess.CompletedProcess[str]"]
LOG_LINES, EVENTS_MAX, PODS_MAX = 20, 30, 8
CONCURRENCY = 4


def diagnose(run: Run, namespace: str, has_logs: bool) -> str:
    """Run ``ctl why``, ``get pods``, ``events`` and ``logs`` through ``run``, and return a transcript."""

    def section(words: list[str]) -> str:
        result = run("--request-timeout=20s", *words)
        lines = f"{result.stdout}{result.stderr}".rstrip().splitlines()
        if words == ["events"]:
            del lines[1:-EVENTS_MAX]
        return "\n".join([f"$ ctl -n {namespace} {' '.join(words)}", *lines])

    listing = run("--request-timeout=20s", "get", "pods", "--output=json")
    pods = sorted([] if listing.returncode else json.loads(listing.stdout)["items"], key=_is_healthy)
    commands = [["why"], *(["why", f"pod/{pod['metadata']['name']}"] for pod in pods[:1] if not _is_healthy(pod))]
    commands += [["get", "pods"], ["events"]]
    commands += [words for pod in pods[:PODS_MAX] if has_logs for words in _log_commands(pod)]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        return "\n\n".join(pool.map(section, commands))


def _is_healthy(pod: dict[str, Any]) -> bool:
    status = pod.get("status", {})
    is_ready = any(item["type"] == "Ready" and item["status"] == "True" for item in status.get("conditions", ()))
    return is_ready or status.get("phase") == "Succeeded"


def _log_commands(pod: dict[str, Any]) -> Iterator[list[str]]:
    status = pod.get("status", {})
    for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        words = ["logs", pod["metadata"]["name"], "-c", container["name"], f"--tail={LOG_LINES}"]
        if container.get("lastState") and "terminated" not in container["state"]:
            yield [*words, "--previous"]
        if "waiting" not in container["state"]:
            yield words
