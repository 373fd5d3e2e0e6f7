"""Counts CPU instructions with valgrind. Unlike times, the counts hardly depend on what else the host is doing."""

import json
import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from bench import workloads
from bench.cluster import CTL
from bench.processes import PYTHON, folder, need
from bench.report import Row, Section, Skip
from support.envtest import ControlPlane

NAME = "instructions"
UNIT = "million"
TOLERANCE = 0.03
"""The share by which a count must be worse than that of the other commit for ``--against`` to mark it."""
COMMANDS = ("--version", "get --help", "up --help", "dev --help")
COMPONENTS = {
    "the store": "knarr.raftstore.server.serve",
    "the API server": "knarr.control.apiserver.main, knarr.control.apiserver.rest.gateway",
    "the scheduler": "knarr.control.scheduler.main",
    "the controllers": "knarr.control.controllers.main",
    "the kubelet": "knarr.control.kubelet.main",
    "the container runtime": "knarr.cri_runtime.daemon",
    "the Docker engine": "knarr.cri_runtime.engine.__main__",
    "the registry": "knarr.cri_runtime.registry.serve",
    "the Service proxy": "knarr.proxy.serve",
}
PODS = "/api/v1/namespaces/default/pods"
REQUESTS = 30
"""How many requests of each type are counted. As many again are sent first, to fill the server's caches."""
START_TIMEOUT_S = 600.0
"""How long the API server may take to start. Under valgrind on a busy host, it needs more than a minute."""
SAME_HASHES = {"PYTHONHASHSEED": "0"}
"""Python randomizes the hashes of strings, which would change the work of every dict from run to run."""


def run(rounds: int, seconds: float) -> Section:
    """Measure once, whatever ``rounds`` is. Raises Skip."""
    need("valgrind", "vgdb")
    facts = (
        "valgrind counts the instructions that a process executes outside the kernel, so the figures do not include "
        "system calls or waiting. Each import runs in a new Python process. The requests go to the API server of "
        f"`ctl envtest`, and each figure is the mean of {REQUESTS} requests, without the work of the store."
    )
    with folder() as path:
        counts = {f"Instructions to run `ctl {words}`": _count(path, CTL, *words.split()) for words in COMMANDS}
        for component, modules in COMPONENTS.items():
            program = f"import os, {modules}; os._exit(0)"
            counts[f"Instructions to import the code of {component}"] = _count(path, "-c", program)
        counts |= _count_requests(path)
    rows = [Row(label, UNIT, [count / 1e6], [], "", False) for label, count in counts.items()]
    return Section(NAME, "CPU instructions", rows, facts=facts, tolerance=TOLERANCE)


def _count(path: Path, *arguments: str) -> int:
    """Return the number of instructions that Python executes with these arguments."""
    output = path / "cachegrind.out"
    valgrind = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={output}"]
    command = [PYTHON, "-P", *arguments]
    # The first run writes any missing bytecode.
    for prefix in ([], valgrind):
        result = subprocess.run([*prefix, *command], env=os.environ | SAME_HASHES, capture_output=True, text=True)
        if result.returncode:
            raise Skip(f"{shlex.join(command)} failed: {result.stderr.strip()[-300:]}")
    return _total(output)


def _total(output: Path) -> int:
    return int(re.findall(r"^summary: (\d+)", output.read_text(), re.MULTILINE)[0])


def _count_requests(path: Path) -> dict[str, float]:
    """Return the API server's instructions for one request of each type."""
    counts = {}
    plane = ControlPlane(_counted_server(path), **SAME_HASHES)
    plane.start_timeout_s = START_TIMEOUT_S
    with plane, closing(plane.connect()) as client:
        # It stays on, because callgrind's totals are wrong if it is switched on in the middle of a counted period.
        _tell_valgrind(path, "instrumentation on")
        for dump, (label, send) in enumerate(_requests(client), 1):
            for number in range(REQUESTS):
                send(number)
            _tell_valgrind(path, "zero")
            for number in range(REQUESTS, 2 * REQUESTS):
                send(number)
            _tell_valgrind(path, "dump")
            counts[f"Instructions for the API server to {label}"] = _total(path / f"callgrind.out.{dump}") / REQUESTS
    return counts


def _counted_server(path: Path) -> Path:
    """Put envtest's programs into ``path``, with an API server that runs under valgrind but does not count yet."""
    variables = os.environ | {"XDG_CACHE_HOME": str(path / "cache")}
    assets = Path(subprocess.check_output([CTL, "envtest"], env=variables, text=True).removesuffix("\n"))
    (path / "etcd").symlink_to(assets / "etcd")
    valgrind = ["valgrind", "--tool=callgrind", "--instr-atstart=no", f"--vgdb-prefix={path}/vgdb"]
    valgrind += [f"--callgrind-out-file={path}/callgrind.out"]
    server = shlex.join([*valgrind, PYTHON, "-P", "-m", "knarr.control.envtest"])
    (script := path / "kube-apiserver").write_text(f'#!/bin/sh\nexec {server} "$@"\n')
    script.chmod(0o755)
    return path


def _tell_valgrind(path: Path, command: str) -> None:
    subprocess.run(["vgdb", f"--vgdb-prefix={path}/vgdb", *command.split()], check=True, capture_output=True)


def _requests(client: HTTPSConnection) -> Iterator[tuple[str, Callable[[int], None]]]:
    """Yield the label of each type of request, and a function that sends it for the pod with a given number."""

    def call(method: str, url: str, body: Any = None) -> None:
        type_ = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        client.request(method, url, body and json.dumps(body), {"Content-Type": type_})
        response = client.getresponse()
        text = response.read().decode(errors="replace")
        if response.status >= 300:
            raise Skip(f"{method} {url}: {response.status} {text[:200]}")

    patch = {"metadata": {"labels": {"tier": "patched"}}}
    yield "create a pod", lambda number: call("POST", PODS, workloads.pod(f"pod-{number}", number))
    yield "get a pod", lambda number: call("GET", f"{PODS}/pod-{number}")
    yield f"list {2 * REQUESTS} pods", lambda number: call("GET", PODS)
    yield "patch a pod's labels", lambda number: call("PATCH", f"{PODS}/pod-{number}", patch)
    yield "delete a pod", lambda number: call("DELETE", f"{PODS}/pod-{number}")
