"""The load balancer controller: assigns addresses from a range that every proxy serves. ``plan_address`` is pure."""

import ipaddress
import logging
from collections.abc import Iterable
from dataclasses import dataclass

from knarr.control.api import meta
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.network.address_claims import AddressClaims
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

OWN_MANAGERS = ("kube-controller-manager", "knarr-addons")
"""The field manager names used by the processes that run this controller."""


@dataclass(frozen=True)
class Assignment:
    """The load balancer address to assign to a Service, or None. ``problem`` explains why assignment failed."""

    address: str | None
    problem: str = ""


def plan_address(service: core.Service, taken: Iterable[str], network: Network) -> Assignment:
    """Choose a Service's load balancer address, avoiding the addresses in ``taken``.

    ``spec.loadBalancerIP`` is used if it is set. Otherwise the Service keeps its current address if possible, or gets
    the first free address in ``network``.
    """
    if service.spec.type != "LoadBalancer" or meta.is_deleting(service):
        return Assignment(None)
    used = set(taken)
    requested = service.spec.loadBalancerIP
    held = [entry.ip for entry in service.status.loadBalancer.ingress]
    if requested:
        return _assign_requested(requested, used, network)
    if held and held[0] not in used and _is_in_network(held[0], network):
        return Assignment(held[0])
    free = next((str(address) for address in network.hosts() if str(address) not in used), None)
    return Assignment(free, "" if free else f"no address is left in {network}")


def other_manager(service: core.Service, network: Network) -> str:
    """Return the field manager of another controller that set the Service's address, or "" if there is none."""
    entries = service.status.loadBalancer.ingress
    if not entries or (len(entries) == 1 and _is_in_network(entries[0].ip, network)):
        return ""
    # An address outside the network is not sufficient evidence, because knarr's range may have changed.
    writers = (entry.manager for entry in service.metadata.managedFields if b'"f:ingress"' in entry.fieldsV1.Raw)
    return next((manager for manager in writers if manager not in OWN_MANAGERS), "")


def _assign_requested(requested: str, used: set[str], network: Network) -> Assignment:
    if not _is_in_network(requested, network):
        return Assignment(None, f"the requested address {requested} is not in {network}")
    if requested in used:
        return Assignment(None, f"the requested address {requested} belongs to another service")
    return Assignment(requested)


def _is_in_network(text: str, network: Network) -> bool:
    try:
        return ipaddress.ip_address(text) in network
    except ValueError:
        return False


def _load_balancer_index(service: core.Service) -> list[str]:
    """Index the services that need or have an address."""
    return [""] if service.spec.type == "LoadBalancer" or service.status.loadBalancer.ingress else []


class ServiceLBController(Controller):
    """Assigns and releases addresses. It has one worker, so that two services never get the same address."""

    name = "service"
    workers = 1

    def __init__(self, env: Environment, cidr: str, is_alone: bool = False) -> None:
        """Create the controller. Set ``is_alone`` if no second instance can exist, to skip reserving addresses."""
        super().__init__(env)
        self.network = ipaddress.ip_network(cidr)
        self.services = env.informer(core.Service)
        self.services.add_index("balanced", _load_balancer_index)
        self.services.add_handler(self._on_change)
        # Addresses that were assigned and that the watch may not show yet.
        self._assigned: dict[str, str] = {}
        # The keys of the Services from which another controller has removed knarr's address.
        self._cleared: set[str] = set()
        self._claims = None if is_alone else AddressClaims(self.client)

    def _on_change(self, old: core.Service | None, new: core.Service | None) -> None:
        if new is None and old is not None:
            self._assigned.pop(meta.key(old), None)
            if _load_balancer_index(old):
                self._retry_waiting()
        if old is not None:
            self._track_clearing(old, new)
        self.enqueue_object(old, new)

    def _track_clearing(self, old: core.Service, new: core.Service | None) -> None:
        """Record that another controller cleared a Service address that this controller would have kept.

        MetalLB clears addresses while it has no address to offer. If knarr then assigned a new address, the two
        controllers would undo each other's changes forever.
        """
        key = meta.key(old)
        if new is None or new.spec.type != "LoadBalancer" or new.status.loadBalancer.ingress:
            self._cleared.discard(key)
        elif old.status.loadBalancer.ingress and old.spec == new.spec:
            kept = plan_address(old, self._taken_addresses(key), self.network).address
            if kept == old.status.loadBalancer.ingress[0].ip:
                self._cleared.add(key)

    def _retry_waiting(self) -> None:
        for service in self.services.by_index("balanced", ""):
            if service.spec.type == "LoadBalancer" and not service.status.loadBalancer.ingress:
                self.queue.add(meta.key(service))

    async def sync(self, key: str) -> None:
        """Assign or release the address of Service ``key``. Services with a ``loadBalancerClass`` are ignored."""
        service = self.services.get(key)
        if service is None or service.spec.loadBalancerClass or not _load_balancer_index(service):
            return
        if manager := other_manager(service, self.network):
            await self._hand_over(service, f"{manager} has set its address")
            return
        if key in self._cleared:
            await self._hand_over(service, "another controller has removed its address")
            return
        taken = self._taken_addresses(key)
        plan = plan_address(service, taken, self.network)
        while plan.address and self._claims and not await self._claims.take(service, plan.address):
            taken.add(plan.address)
            plan = plan_address(service, taken, self.network)
        if plan.problem:
            self.recorder.warning(service, "AllocationFailed", plan.problem)
        held = [entry.ip for entry in service.status.loadBalancer.ingress]
        if held != ([plan.address] if plan.address else []):
            await self._write(service, plan.address)
            for address in held:
                if address != plan.address and self._claims:
                    await self._claims.release(service, address)

    async def _hand_over(self, service: core.Service, cause: str) -> None:
        """Release the address that knarr had assigned to a Service which another controller now manages."""
        self.recorder.normal(service, "LoadBalancerHandedOver", f"knarr does not manage this load balancer: {cause}")
        address = self._assigned.pop(meta.key(service), None)
        if address and self._claims:
            await self._claims.release(service, address)

    def _taken_addresses(self, key: str) -> set[str]:
        others = {meta.key(other): other for other in self.services.by_index("balanced", "") if meta.key(other) != key}
        seen = {entry.ip for other in others.values() for entry in other.status.loadBalancer.ingress}
        return seen | {address for other, address in self._assigned.items() if other in others}

    async def _write(self, service: core.Service, address: str | None) -> None:
        updated = meta.copy_of(service)
        del updated.status.loadBalancer.ingress[:]
        if address is not None:
            updated.status.loadBalancer.ingress.add(ip=address, ipMode="VIP")
            self._assigned[meta.key(service)] = address
        else:
            self._assigned.pop(meta.key(service), None)
        await self.client.update_status(updated)
        if address is not None:
            self.recorder.normal(service, "EnsuredLoadBalancer", f"Ensured load balancer at {address}")
