"""Clusters of nodes in one loop, on real sockets and files."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from support.reservations import free_port

from knarr.raftstore.replicated import files
from knarr.raftstore.replicated.config import Configuration
from knarr.raftstore.replicated.cryptors import DummyCryptor
from knarr.raftstore.replicated.replica import Replica


def free_addresses(count: int) -> list[str]:
    """Unused addresses."""
    return [f"127.0.0.1:{free_port()}" for _ in range(count)]


@pytest.fixture
def tmp_path(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory in memory. On a busy disk, one sync can outlast the election timeout, and the leader changes."""
    # Each node allocates a whole segment, and in a Docker container all workers share 64 MiB.
    monkeypatch.setattr(files, "Wal", partial(files.Wal, segment_bytes=1 << 20))
    with tempfile.TemporaryDirectory(prefix="knarr-replicated-", dir="/dev/shm") as directory:
        yield Path(directory)


@pytest.fixture
def addresses() -> Callable[[int], list[str]]:
    return free_addresses


@pytest.fixture
def settings(tmp_path: Path) -> Configuration:
    configuration = Configuration()
    configuration.configure(
        {
            "log_path": str(tmp_path),
            "heartbeat_interval": 0.05,
            "cryptor": DummyCryptor,
            "request_timeout": 30.0,
        }
    )
    return configuration


class Cluster:
    """Nodes that can be stopped and started."""

    def __init__(self, names: list[str], settings: Configuration) -> None:
        self.names = names
        self.settings = settings
        self.nodes: dict[str, Replica] = {}
        self.changed = asyncio.Event()

    async def start(self, *names: str) -> None:
        for name in names or self.names:
            self.nodes[name] = Replica(name, self.names, self.settings)
            self.nodes[name].on_change = self.changed.set
            await self.nodes[name].start()

    async def stop(self, name: str) -> None:
        node = self.nodes.pop(name)
        node.stop()
        await node.stopped()

    async def leader(self) -> Replica:
        """Wait for a leader and return it."""
        while True:
            for node in self.nodes.values():
                if node.leader == node.address:
                    return node
            self.changed.clear()
            await self.changed.wait()


@pytest.fixture
async def cluster(settings: Configuration) -> AsyncIterator[Cluster]:
    instance = Cluster(free_addresses(3), settings)
    await instance.start()
    yield instance
    for name in list(instance.nodes):
        await instance.stop(name)
