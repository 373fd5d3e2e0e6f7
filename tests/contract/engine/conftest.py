"""Fixtures: a real runtime that starts its engine on demand, and Docker's Python client on the engine's socket."""

import os
import secrets
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import docker
import pytest
from support import preloaded, reservations
from support.leftovers import pooled_sandboxes
from support.ptrace import USES_PTRACE
from support.waiting import TIMEOUT_FACTOR, until

from knarr.linux import compat
from knarr.linux.ptrace_mode import PTRACE_VARIABLE

IMAGE = "busybox"
WITHOUT_NAMESPACES = ("setpriv", "--bounding-set=-all,+chown,+dac_override,+fowner", "env", f"{PTRACE_VARIABLE}=1")


def pytest_configure(config: pytest.Config) -> None:
    description = "a strict expected failure with ptrace; use run=False if it could harm the host, or depends on it"
    config.addinivalue_line("markers", f"fails_with_ptrace(reason, run=True): {description}")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """All tests here need root. The tests of one file share a worker."""
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.root)
            # docker-py leaves the socket of a failed connection or of an attached stream to the garbage collector.
            item.add_marker(
                pytest.mark.filterwarnings("ignore:unclosed <(socket.socket|ssl.SSLSocket):ResourceWarning")
            )
            item.add_marker(pytest.mark.xdist_group(f"engine-{item.path.stem}"))
            if USES_PTRACE and (marker := item.get_closest_marker("fails_with_ptrace")):
                (reason,) = marker.args
                item.add_marker(pytest.mark.xfail(reason=reason, strict=True, **marker.kwargs))


class Node:
    """A runtime with an engine and the busybox image.

    ``flags`` are additional runtime flags; ``netns`` is the network namespace to run it in, and ``prefix`` a command
    that enters other namespaces.
    """

    def __init__(self, *flags: str, netns: Path | None = None, prefix: Sequence[str] = ()) -> None:
        self.base = Path(tempfile.mkdtemp(prefix="ke", dir="/tmp"))
        self.state_dir, self.log = self.base / "x", self.base / "log"
        self.endpoint, self.socket = f"unix://{self.base}/x/run/cri.sock", self.base / "x/run/docker.sock"
        self.host = f"unix://{self.socket}"
        self._number = reservations.NetworkNumber()
        self.command = [
            *(("nsenter", f"--net={netns}") if netns else prefix),
            *(WITHOUT_NAMESPACES if USES_PTRACE else ()),
            *(sys.executable, "-m", "knarr.cri_runtime", f"--root={self.base}/root", f"--state={self.base}/run"),
            *(f"--listen={self.endpoint}", f"--engine-dir={self.state_dir}", f"--bridge=ke{secrets.token_hex(3)}"),
            *(f"--pod-cidr=10.242.{self._number.value}.0/24", f"--cdi-spec-dirs={self.base}/cdi", *flags),
        ]
        self.start()
        try:
            self.ctl("image", "from-host", "busybox", "--tag", IMAGE)
        except BaseException:
            self.close()
            raise

    def start(self) -> None:
        """Start the runtime, or restart it after it was stopped."""
        before = self.log.read_text().count("daemon serving") if self.log.exists() else 0
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stderr=log)
        until(lambda: self.log.read_text().count("daemon serving") > before or self.process.poll())
        assert self.process.poll() is None, self.log.read_text()

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Stop the runtime; its containers keep running."""
        with _awaiting_exit(self.engine_pids()):
            self.process.send_signal(number)
            self.process.wait(60 * TIMEOUT_FACTOR)

    def ctl(self, *words: str) -> str:
        """Run ``ctl words...``, assert that it succeeds, and return its output."""
        command = ["knarr.ctl", "--runtime-endpoint", self.endpoint, "--state-dir", str(self.state_dir), *words]
        result = preloaded.run(command, timeout=120 * TIMEOUT_FACTOR)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def client(self, version: str = "auto") -> docker.DockerClient:
        """A new client."""
        return docker.DockerClient(self.host, version=version, timeout=90 * TIMEOUT_FACTOR)

    def engine_pids(self) -> list[int]:
        """The engine's process, if it runs."""
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        return [int(pid) for pid in children if b"knarr.cri_runtime.engine" in _command_of(int(pid))]

    def kill_engine(self) -> None:
        """Kill the engine. The next connection starts another."""
        for pid in self.engine_pids():
            with _awaiting_exit([pid]):
                os.kill(pid, signal.SIGKILL)

    def clear(self) -> None:
        """Remove all containers, volumes and networks, and assert that nothing has leaked."""
        api = self.client().api
        for container in api.containers(all=True):
            try:
                api.remove_container(container["Id"], force=True, v=True)
            except docker.errors.APIError as err:  # it has removed itself
                assert err.status_code in (404, 409), err
        until(lambda: not api.containers(all=True))
        api.prune_networks()
        for volume in api.volumes()["Volumes"]:  # a prune leaves those with options
            api.delete(f"{api.base_url}/volumes/{volume['Name']}")
        api.close()
        until(lambda: not self._traces())
        log_text = self.log.read_text()
        self.log.write_text("")
        assert "Traceback" not in log_text, log_text

    def _traces(self) -> list[str]:
        ahead = pooled_sandboxes(self.base / "run")
        mounts = [line for line in Path("/proc/self/mounts").read_text().splitlines() if str(self.base) in line]
        directories = ("root/containers", "run/pods", "x/containers", "x/volumes")
        paths = mounts + [str(path) for directory in directories for path in (self.base / directory).glob("*")]
        return [trace for trace in paths if not any(waiting in trace for waiting in ahead)]

    def close(self) -> None:
        """Stop the runtime and remove all its state."""
        self.stop()
        subprocess.run([*self.command, "--teardown"], check=True, capture_output=True)
        self._number.close()
        shutil.rmtree(self.base)


@contextmanager
def _awaiting_exit(pids: list[int]) -> Iterator[None]:
    """After the block, wait until the processes have exited, and so have closed their sockets.

    The command line of an exiting process is empty earlier, when a client could still reuse a connection to it.
    """
    with ExitStack() as stack:
        exits = []
        for pid in pids:
            with suppress(ProcessLookupError):
                stack.callback(os.close, pidfd := compat.pidfd_open(pid))
                exits.append(poll := select.poll())
                poll.register(pidfd, select.POLLIN)
        yield
        until(lambda: all(poll.poll(0) for poll in exits), "the engine to exit")


def _command_of(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


@pytest.fixture(scope="session")
def make_node() -> type[Node]:
    if os.geteuid() != 0 or shutil.which("busybox") is None:
        pytest.skip("needs root, and busybox to make an image of")
    return Node


@pytest.fixture(scope="session")
def shared_node(make_node: type[Node]) -> Iterator[Node]:
    node = make_node()
    yield node
    node.close()


@pytest.fixture
def node(shared_node: Node) -> Iterator[Node]:
    """The node. After the test its containers, volumes and networks are removed."""
    yield shared_node
    shared_node.clear()


@pytest.fixture
def client(node: Node) -> Iterator[docker.DockerClient]:
    """docker-py's client; ``client.api`` is the low-level one."""
    client = node.client()
    yield client
    client.close()


@pytest.fixture
def remove_added_images(client: docker.DockerClient) -> Iterator[None]:
    """After the test its images and the build cache are removed."""
    yield
    for container in client.api.containers(all=True):
        client.api.remove_container(container, force=True)
    for image in client.api.images():
        if "busybox:latest" not in image["RepoTags"]:
            client.api.remove_image(image["Id"], force=True)
    client.api.prune_builds(all=True)


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a registry that requires the user ``me`` with the password ``pass:word``."""
    directory = tmp_path_factory.mktemp("registry")
    address = f"127.0.0.1:{reservations.free_port()}"
    (directory / "users").write_text("me:$2y$05$abcdefghijklmnopqrstuuDIEddBSuRWBBEY6g5zv60IAP5bSSfki\n")
    flags = [f"--root={directory}/root", f"--listen={address}", f"--users={directory}/users"]
    with subprocess.Popen(
        [sys.executable, "-m", "knarr.cri_runtime.registry", *flags], stderr=subprocess.PIPE
    ) as process:
        assert process.stderr and any(b"serving" in line for line in process.stderr)
        threading.Thread(target=process.stderr.read, daemon=True).start()
        yield address
        process.terminate()
