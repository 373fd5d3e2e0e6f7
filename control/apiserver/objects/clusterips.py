"""The objects that stand for cluster IPs: an IPAddress for each, and the ServiceCIDRs that they come from.

A service and its IPAddresses are written in the same transaction, so the store never has one without the other. Pure.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_address, ip_network
from typing import Any

from control.api import meta, times
from control.api.kinds import by_name
from control.api.validation import names
from control.api.validation.service import HEADLESS
from control.apiserver.admission import strategy
from control.apiserver.objects import ownership
from control.apiserver.objects.addresses import MANAGER, OURS, Network
from control.apiserver.store.basis import Companion
from control.apiserver.store.cache import Cache
from control.apiserver.store.feed import Feed
from control.apiserver.store.identity import SERVER_MANAGER
from protos.k8s.core_v1_pb2 import Service
from protos.k8s.networking_v1_pb2 import IPAddress, ServiceCIDR

SERVICES, ADDRESSES, RANGES = by_name("services"), by_name("ipaddresses"), by_name("servicecidrs")
NAME = "kubernetes"
"""The range that the flag of the apiserver sets."""
FINALIZER = "networking.k8s.io/service-cidr-finalizer"
"""Keeps other ranges while services have addresses of theirs."""
FAMILY = "ipaddress.kubernetes.io/ip-family"


def other_ranges(feed: Feed) -> list[Network]:
    """The ranges that users have added, in the order of their names."""
    networks: list[Network] = []
    for entry in feed.cache(RANGES).items(RANGES.registry_prefix):
        if entry.obj.metadata.name != NAME and not meta.is_deleting(entry.obj):
            networks += map(ip_network, entry.obj.spec.cidrs)
    return networks


def addresses_of(service: Service | None) -> Iterator[IPAddress]:
    """The objects for the cluster IPs of a service, without what the server sets in new objects."""
    for text in (service.spec.clusterIPs or [service.spec.clusterIP]) if service is not None else ():
        if service is not None and text not in ("", HEADLESS) and not names.ip(text):  # else validation refuses it
            yield _address(service, text)


def _balanced(service: Service | None) -> Iterator[IPAddress]:
    """The objects by which load balancer controllers claim addresses."""
    for entry in service.status.loadBalancer.ingress if service is not None else ():
        if service is not None and entry.ip:
            yield _address(service, entry.ip)


def _address(service: Service, text: str) -> IPAddress:
    parent = {"resource": "services", "namespace": service.metadata.namespace, "name": service.metadata.name}
    labels = {MANAGER: OURS, FAMILY: f"IPv{ip_address(text).version}"}
    return IPAddress(metadata={"name": text, "labels": labels}, spec={"parentRef": parent})


def companions(new: Service | None, old: Service | None, feed: Feed) -> tuple[Companion, ...]:
    """The objects to write and to delete together with a service, where ``feed`` has others than there should be."""
    known = feed.cache(ADDRESSES)
    wanted = {each.metadata.name: each for each in addresses_of(new)}
    companions, held = [], {each.metadata.name for each in addresses_of(old)}
    for name, address in wanted.items():
        key = ADDRESSES.registry_prefix + name
        current = known.get(key)
        # An object that only looks right belongs to a former service of this name, and goes when that goes.
        if current is None or name not in held or not meta.equal(current.spec, address.spec):
            now = times.now()
            ownership.record_create(ADDRESSES, address, SERVER_MANAGER, now.seconds)
            strategy.prepare_create(ADDRESSES, address, now)
            companions.append(Companion(ADDRESSES, key, address, _revision(current)))
            companions += _protected(name, feed.cache(RANGES))
    for address in (*addresses_of(old), *(_balanced(old) if new is None else ())):
        key = ADDRESSES.registry_prefix + address.metadata.name
        current = known.get(key)
        if address.metadata.name not in wanted and current is not None and meta.equal(current.spec, address.spec):
            companions.append(Companion(ADDRESSES, key, None, _revision(current)))
    return tuple(companions)


def in_use(range_: ServiceCIDR, feed: Feed) -> list[str]:
    """The cluster IPs that are in no other range."""
    others = [
        ip_network(cidr)
        for entry in feed.cache(RANGES).items(RANGES.registry_prefix)
        if not meta.is_deleting(entry.obj)
        for cidr in entry.obj.spec.cidrs
    ]
    mine = [ip_network(cidr) for cidr in range_.spec.cidrs]
    used = []
    for entry in feed.cache(ADDRESSES).items(ADDRESSES.registry_prefix):
        ip = ip_address(entry.obj.metadata.name)
        if any(ip in network for network in mine) and not any(ip in network for network in others):
            used.append(entry.obj.metadata.name)
    return used


def doubles(services: Iterable[Service]) -> Iterator[tuple[Service, str, str]]:
    """Services whose cluster IP or node port an older one has, too: the service, a reason, and what to do."""
    holders: dict[Any, str] = {}
    for service in sorted(services, key=lambda each: (each.metadata.creationTimestamp.seconds, meta.key(each))):
        for address in addresses_of(service):
            name = address.metadata.name
            if (first := holders.setdefault(name, meta.key(service))) != meta.key(service):
                message = f"cluster IP {name} belongs to the service {first} too: delete and create one of them"
                yield service, "ClusterIPAlreadyAllocated", message
        for port in service.spec.ports:
            claim = (port.protocol, port.nodePort)
            if port.nodePort and (first := holders.setdefault(claim, meta.key(service))) != meta.key(service):
                message = f"node port {port.nodePort} belongs to the service {first} too: delete and create one of them"
                yield service, "PortAlreadyAllocated", message


def _protected(ip: str, ranges: Cache) -> Iterator[Companion]:
    """The range of an address that is given out, with the finalizer that keeps it, unless it has that already."""
    for entry in ranges.items(RANGES.registry_prefix):
        range_ = entry.obj
        is_kept = range_.metadata.name == NAME or FINALIZER in range_.metadata.finalizers
        if not is_kept and any(ip_address(ip) in ip_network(cidr) for cidr in range_.spec.cidrs):
            kept = meta.copy_of(range_)
            kept.metadata.finalizers.append(FINALIZER)
            yield Companion(RANGES, entry.key, kept, entry.revision)


def _revision(known: IPAddress | None) -> int:
    return int(known.metadata.resourceVersion) if known is not None else 0
