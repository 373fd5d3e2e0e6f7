"""``python -m tests.gpu``: run CUDA on this host's GPU in containers and pods, and compare its speed with the host's.

The images are made from the host's Python, so no registry is needed. PyTorch is mounted, because it is too large to
copy. A speed below its aim is reported, but is not a failure, because other programs may be using the GPU.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from knarr import CtlError, TemporaryCluster
from knarr.containers.gpus import NVIDIA, find_gpus
from knarr.ctl.local.doctor.checks import find_obstacles
from knarr.ctl.local.state.isolation import ptrace_marker
from knarr.ctl.local.state.layout import Layout

CTL = (sys.executable, "-P", "-m", "knarr.ctl")
WORKLOADS = Path(__file__).resolve().parent / "support/gpu_workloads.py"
AIMS = {"kernel": 0.95, "training": 0.8}
TIMEOUT_S = 120
TORCH_PATHS = """
import importlib.util, json, os, sys
spec = importlib.util.find_spec("torch")
print(json.dumps(spec and [sys.executable, sys.prefix, sys.base_prefix, os.path.dirname(os.path.dirname(spec.origin))]))
"""
"""A program that prints the path of a Python and the directories that its PyTorch needs, or null if it has none."""
SYSTEM_LIBRARIES = "stdc++.so.6 gcc_s.so.1 gomp.so.1 rt.so.1 dl.so.2 pthread.so.0 util.so.1 z.so.1"
"""The libraries that PyTorch's wheels expect from the system, and that Python itself may not load."""


def run(command: Sequence[str | Path], environment: Mapping[str, str] | None = None) -> str:
    """Return the output of a command. Raises CtlError if it fails or hangs."""
    try:
        result = subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S
        )
    except subprocess.TimeoutExpired as err:
        raise CtlError(str(err)) from None
    if result.returncode:
        raise CtlError(f"exit code {result.returncode}\n{result.stdout}{result.stderr}")
    return result.stdout


class Trial:
    """One run of the test, which prints each result. ``torch`` is the output of ``TORCH_PATHS``."""

    def __init__(self, seconds: float, torch: list[str] | None) -> None:
        self.failures = 0
        self._seconds = seconds
        self._torch = torch
        self._host_rates: dict[str, float] = {}
        self._environment = dict(os.environ)

    def test_host(self) -> None:
        """Measure the speeds that containers are compared with."""
        self._measure("kernel", "on the host", [sys.executable])
        if self._torch:
            self._measure("training", "on the host", self._torch[:1])

    def test_isolation(self, isolation: str) -> None:
        """Run the workloads in a temporary cluster."""
        os.environ["KNARR_ISOLATION"] = isolation
        with self._step(f"the cluster with {isolation}"), TemporaryCluster() as cluster:
            if ptrace_marker(Layout(cluster.state_dir)).exists() != (isolation == "ptrace"):
                raise CtlError("the cluster has started with the other isolation")
            self._environment = {name: value for name, value in (os.environ | cluster.env).items() if value is not None}
            python = self._make_image("kernel", sys.executable, [])
            container = [*CTL, "container", "run", "--rm", "--pull=never", "--gpus=1", "--entrypoint="]
            self._measure("kernel", f"in a container with {isolation}", [*container, "kernel:host", python])
            limits = {"op": "add", "path": "/spec/containers/0/resources", "value": {"limits": {NVIDIA: "1"}}}
            pod = [*CTL, "run", "kernel", "--image=kernel:host", "--image-pull-policy=Never", "--restart=Never"]
            pod += ["--attach", "--quiet", "--override-type=json", f"--overrides={json.dumps([limits])}"]
            if not self._measure("kernel", f"in a pod with {isolation}", [*pod, "--command", "--", python]):
                why = subprocess.run([*CTL, "why", "pod/kernel"], env=self._environment, capture_output=True, text=True)
                print(textwrap.indent(why.stdout, "    "))
            if self._torch:
                self._test_training(self._torch, isolation, container)

    def _test_training(self, torch: list[str], isolation: str, container: list[str]) -> None:
        interpreter, *directories = torch
        parents = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}", "/usr/lib64"
        libraries = [Path(parent, f"lib{name}") for parent in parents for name in SYSTEM_LIBRARIES.split()]
        python = self._make_image("training", interpreter, [path for path in libraries if path.exists()])
        # A mount of /usr would hide the driver's files. The image already has the Python from there.
        mounted = {Path(path) for path in directories} - {Path("/"), Path("/usr")}
        flags = [f"--volume={path}:{path}:ro" for path in mounted if not mounted.intersection(path.parents)]
        flags += ["--shm-size=1g", f"--env=PYTHONPATH={directories[-1]}", "--env=USER=root"]
        self._measure("training", f"in a container with {isolation}", [*container, *flags, "training:host", python])

    def _make_image(self, name: str, python: str, files: list[Path]) -> str:
        """Create the image ``name``:host from a Python of the host, and return that Python's path in the image."""
        includes = [f"--include={path}" for path in (WORKLOADS, *files)]
        program = os.path.realpath(python)
        run([*CTL, "image", "from-host", program, f"--tag={name}:host", *includes], self._environment)
        return program

    def _measure(self, workload: str, place: str, python: list[str]) -> bool:
        """Run a workload with the command ``python``, and print its speed. Return whether it succeeded."""
        with self._step(f"{workload} {place}"):
            output = run([*python, "-P", WORKLOADS, workload, str(self._seconds)], self._environment)
            lines = [line for line in output.splitlines() if line.startswith("[")]
            if not lines:
                raise CtlError(f"it printed no result\n{output}")
            rate, device = json.loads(lines[-1])
            text = f"{rate:.1f} steps/s on {device}"
            if place == "on the host":
                self._host_rates[workload] = rate
            elif workload in self._host_rates:
                share = rate / self._host_rates[workload]
                text += f", {share:.2f} of the host's speed"
                text += f", BELOW the aim of {AIMS[workload]}" if share < AIMS[workload] else ""
            print(f"passed  {workload} {place}: {text}", flush=True)
            return True
        return False

    @contextmanager
    def _step(self, subject: str) -> Iterator[None]:
        """Report a CtlError or OSError of the block as a failure, and continue."""
        try:
            yield
        except (CtlError, OSError) as err:
            self.failures += 1
            print(f"FAILED  {subject}\n{textwrap.indent(str(err).strip(), '    ')}", flush=True)


def main() -> int:
    """Return exit status 1 if a step has failed, or 2 if the host has no usable GPU."""
    parser = argparse.ArgumentParser(prog="python -m tests.gpu", description=__doc__)
    parser.add_argument("--torch-python", default="python3", help="a Python that may have PyTorch (%(default)s)")
    parser.add_argument("--seconds", type=float, default=3, help="how long to time each workload (%(default)s)")
    options = parser.parse_args()
    if not shutil.which(options.torch_python):
        parser.error(f"{options.torch_python} was not found")
    host = find_gpus()
    problems = [f"{problem.cause} {problem.remedy}" for problem in host.problems if problem.resource == NVIDIA]
    if problems or not any(gpu.resource == NVIDIA for gpu in host.gpus):
        print("Nothing was tested, because this host has no usable NVIDIA GPU.", *problems, sep="\n")
        return 2
    os.environ["CUDA_DEVICE_ORDER"] = "PCI_BUS_ID"  # so that the host uses the same first GPU as a container
    os.environ.pop("CUDA_VISIBLE_DEVICES", None)
    torch = json.loads(run([options.torch_python, "-c", TORCH_PATHS]))
    if not torch:
        print(f"skipped training: {options.torch_python} has no PyTorch; pass another one as TORCH_PYTHON=")
    trial = Trial(options.seconds, torch)
    trial.test_host()
    with tempfile.TemporaryDirectory(prefix="knarr-gpu-") as scratch:
        os.environ["KNARR_STATE_DIR"] = scratch  # otherwise, the temporary cluster starts with the user's images
        os.environ["KNARR_TEST_IMAGES_MAX_SIZE"] = "0"
        if obstacles := find_obstacles(Layout(Path(scratch))):
            print(f"skipped namespaces: {obstacles[0].finding.text}")
        else:
            trial.test_isolation("namespaces")
        trial.test_isolation("ptrace")
    print(f"{trial.failures} of the steps failed." if trial.failures else "No step failed.")
    return int(trial.failures > 0)


if __name__ == "__main__":
    sys.exit(main())
