"""A node in its own network namespace, and pods that are namespaces held by a process."""

import ctypes
import os
import secrets
import socket
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from support.abilities import require_root

from knarr.cri_runtime.linux.links import set_link_up
from knarr.cri_runtime.network import BridgeNetwork
from knarr.linux.netlink import Netlink

CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


@dataclass
class Pod:
    """A network namespace like that of a sandbox."""

    process: subprocess.Popen[bytes]
    sandbox_id: str = field(default_factory=lambda: secrets.token_hex(32))

    @property
    def netns(self) -> Path:
        return Path(f"/proc/{self.process.pid}/ns/net")

    def run(self, *command: str) -> str:
        """Run a command in the namespace and return its output."""
        enter = ["nsenter", f"--net={self.netns}", *command]
        return subprocess.run(enter, check=True, capture_output=True, text=True).stdout

    def socket(self, kind: int = socket.SOCK_STREAM) -> socket.socket:
        """A socket of this namespace, used from outside."""
        with within(self.netns):
            sock = socket.socket(socket.AF_INET, kind)
            sock.settimeout(5)
            return sock


class within:
    """Moves this thread into another network namespace for the duration of the block."""

    def __init__(self, netns: Path) -> None:
        self._netns = netns

    def __enter__(self) -> None:
        self._home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        target = os.open(self._netns, os.O_RDONLY)
        assert _libc.setns(target, CLONE_NEWNET) == 0
        os.close(target)

    def __exit__(self, *exc: object) -> None:
        assert _libc.setns(self._home, CLONE_NEWNET) == 0
        os.close(self._home)


@pytest.fixture
def node() -> Iterator[None]:
    """The test's own thread, and every thread it starts, in a fresh network namespace: nothing can be left behind."""
    require_root()
    original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    assert _libc.unshare(CLONE_NEWNET) == 0
    with Netlink() as kernel:
        kernel.request(set_link_up(1))
    yield
    assert _libc.setns(original, CLONE_NEWNET) == 0
    os.close(original)


@pytest.fixture
def make_pod(node: None) -> Iterator[Callable[[], Pod]]:
    """Creates network namespaces, which are removed after the test."""
    pods: list[Pod] = []

    def make() -> Pod:
        here = Path("/proc/thread-self/ns/net").stat().st_ino
        process = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep 1000"], stdout=subprocess.PIPE)
        assert process.stdout is not None and process.stdout.readline() == b"\n"
        pods.append(Pod(process))
        assert pods[-1].netns.stat().st_ino != here
        return pods[-1]

    yield make
    for pod in pods:
        pod.process.kill()
        pod.process.communicate()


@pytest.fixture
def make_network(node: None, tmp_path: Path) -> Callable[[], BridgeNetwork]:
    """Creates another daemon's network over the same records."""
    return lambda: BridgeNetwork("ktest0", "10.250.1.0/24", tmp_path / "network")


@pytest.fixture
async def network(make_network: Callable[[], BridgeNetwork]) -> AsyncIterator[BridgeNetwork]:
    """The built-in network, set up."""
    instance = make_network()
    await instance.setup()
    yield instance
    await instance.aclose()


@pytest.fixture
def devices(node: None) -> Callable[[], set[str]]:
    """The names of the node's devices."""

    def names() -> set[str]:
        lines = Path("/proc/thread-self/net/dev").read_text().splitlines()[2:]
        return {line.split(":")[0].strip() for line in lines}

    return names
