"""A single-node knarr cluster for the sections that need one: ``ctl up`` in a temporary directory."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench import workloads
from bench.processes import PYTHON, folder, need_root
from bench.report import Skip

CTL = str(Path(PYTHON).with_name("ctl"))
PORT_OFFSET = 21_000
"""Avoids conflicts with a cluster that is running on the default ports."""


@dataclass(frozen=True)
class Cluster:
    """A running cluster and its command-line client."""

    state: Path

    @property
    def url(self) -> str:
        """The address of its HTTP API."""
        return str(json.loads((self.state / "kubeconfig").read_text())["clusters"][0]["cluster"]["server"])

    def command(self, *arguments: str) -> list[str]:
        """Return the command line that runs ``ctl`` against this cluster."""
        return [CTL, "--state-dir", str(self.state), "--config", str(self.state / "config"), *arguments]

    def ctl(self, *arguments: str, text: str | None = None) -> str:
        """Run ``ctl`` and return its output. Raises Skip if it fails."""
        result = subprocess.run(self.command(*arguments), input=text, capture_output=True, text=True)
        if result.returncode:
            lines = (result.stderr or result.stdout).strip().splitlines()
            raise Skip(f"ctl {' '.join(arguments[:2])} failed: {lines[-1] if lines else result.returncode}")
        return result.stdout


@contextmanager
def cluster(*flags: str) -> Iterator[Cluster]:
    """Run a cluster during the block, passing ``flags`` to ``ctl up``. Raises Skip if it does not start."""
    need_root()
    with folder() as path:
        instance = Cluster(path / "state")
        try:
            instance.ctl("up", "--port-offset", str(PORT_OFFSET), "--node-name", "bench", "--no-kubeconfig", *flags)
            yield instance
        finally:
            subprocess.run(instance.command("down", "--purge"), capture_output=True)


def pods_manifest(count: int) -> str:
    """Pod objects that no scheduler touches (another scheduler's name), as JSON manifest text."""
    pods = [workloads.pod(f"bench-{number:04d}", number, schedulerName="nobody") for number in range(count)]
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": pods})
