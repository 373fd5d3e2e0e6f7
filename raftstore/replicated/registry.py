"""The raftos-compatible functions that start and stop this process's nodes and look up the leader."""

import asyncio
import logging
from collections.abc import Generator, Sequence
from typing import Any

from knarr.raftstore.replicated.config import SAMPLE_KEY, config
from knarr.raftstore.replicated.errors import Misconfigured, NotRegistered
from knarr.raftstore.replicated.replica import Replica, parse_address

log = logging.getLogger(__name__)

_replicas: list[Replica] = []
_waiters: set[asyncio.Future[None]] = set()


async def register(
    *address_list: str, cluster: Sequence[str] | set[str] | None = None, loop: asyncio.AbstractEventLoop | None = None
) -> None:
    """Start nodes in this process. Returns when others can connect to them; they run until ``stop``.

    Args:
        address_list: ``host:port`` of each node to run in this process, usually one.
        cluster: the addresses of the other nodes, optionally with this one. The set of all addresses must be the same
        on all nodes and can never change.
        loop: unused, for compatibility with raftos. The nodes run in the current event loop.
    Raises:
        Misconfigured: an address is invalid.
        StorageError: the files belong to another node, are in use, or are damaged; the message has a remedy.
        OSError: cannot listen on the address.
    """
    if isinstance(cluster, str):
        raise Misconfigured(f"cluster is a list of addresses, such as [{cluster!r}]")
    addresses = [*address_list, *(cluster or ())]
    for address in addresses:
        parse_address(address)
    if config.secret_key == SAMPLE_KEY and not all(_is_local(address) for address in addresses):
        log.warning("anyone can write: secret_key has the public default value; configure your own")
    for address in address_list:
        replica = Replica(address, addresses, config)
        replica.on_change = _notify_waiters
        await replica.start()
        _replicas.append(replica)
    _notify_waiters()


def stop() -> _Stopping:
    """Stop all nodes of this process.

    Awaiting the result is optional and waits until their files and ports are free.
    """
    stopping = list(_replicas)
    _replicas.clear()
    for replica in stopping:
        replica.stop()
    _notify_waiters()
    return _Stopping(stopping)


def get_leader() -> str | None:
    """The leader's address as far as this process knows, or None."""
    leaders = [replica.leader for replica in _replicas]
    own = [replica.address for replica, leader in zip(_replicas, leaders, strict=True) if leader == replica.address]
    known = own or [leader for leader in leaders if leader is not None]
    return known[0] if known else None


async def wait_until_leader(node_id: str) -> None:
    """Wait until the node ``node_id`` is the leader. Raises ValueError if ``node_id`` is None."""
    if node_id is None:
        raise ValueError("Node id can not be None!")
    while get_leader() != node_id:
        await _wait_for_change()


async def active_replica() -> Replica:
    """Return the node that should handle this process's requests, waiting for ``register`` if needed.

    The leader is preferred if it runs in this process. Other nodes may learn of a leader before it is ready, and only
    the leader's own node can wait for that. Raises NotRegistered if no node is registered within ``request_timeout``.
    """
    try:
        async with asyncio.timeout(config.request_timeout):
            while not _replicas:
                await _wait_for_change()
    except TimeoutError as err:
        raise NotRegistered("no node runs in this process: register() one first") from err
    leader = get_leader()
    return next((replica for replica in _replicas if replica.address == leader), _replicas[0])


class _Stopping:
    """Awaitable that completes when the nodes have stopped."""

    def __init__(self, replicas: list[Replica]) -> None:
        self._replicas = replicas

    def __await__(self) -> Generator[Any]:
        for replica in self._replicas:
            yield from replica.stopped().__await__()


def _notify_waiters() -> None:
    waiters = list(_waiters)
    _waiters.clear()
    for waiter in waiters:
        if not waiter.done() and not waiter.get_loop().is_closed():
            waiter.set_result(None)


async def _wait_for_change() -> None:
    waiter = asyncio.get_running_loop().create_future()
    _waiters.add(waiter)
    try:
        await waiter
    finally:
        _waiters.discard(waiter)


def _is_local(address: str) -> bool:
    host = parse_address(address)[0]
    return host in ("localhost", "::1") or host.startswith("127.")
