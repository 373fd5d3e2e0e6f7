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

    unready = _unready_pods(run)
    pods = _read_json(run, "get", "pods").get("items", [])
    pods.sort(key=lambda pod: pod["metadata"]["name"] not in unready)
    commands = [["why"], *(["why", f"pod/{name}"] for name in unready[:1])]
    commands += [["get", "pods"], ["events"]]
    commands += [words for pod in pods[:PODS_MAX] if has_logs for words in _log_commands(pod)]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        return "\n\n".join(pool.map(section, commands))


def _unready_pods(run: Run) -> list[str]:
    """Return the names of the pods that ``ctl why`` mentions, with the failing ones first."""
    response = _read_json(run, "why", "pods")
    entries = [*response.get("problems", ()), *response.get("reasons", ())]
    return [entry["object"]["name"] for entry in entries if "object" in entry]


def _read_json(run: Run, *words: str) -> dict[str, Any]:
    result = run("--request-timeout=20s", *words, "--output=json")
    return {} if result.returncode else dict(json.loads(result.stdout))


def _log_commands(pod: dict[str, Any]) -> Iterator[list[str]]:
    status = pod.get("status", {})
    for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        words = ["logs", pod["metadata"]["name"], "-c", container["name"], f"--tail={LOG_LINES}"]
        if container.get("lastState") and "terminated" not in container["state"]:
            yield [*words, "--previous"]
        if "waiting" not in container["state"]:
            yield words
