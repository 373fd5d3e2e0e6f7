"""The web UI's messages, run under Node.js. Their module uses neither the DOM nor the network."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from control.apiserver import ui

NODE = shutil.which("node")
pytestmark = pytest.mark.skipif(NODE is None, reason="Node.js is not installed")

SCRIPT = """
import { readFileSync } from "node:fs";
const words = await import(process.argv[1]);
const said = JSON.parse(readFileSync(0)).map(([name, ...given]) => words[name](...given));
process.stdout.write(JSON.stringify(said));
"""


def call_js(*calls: list[Any]) -> list[Any]:
    """Call functions of the module and return their results. Each call is a function name and its arguments."""
    assert NODE is not None
    words = Path(ui.__file__).parent / "page" / "words.js"
    argv = [NODE, "--no-warnings", "--experimental-default-type=module", "--input-type=module", "-e", SCRIPT, words]
    result = subprocess.run(argv, input=json.dumps(calls), capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    results: list[Any] = json.loads(result.stdout)
    return results


def machine(name: str, cpu: float) -> dict[str, Any]:
    return {"name": name, "ready": True, "cpu": cpu, "memory": 1 << 30, "reserved": {"cpu": 0, "memory": 0}}


def test_nodes_are_compared_with_a_pods_requests() -> None:
    pod = {"spec": {"containers": [{"resources": {"requests": {"cpu": "2"}}}]}}
    machines = [machine("small", 1), machine("large", 4), machine("wide", 8)]
    unschedulable = {**pod, "status": {"conditions": [{"type": "PodScheduled", "message": "0/3 nodes are available"}]}}
    undecided, decided, requested = call_js(
        ["compare", pod, machines], ["compare", unschedulable, machines], ["wants", pod]
    )
    short = {"machines": "small", "lacks": "has 1 of 1 CPUs free"}
    assert undecided == [short, {"machines": "large and wide", "lacks": "each has enough resources"}]
    assert decided == [
        short,
        {"machines": "large and wide", "lacks": "each has enough resources, but fails another constraint"},
    ]
    assert requested == "2 CPUs"


def test_the_schedulers_message_is_shown_in_plain_words() -> None:
    mixed, only, unknown = call_js(
        ["refusal", "0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable."],
        ["refusal", "0/1 nodes are available: 1 Insufficient memory."],
        ["refusal", "0/1 nodes are available: 1 something new."],
    )
    assert mixed["sentence"] == "The pod cannot be scheduled: one node has insufficient CPU and 2 nodes are cordoned."
    assert only["sentence"] == "The pod cannot be scheduled: the only node has insufficient memory."
    assert unknown == {"sentence": "The pod cannot be scheduled."}
