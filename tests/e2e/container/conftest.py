"""Two nodes on one host, each with its own runtime, directories and bridge, and a shared registry."""

import io
import os
import pty
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from support import preloaded, reservations
from support.abilities import require_root
from support.leftovers import pooled_sandboxes
from support.waiting import until

from knarr.ctl.lib.errors import report
from knarr.ctl.main import run
from knarr.linux.passwords import crypt

Done = subprocess.CompletedProcess[str]

IN_ITS_OWN_PROCESS = ("run", "exec", "attach", "logs", "start", "push")
"""Commands that write to the process's own descriptors, or take its signals."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Everything here needs root; one worker has the nodes."""
    here = str(Path(__file__).parent)
    for item in items:
        if str(item.path).startswith(here):
            item.add_marker(pytest.mark.root)
            item.add_marker(pytest.mark.xdist_group("container"))


class Node:
    """A runtime, and ``ctl`` on it."""

    def __init__(self, number: int) -> None:
        self.base = Path(tempfile.mkdtemp(prefix="kn", dir="/tmp"))
        self._number = reservations.NetworkNumber()
        self.endpoint = f"unix://{self.base}/c.sock"
        self.pod_cidr = f"10.{240 + number}.{self._number.value}.0/24"
        self._command = [
            *(sys.executable, "-m", "knarr.cri_runtime", f"--root={self.base}/root", f"--state={self.base}/run"),
            *(f"--listen={self.endpoint}", f"--bridge=kn{secrets.token_hex(3)}", f"--pod-cidr={self.pod_cidr}"),
        ]
        self._log = (self.base / "log").open("ab")
        self.start()

    def start(self) -> None:
        """Start the runtime, again after it was killed."""
        self.process = subprocess.Popen(self._command, stderr=self._log)

    def wait_ready(self) -> None:
        """Wait until the runtime accepts connections."""
        # By default the delay between attempts grows, so a slow start would be noticed late or not at all.
        delays = [(f"grpc.{kind}_reconnect_backoff_ms", 100) for kind in ("initial", "max")]
        channel = grpc.insecure_channel(self.endpoint, options=[("grpc.default_authority", "localhost"), *delays])
        grpc.channel_ready_future(channel).result(timeout=90)
        channel.close()

    @property
    def flags(self) -> list[str]:
        """The flags that every command starts with."""
        return ["--runtime-endpoint", self.endpoint, "--state-dir", str(self.base / "x")]

    def run(self, *words: str, input: str | None = None) -> Done:
        """Run ``ctl`` and return the result, whether or not it succeeds."""
        if input is not None or words[1] in IN_ITS_OWN_PROCESS:
            return preloaded.run(["knarr.ctl", *self.flags, *words], input)
        out, err = io.StringIO(), io.StringIO()
        with redirect_stdout(out), redirect_stderr(err):
            try:
                code = run([*self.flags, *words])
            except BaseException as failure:
                code = report(failure)
        return subprocess.CompletedProcess(words, code if isinstance(code, int) else 0, out.getvalue(), err.getvalue())

    def ctl(self, *words: str, input: str | None = None) -> str:
        """Run ``ctl``, require success, and return its output."""
        result = self.run(*words, input=input)
        assert result.returncode == 0, (
            f"ctl {' '.join(words)}: exit {result.returncode}\n{result.stdout}{result.stderr}"
        )
        return result.stdout

    def container(self, *words: str, input: str | None = None) -> str:
        """``ctl container words...`` must succeed."""
        return self.ctl("container", *words, input=input)

    def clear(self) -> None:
        """Remove every container."""
        if names := self.container("ps", "-aq").split():
            self.container("rm", "-f", "-v", *names)

    def traces(self) -> list[str]:
        """Return the mounts and directories of containers, ignoring the sandboxes in the pool."""
        pooled = pooled_sandboxes(self.base / "run")
        mounts = [line for line in Path("/proc/self/mounts").read_text().splitlines() if str(self.base) in line]
        directories = ("root/containers", "run/pods", "x/containers")
        paths = mounts + [str(path) for directory in directories for path in (self.base / directory).glob("*")]
        return [trace for trace in paths if not any(waiting in trace for waiting in pooled)]

    def close(self) -> None:
        """Stop the runtime and remove its containers and networks, also if Ctrl-C has already stopped it."""
        self.process.terminate()
        self.process.wait(20)
        self._log.close()
        subprocess.run([*self._command, "--teardown"], check=True, capture_output=True)
        self._number.close()
        shutil.rmtree(self.base, ignore_errors=True)


@pytest.fixture(scope="session")
def nodes() -> Iterator[tuple[Node, Node]]:
    """Two nodes; the first has the images busybox and python:host."""
    require_root()
    if shutil.which("busybox") is None:
        pytest.skip("the host has no busybox to make an image of")
    both = (Node(0), Node(1))
    try:
        for node in both:
            node.wait_ready()
        both[0].ctl("image", "from-host", "busybox", "--tag", "busybox")
        both[0].ctl("image", "from-host", "python3", "sh", "bash", "busybox", "--tag", "python:host")
        yield both
    finally:
        for node in both:
            node.close()


@pytest.fixture
def node(nodes: tuple[Node, Node]) -> Iterator[Node]:
    """The first node; nothing of any container may be left after a test."""
    yield nodes[0]
    _check_clean(nodes[0])


@pytest.fixture
def other_node(nodes: tuple[Node, Node]) -> Iterator[Node]:
    """The second node, which has no images."""
    yield nodes[1]
    _check_clean(nodes[1])


def _check_clean(node: Node) -> None:
    node.clear()
    deadline = time.monotonic() + 30
    while (traces := node.traces()) and time.monotonic() < deadline:
        time.sleep(0.02)  # the runtime removes directories after it has responded, without any notification
    assert traces == []


@pytest.fixture
def free_port() -> int:
    """An unused TCP port."""
    return reservations.free_port()


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[str]:
    """A registry's address, ``localhost:PORT``."""
    yield from _registry(tmp_path / "registry")


@pytest.fixture
def guarded_registry(tmp_path: Path) -> Iterator[str]:
    """The address of a registry that serves only bob, whose password is secret."""
    users = tmp_path / "users"
    users.write_text(f"bob:{crypt(b'secret', b'$6$rounds=1000$salt').decode()}\n")
    yield from _registry(tmp_path / "guarded", "--users", str(users))


def _registry(root: Path, *flags: str) -> Iterator[str]:
    port = reservations.free_port()
    command = [sys.executable, "-m", "knarr.cri_runtime.registry", "--root", str(root), "--listen", f"127.0.0.1:{port}"]
    process = subprocess.Popen([*command, *flags], stderr=subprocess.DEVNULL)
    try:
        until(lambda: _connects(port))
        yield f"localhost:{port}"
    finally:
        process.terminate()
        process.wait(20)


def _connects(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Terminal:
    """``ctl`` on its own pseudo-terminal, with methods to act as the user."""

    def __init__(self, words: Sequence[str]) -> None:
        self._master, slave = pty.openpty()
        termios.tcsetwinsize(slave, (33, 111))
        command = [sys.executable, "-m", "knarr.ctl", *words]
        self.process = subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, start_new_session=True)
        os.close(slave)
        self.output = b""

    def type(self, keys: bytes) -> None:
        """Press keys."""
        os.write(self._master, keys)

    def read_until(self, text: bytes) -> None:
        """Read until ``text`` appears in the output."""
        while text not in self.output:
            try:
                self.output += os.read(self._master, 4096)
            except OSError:  # EIO: the other end is closed
                raise AssertionError(f"the command exited without printing {text!r}:\n{self.output.decode()}") from None

    def end(self) -> int:
        """Read until EOF and return the exit code."""
        with suppress(OSError):  # EIO: the other end is closed
            while data := os.read(self._master, 4096):
                self.output += data
        return self.process.wait(20)

    def close(self) -> None:
        """Close the terminal, which hangs up any process that is still running."""
        os.close(self._master)
        self.process.wait(20)


@pytest.fixture
def terminal() -> Callable[..., Any]:
    """``with terminal("container", "run", "-it", ...) as user:``"""
    return lambda *words: closing(Terminal(words))
