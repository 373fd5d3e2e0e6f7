"""Manage the IPAddress objects of cluster IPs, and the ServiceCIDRs that the IPs are allocated from.

A Service and its IPAddresses are written in the same transaction, so they stay consistent.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_address, ip_network
from typing import Any

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api import meta
from knarr.control.api.checks import names
from knarr.control.api.formats import times
from knarr.control.api.kinds import by_name
from knarr.control.api.validation.service import HEADLESS
from knarr.control.apiserver.admission import strategy
from knarr.control.apiserver.identity import SERVER_MANAGER
from knarr.control.apiserver.objects import ownership
from knarr.control.apiserver.objects.service_allocator import ALLOCATOR_NAME, MANAGER, Network
from knarr.control.apiserver.store.cache import Cache
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.preconditions import Companion
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import IPAddress, ServiceCIDR

SERVICES = by_name("services")
ADDRESSES = by_name("ipaddresses")
RANGES = by_name("servicecidrs")
NAME = "kubernetes"
"""The name of the default ServiceCIDR, which reflects ``--service-cluster-ip-range``."""
FINALIZER = "networking.k8s.io/service-cidr-finalizer"
"""The finalizer that prevents a ServiceCIDR from being removed while Services use its addresses."""
FAMILY = "ipaddress.kubernetes.io/ip-family"


def other_ranges(feed: Feed) -> list[Network]:
    """Return the ranges of the user-defined ServiceCIDRs, ordered by ServiceCIDR name."""
    networks: list[Network] = []
    for entry in feed.cache(RANGES).items(RANGES.registry_prefix):
        if entry.obj.metadata.name != NAME and not meta.is_deleting(entry.obj):
            networks += map(ip_network, entry.obj.spec.cidrs)
    return networks


def addresses_of(service: Service | None) -> Iterator[IPAddress]:
    """Yield an IPAddress object for each of a Service's cluster IPs."""
    if service is None:
        return
    for text in service.spec.clusterIPs or [service.spec.clusterIP]:
        if text not in ("", HEADLESS) and not names.ip(text):  # else validation refuses it
            yield _address(service, text)


def _load_balancer_addresses(service: Service | None) -> Iterator[IPAddress]:
    """Yield an IPAddress object for each of a Service's load balancer IPs."""
    if service is None:
        return
    for entry in service.status.loadBalancer.ingress:
        if entry.ip:
            yield _address(service, entry.ip)


def _address(service: Service, text: str) -> IPAddress:
    check_budget()
    parent = {"resource": "services", "namespace": service.metadata.namespace, "name": service.metadata.name}
    labels = {MANAGER: ALLOCATOR_NAME, FAMILY: f"IPv{ip_address(text).version}"}
    return IPAddress(metadata={"name": text, "labels": labels}, spec={"parentRef": parent})


def companions(new: Service | None, old: Service | None, feed: Feed) -> tuple[Companion, ...]:
    """Return the extra writes and deletions that keep a Service's IPAddress objects in line with its cluster IPs."""
    cache = feed.cache(ADDRESSES)
    desired = {obj.metadata.name: obj for obj in addresses_of(new)}
    companions = []
    held = {obj.metadata.name for obj in addresses_of(old)}
    for name, address in desired.items():
        key = ADDRESSES.registry_prefix + name
        current = cache.get(key)
        # A matching object that ``old`` did not hold belongs to a former service of this name, and is deleted with it.
        if current is None or name not in held or not meta.equal(current.spec, address.spec):
            now = times.now()
            ownership.record_create(ADDRESSES, address, SERVER_MANAGER, now.seconds)
            strategy.prepare_create(ADDRESSES, address, now)
            companions.append(Companion(ADDRESSES, key, address, _revision(current)))
            companions += _protect_range(name, feed.cache(RANGES))
    for address in (*addresses_of(old), *(_load_balancer_addresses(old) if new is None else ())):
        key = ADDRESSES.registry_prefix + address.metadata.name
        current = cache.get(key)
        if address.metadata.name not in desired and current is not None and meta.equal(current.spec, address.spec):
            companions.append(Companion(ADDRESSES, key, None, _revision(current)))
    return tuple(companions)


def in_use(range_: ServiceCIDR, feed: Feed) -> list[str]:
    """Return the allocated IPs in ``range_`` that are not covered by any active ServiceCIDR."""
    others = [
        ip_network(cidr)
        for entry in feed.cache(RANGES).items(RANGES.registry_prefix)
        if not meta.is_deleting(entry.obj)
        for cidr in entry.obj.spec.cidrs
    ]
    networks = [ip_network(cidr) for cidr in range_.spec.cidrs]
    used = []
    for entry in feed.cache(ADDRESSES).items(ADDRESSES.registry_prefix):
        ip = ip_address(entry.obj.metadata.name)
        if any(ip in network for network in networks) and not any(ip in network for network in others):
            used.append(entry.obj.metadata.name)
    return used


def find_duplicates(services: Iterable[Service]) -> Iterator[tuple[Service, str, str]]:
    """Yield (service, reason, message) for each cluster IP or node port that an older Service already uses."""
    holders: dict[Any, str] = {}
    for service in sorted(services, key=lambda obj: (obj.metadata.creationTimestamp.seconds, meta.key(obj))):
        for address in addresses_of(service):
            name = address.metadata.name
            if (first := holders.setdefault(name, meta.key(service))) != meta.key(service):
                message = f"cluster IP {name} is also allocated to service {first}: recreate one of them"
                yield service, "ClusterIPAlreadyAllocated", message
        for port in service.spec.ports:
            claim = (port.protocol, port.nodePort)
            if port.nodePort and (first := holders.setdefault(claim, meta.key(service))) != meta.key(service):
                message = f"node port {port.nodePort} is also allocated to service {first}: recreate one of them"
                yield service, "PortAlreadyAllocated", message


def _protect_range(ip: str, ranges: Cache) -> Iterator[Companion]:
    """Yield the writes that add a finalizer to the user-defined ServiceCIDRs containing ``ip``."""
    for entry in ranges.items(RANGES.registry_prefix):
        range_ = entry.obj
        is_protected = range_.metadata.name == NAME or FINALIZER in range_.metadata.finalizers
        if not is_protected and any(ip_address(ip) in ip_network(cidr) for cidr in range_.spec.cidrs):
            updated = meta.copy_of(range_)
            updated.metadata.finalizers.append(FINALIZER)
            yield Companion(RANGES, entry.key, updated, entry.revision)


def _revision(address: IPAddress | None) -> int:
    return int(address.metadata.resourceVersion) if address is not None else 0
