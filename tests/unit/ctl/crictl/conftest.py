"""``ctl cri`` as a user runs it: a process, on two CRI runtimes, of which one is not knarr's."""

import importlib.util
import io
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

import pytest
from support import preloaded
from support.reservations import NetworkNumber
from support.waiting import until

from knarr.ctl.lib.errors import report
from knarr.ctl.main import run

FIXTURE = Path(__file__).parents[3] / "contract/cri/containerd_fixture.py"


def load_fixture() -> Any:
    spec = importlib.util.spec_from_file_location("containerd_fixture", FIXTURE)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture(scope="session")
def containerd_module() -> Any:
    """tests/contract/cri/containerd_fixture.py."""
    return load_fixture()


@pytest.fixture(scope="session", params=[pytest.param("containerd", marks=pytest.mark.long), "knarr"])
def runtime(request: pytest.FixtureRequest) -> str:
    """The name of the runtime. Commands must print the same output on both."""
    return str(request.param)


@pytest.fixture(scope="session")
def endpoint(runtime: str, containerd_module: Any) -> Iterator[str]:
    """The CRI endpoint of a private runtime that has the test images."""
    if missing := containerd_module.missing():
        pytest.skip(f"containerd cannot run here: {missing} missing")
    directory = Path(tempfile.mkdtemp(prefix="kcri", dir="/tmp"))
    start = containerd_module.containerd if runtime == "containerd" else knarr
    with closing(NetworkNumber()) as number, start(directory, f"10.252.{number.value}.0/24") as address:
        if runtime == "knarr":
            load_images(directory, address, containerd_module)
        yield address
    shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def knarr(directory: Path, cidr: str) -> Iterator[str]:
    """Run a private cri_runtime, and remove its pods, bridge and nftables table afterwards."""
    bridge = f"kr{os.getpid() % 100000}"
    address = f"unix://{directory}/c.sock"
    path_flags = [f"--root={directory}/root", f"--state={directory}/state", f"--listen={address}"]
    command = [sys.executable, "-m", "knarr.cri_runtime", *path_flags, f"--bridge={bridge}", f"--pod-cidr={cidr}"]
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    fixture = load_fixture()
    try:
        fixture.wait_for_socket(directory / "c.sock", process)
        yield address
    finally:
        process.terminate()
        process.wait(20)
        subprocess.run([*command, "--teardown"], check=True, capture_output=True)


def load_images(directory: Path, address: str, containerd_module: Any) -> None:
    archive = directory / "images.tar"
    containerd_module.write_archive(archive, containerd_module.layer_of(containerd_module.PROGRAMS))
    command = [sys.executable, "-m", "knarr.ctl", "--runtime-endpoint", address, "image", "load", "-i", str(archive)]
    subprocess.run(command, check=True, capture_output=True)


@pytest.fixture(scope="session")
def argv(endpoint: str) -> list[str]:
    """The arguments that every command starts with."""
    return [sys.executable, "-m", "knarr.ctl", "--runtime-endpoint", endpoint, "cri"]


STREAMS = ("exec", "attach", "logs", "port-forward", "events")
"""Commands that write to the process's own descriptors: they get a process each."""


@pytest.fixture(scope="session")
def ctl(endpoint: str) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Runs ``ctl cri ...``; ``code`` is the exit code that is expected, None is any."""

    def run(*args: str, code: int | None = 0, input: str = "") -> subprocess.CompletedProcess[str]:
        if args[0] in STREAMS:
            result = preloaded.run(["knarr.ctl", "--runtime-endpoint", endpoint, "cri", *args], input)
        else:
            result = in_process(endpoint, *args)
        assert code is None or result.returncode == code, f"ctl cri {' '.join(args)}: {result.stdout}{result.stderr}"
        return result

    return run


def in_process(endpoint: str, *args: str) -> subprocess.CompletedProcess[str]:
    """Run the command through the same entry point, saving the third of a second that a new process takes."""
    out, err = io.StringIO(), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        try:
            code = run(["--runtime-endpoint", endpoint, "cri", *args])
        except BaseException as failure:
            code = report(failure)
    return subprocess.CompletedProcess(args, code if isinstance(code, int) else 0, out.getvalue(), err.getvalue())


@pytest.fixture(scope="session")
def configs(endpoint: str, containerd_module: Any) -> Path:
    """A directory with a pod.json and a ctr.yaml in the style of crictl's users."""
    directory = Path(endpoint.removeprefix("unix://")).parent / "configs"
    (directory / "logs/main").mkdir(parents=True)
    (directory / "pod.json").write_text(
        f"""{{"metadata": {{"name": "web", "namespace": "default", "attempt": 0}},
             "log_directory": "{directory}/logs", "linux": {{}}, "labels": {{"app": "web"}}}}"""
    )
    (directory / "ctr.yaml").write_text(
        f"""
metadata: {{name: main}}
image: {{image: "{containerd_module.TEST_IMAGE}"}}
command: [sh, -c, "echo hello $WHO; echo oops >&2; exec sleep 1000"]
envs: [{{key: WHO, value: "wörld"}}]
log_path: main/0.log
labels: {{io.kubernetes.pod.name: web, io.kubernetes.pod.namespace: default}}
"""
    )
    return directory


@pytest.fixture(scope="session")
def pod(ctl: Callable[..., Any], configs: Path) -> str:
    """A running pod."""
    return str(ctl("runp", str(configs / "pod.json")).stdout.strip())


@pytest.fixture(scope="session")
def container(ctl: Callable[..., Any], configs: Path, pod: str) -> str:
    """A running container in it."""
    container_id = ctl("create", pod, str(configs / "ctr.yaml"), str(configs / "pod.json")).stdout.strip()
    assert ctl("start", container_id).stdout.strip() == container_id
    until(lambda: "oops" in ctl("logs", container_id).stderr, "its last line")  # tests read both lines
    return str(container_id)
