"""Assign values that depend on other objects, such as cluster IPs, CRD names and a pod's service account.

``complete_pod`` runs as an admission plugin. The ``settle_*`` functions are registered as ``Kind.settlement``.
"""

import random
from collections.abc import Iterator
from typing import Any, Protocol

from knarr.concurrency.offload import edit
from knarr.control.api import errors, meta
from knarr.control.api.custom.status import accept_names, report_unevaluated_rules
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.staticpods import is_mirror
from knarr.control.apiserver.admission import service_account, strategy
from knarr.control.apiserver.auth.issuer import Issuer
from knarr.control.apiserver.objects import clusterips
from knarr.control.apiserver.objects.pod_cidrs import NODES, PodRanges
from knarr.control.apiserver.objects.service_allocator import (
    ALLOCATOR_NAME,
    MANAGER,
    Allocator,
    Claim,
    NotAvailable,
    claims_of,
)
from knarr.control.apiserver.store.feed import DEFINITIONS, Feed
from knarr.control.apiserver.store.preconditions import NOTHING, Basis, Companion
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition

SERVICES = by_name("services")
PODS = by_name("pods")
ACCOUNTS = by_name("serviceaccounts")
IP_ADDRESSES = by_name("ipaddresses")


class Server(Protocol):
    """The subset of the Registry interface that the allocation functions use."""

    feed: Feed
    allocator: Allocator
    pod_ranges: PodRanges
    signer: Issuer | None

    async def get(self, kind: Kind, namespace: str, name: str) -> Any:
        """The current state of one object. Raises NotFound."""


async def complete_pod(server: Server, pod: core.Pod) -> Basis:
    """Assign a service account and its token to a new pod, if the server can sign tokens.

    Return a precondition that fails the write if the cached account was outdated. Raises Forbidden if the pod asks for
    an account that does not exist.
    """
    if server.signer is None or is_mirror(pod):
        return NOTHING
    namespace, name = pod.metadata.namespace, pod.spec.serviceAccountName or service_account.DEFAULT
    basis = NOTHING
    key = key_of(ACCOUNTS, namespace, name)
    if (cached := server.feed.cache(ACCOUNTS).stored(key)) is not None:
        account, basis = cached.obj, Basis(unchanged={key: cached.revision})
    else:
        account = await _account(server, pod, namespace, name)
    volume = strategy.generated_name(service_account.VOLUME_PREFIX, random.choice)
    await edit(pod, lambda new: service_account.assign_service_account(new, account, volume))
    return basis


async def _account(server: Server, pod: core.Pod, namespace: str, name: str) -> core.ServiceAccount:
    try:
        account: core.ServiceAccount = await server.get(ACCOUNTS, namespace, name)
        return account
    except errors.NotFound as err:
        if name != service_account.DEFAULT:  # the default account is created soon after its namespace
            message = f"error looking up service account {namespace}/{name}: {err.message}"
            raise errors.forbidden(PODS, pod.metadata.name or pod.metadata.generateName, message) from err
        return core.ServiceAccount(metadata={"name": name})


def contested_by_service(service: core.Service) -> core.ServiceSpec:
    """Return the part of a Service whose changes require allocating addresses and ports again."""
    return service.spec


async def settle_service(server: Server, new: core.Service | None, old: core.Service | None) -> tuple[Companion, ...]:
    """Allocate a Service's cluster IPs and node ports. Raises Invalid if a requested value is unavailable.

    Return the related writes, such as IPAddress objects, that belong in the same transaction.
    """
    if new is not None:
        server.allocator.more = clusterips.other_ranges(server.feed)
        in_use = _InUse(server.feed, new)
        try:
            await edit(new, lambda service: server.allocator.allocate(service, in_use, old))
        except NotAvailable as err:
            raise errors.invalid(SERVICES, new.metadata.name, err.causes) from err
    return clusterips.companions(new, old, server.feed)


class _InUse:
    """The set of IPs and node ports that other Services use or that IPAddress objects reserve."""

    def __init__(self, feed: Feed, exclude: core.Service) -> None:
        services = feed.cache(SERVICES)
        self._addresses = feed.cache(IP_ADDRESSES)
        self._holders = services.tally(_count_claims)
        self._own = claims_of(services.get(key_of(SERVICES, exclude.metadata.namespace, exclude.metadata.name)))

    def __contains__(self, claim: object) -> bool:
        address = self._addresses.get(key_of(IP_ADDRESSES, "", claim)) if isinstance(claim, str) else None
        is_reserved = address is not None and address.metadata.labels.get(MANAGER) != ALLOCATOR_NAME
        return is_reserved or self._holders[claim] > (claim in self._own)


def _count_claims(service: core.Service) -> Iterator[tuple[Claim, int]]:
    return ((claim, 1) for claim in claims_of(service))


def contested_by_node(node: core.Node) -> str:
    """Return the node's pod CIDR, which must not overlap with other nodes' CIDRs."""
    return node.spec.podCIDR


async def settle_node(server: Server, new: core.Node | None, old: core.Node | None) -> tuple[Companion, ...]:
    """Reject a node whose pod CIDR overlaps with that of another node. Raises Conflict."""
    if new is None:
        return ()
    name = new.metadata.name
    if old is None and server.feed.cache(NODES).get(key_of(NODES, "", name)) is not None:
        return ()  # the name is taken, so report AlreadyExists instead
    for cidr in new.spec.podCIDRs or [new.spec.podCIDR]:
        if other := server.pod_ranges.owner(cidr, exclude=name):
            message = f"{cidr} overlaps with the pod addresses of node {other}: choose another range"
            raise errors.conflict(NODES, name, message)
    return ()


async def settle_definition(
    server: Server, new: CustomResourceDefinition | None, old: CustomResourceDefinition | None
) -> tuple[Companion, ...]:
    """Record in a CRD's status whether its names are accepted, and which of its CEL rules are not evaluated."""
    if new is not None:
        report_unevaluated_rules(new)
        accept_names(new, _others(server, DEFINITIONS, new))
    return ()


def _others[ObjectT: ApiObject](server: Server, kind: Kind, obj: ObjectT) -> list[ObjectT]:
    """Return all cached objects of the kind except ``obj``. The caller must ensure that the cache is up to date."""
    objects = (item.obj for item in server.feed.cache(kind).items(kind.registry_prefix))
    return [other for other in objects if meta.key(other) != meta.key(obj)]
