"""Fixtures: an API server process with its REST gateway, its store, and kubectl."""

import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support import preloaded
from support.reservations import free_port
from support.stores import store_command

START_S = 120.0


@pytest.fixture(scope="module")
def workdir() -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="kct-", dir="/tmp"))
    yield path
    shutil.rmtree(path, ignore_errors=True)


@pytest.fixture(scope="module")
def kubectl_path() -> str:
    path = os.environ.get("KUBECTL") or shutil.which("kubectl", path=Path(sys.executable).parent)
    if not path:
        pytest.skip("kubectl is not installed: set KUBECTL to its path")
    return path


@pytest.fixture(scope="module")
def rest_url(addresses: tuple[str, str]) -> str:
    """The address of the gateway."""
    return addresses[0]


@pytest.fixture(scope="module")
def certificate() -> Path | None:
    """A PEM file that is the server's certificate, its key and the clients' CA. A module overrides it to get TLS."""
    return None


@pytest.fixture(scope="module")
def addresses(workdir: Path, certificate: Path | None) -> Iterator[tuple[str, str]]:
    """The addresses of the gateway and of the gRPC service."""
    client, peer, grpc, rest = (free_port() for _ in range(4))
    store = store_command(workdir / "store", client, peer)
    server = [
        sys.executable,
        "-m",
        "knarr.control",
        "apiserver",
        "--store-endpoints",
        f"http://127.0.0.1:{client}",
        "--listen",
        f"127.0.0.1:{grpc}",
        "--rest-listen",
        f"127.0.0.1:{rest}",
    ]
    url = f"{'https' if certificate else 'http'}://127.0.0.1:{rest}"
    tls = None
    if certificate:
        server += [f"--{flag}={certificate}" for flag in ("tls-cert-file", "tls-private-key-file", "client-ca-file")]
        tls = ssl.create_default_context(cafile=certificate)
        tls.load_cert_chain(certificate)
    processes = []
    try:
        for name, command in (("store", store), ("apiserver", server)):
            with (workdir / f"{name}.log").open("wb") as log:
                processes.append(subprocess.Popen(command, stdout=log, stderr=log))
        _wait_ready(url, workdir, tls)
        yield url, f"127.0.0.1:{grpc}"
        processes[1].terminate()
        assert processes[1].wait(20) == 0, "SIGTERM must end the apiserver with 0"
    finally:
        for process in processes:
            process.kill()
            process.wait()


def _wait_ready(url: str, workdir: Path, tls: ssl.SSLContext | None) -> None:
    deadline = time.monotonic() + START_S
    while True:
        try:
            with urllib.request.urlopen(f"{url}/readyz", timeout=5, context=tls):
                return
        except urllib.error.URLError, ConnectionError, TimeoutError:
            if time.monotonic() > deadline:
                pytest.fail((workdir / "apiserver.log").read_text())
            time.sleep(0.05)


Kubectl = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def kubectl(rest_url: str, kubectl_path: str, workdir: Path) -> Kubectl:
    """Run kubectl against the gateway; ``code`` is the exit code that is expected."""

    def run(*arguments: str, stdin: str | None = None, code: int = 0) -> subprocess.CompletedProcess[str]:
        command = [kubectl_path, "--kubeconfig=/dev/null", "-s", rest_url, *arguments]
        environment = {"HOME": str(workdir), "PATH": os.environ["PATH"]}
        result = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=60, env=environment, check=False
        )
        assert result.returncode == code, f"kubectl {' '.join(arguments)}: {result.stdout}{result.stderr}"
        return result

    return run


@pytest.fixture(scope="module")
def ctl(addresses: tuple[str, str], workdir: Path) -> Kubectl:
    """Run ctl against the same server."""

    def run(*arguments: str, stdin: str | None = None, code: int = 0) -> subprocess.CompletedProcess[str]:
        result = preloaded.run(["knarr.ctl", "--state-dir", str(workdir), "--server", addresses[1], *arguments], stdin)
        assert result.returncode == code, f"ctl {' '.join(arguments)}: {result.stdout}{result.stderr}"
        return result

    return run
