"""The node IPAM controller, which gives each node a unique ``spec.podCIDR``.

Ranges are allocated round-robin, as in Kubernetes. A deleted node's range is not reused immediately, because its pods
remain in endpoints for a while and its host may come back.
"""

import logging
import re
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from itertools import chain

from knarr.control.api import meta
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

PREFIX_LENGTH = 24
"""The prefix length of each node's pod CIDR. As in Kubernetes, it allows 254 pods."""


def free_range(cluster: IPv4Network, taken: Iterable[str]) -> str | None:
    """Return the next free pod CIDR after the highest in ``taken``, wrapping around.

    Return None if no range is free.
    """
    length = max(PREFIX_LENGTH, cluster.prefixlen)
    used = {number for cidr in taken for number in _numbers(cidr, length)}
    candidates = _numbers(str(cluster), length)
    highest = max((number for number in used if number in candidates), default=candidates.start)
    number = next((number for number in chain(range(highest, candidates.stop), candidates) if number not in used), None)
    return None if number is None else f"{IPv4Address(number << 32 - length)}/{length}"


@lru_cache(8192)
def _numbers(cidr: str, length: int) -> range:
    """Return the subnets with prefix length ``length`` that overlap ``cidr``, each identified by its prefix as an
    integer.
    """
    network = IPv4Network(cidr)
    first, last = int(network.network_address), int(network.broadcast_address)
    return range(first >> 32 - length, (last >> 32 - length) + 1)


def natural_sort_key(name: str) -> tuple[tuple[int, str], ...]:
    """Return a sort key that puts node-2 before node-10."""
    return tuple((int(part), "") if part.isdigit() else (0, part) for part in re.split(r"(\d+)", name))


class NodeIPAMController(Controller):
    """Allocates pod CIDRs to nodes from ``cluster_cidr``.

    The controller uses a single worker, and remembers each allocation until the informer cache reflects it.
    """

    name = "range"
    workers = 1

    def __init__(self, env: Environment, cluster_cidr: str) -> None:
        super().__init__(env)
        self._cluster = IPv4Network(cluster_cidr)
        self._nodes = env.informer(core.Node)
        self._nodes.add_handler(self._on_change)
        self._allocated: dict[str, str] = {}
        self._released: dict[str, None] = {}
        """The CIDRs of deleted nodes, oldest first. They are reused only when no other range is free."""
        self._is_full = False
        """Whether the ranges are exhausted, and no node has been deleted since."""

    def _on_change(self, old: core.Node | None, new: core.Node | None) -> None:
        if old is not None and new is None:
            if cidr := self._allocated.pop(old.metadata.name, old.spec.podCIDR):
                self._released[cidr] = None
            self._is_full = False
        self.enqueue_object(old, new)

    async def sync(self, key: str) -> None:
        """Allocate a pod CIDR to every node that lacks one, in name order.

        ``key`` is the node that triggered the sync.
        """
        changed = self._nodes.get(key)
        if changed is not None and (changed.spec.podCIDR or key in self._allocated or self._is_full):
            return
        nodes = {node.metadata.name: node for node in self._nodes.list()}
        waiting = [name for name, node in nodes.items() if not node.spec.podCIDR and name not in self._allocated]
        # The nodes of one host got their ranges in this order.
        for name in sorted(waiting, key=natural_sort_key):
            taken = [node.spec.podCIDR for node in nodes.values() if node.spec.podCIDR]
            cidr = self._next([*taken, *self._allocated.values()])
            if cidr is None:
                message = f"No range is left in {self._cluster}: remove nodes that no longer exist."
                self.recorder.warning(nodes[name], "CIDRNotAvailable", message)
                self._is_full = True
                return
            await self._allocate(nodes[name], cidr)

    def _next(self, taken: list[str]) -> str | None:
        while (cidr := free_range(self._cluster, [*taken, *self._released])) is None and self._released:
            del self._released[next(iter(self._released))]
        return cidr

    async def _allocate(self, node: core.Node, cidr: str) -> None:
        changed: core.Node = meta.copy_of(node)
        changed.spec.podCIDR = cidr
        changed.spec.podCIDRs[:] = [cidr]
        try:
            await self.client.update(changed)
        except errors.NotFound:
            return
        if (cached := self._nodes.get(node.metadata.name)) is not None and cached.metadata.uid == node.metadata.uid:
            self._allocated[node.metadata.name] = cidr
        log.info("allocated a pod CIDR", extra={"node": node.metadata.name, "cidr": cidr})
