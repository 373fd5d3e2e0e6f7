"""Evaluate a cluster's NetworkPolicies to find which pods are isolated, and which connections are still allowed.

The rules follow the Kubernetes page "Network Policies". A pod that no policy selects is unrestricted. A selected pod
may have only the connections that some policy allows. Both the sender's egress and the receiver's ingress must allow a
connection, but responses need no rule. A node may always reach pods, and pods may always reach their node.
The exceptions are the DNS server and the ingress controller on that node, which ``builtin_peers.py`` treats as pods.

Only IPv4 is evaluated, because addresses are represented as 32-bit integers. IPv6 addresses and CIDRs, which are
recognized by their colons, are skipped. This module is pure (it does no I/O).
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Network
from typing import Any, NamedTuple

from knarr.control.api.networking import builtin_peers
from knarr.control.api.networking.pod_index import PodIndex, Selection, uid_of
from knarr.network import ranges
from knarr.network.ranges import EVERYWHERE, Ranges
from knarr.protos.k8s.core_v1_pb2 import Namespace, Node, Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyPort

PORT_MAX = 65535
_PRIVATE = ("10.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16")
_PUBLIC = ranges.invert(ranges.union(span for cidr in _PRIVATE for span in ranges.network(cidr)))

Spans = tuple[tuple[int, int], ...]
"""A tuple of inclusive (first, last) port ranges."""


class Opening(NamedTuple):
    """The peer addresses and port range that a policy allows. An empty ``protocol`` allows all protocols and ports."""

    peers: Ranges
    protocol: str = ""
    first: int = 0
    last: int = PORT_MAX

    def covers(self, protocol: str, port: int) -> bool:
        """Return whether the given protocol and port are allowed."""
        return not self.protocol or (self.protocol == protocol and self.first <= port <= self.last)


Openings = tuple[Opening, ...]


@dataclass(frozen=True)
class Isolation:
    """The result of evaluating all NetworkPolicies.

    Attributes:
        ingress: maps the address of each pod that is isolated for ingress to an index into ``openings``.
        egress: the same mapping for the pods that are isolated for egress.
        openings: the sets of allowed connections. Several pods can share one set.
        hosts: the nodes' addresses, which may always connect.
        permissions: maps each pod in ``egress`` to its connections to the DNS server and the ingress controller.
        holders: maps each address that the rules treat as that of a particular pod to the pod's UID.
    """

    ingress: dict[int, int]
    egress: dict[int, int]
    openings: tuple[Openings, ...]
    hosts: Ranges
    permissions: dict[int, frozenset[builtin_peers.Permission]] = field(default_factory=dict)
    holders: dict[int, str] = field(default_factory=dict)

    def denied_by_egress(self, server: str, protocol: str, port: int) -> Ranges:
        """Return the pods that may not connect to a port of ``builtin_peers.DNS`` or ``builtin_peers.CONTROLLER``."""
        kinds = set(self.permissions.values())
        denied = {granted for granted in kinds if not builtin_peers.allows(granted, server, protocol, port)}
        return ranges.union((address, address) for address, granted in self.permissions.items() if granted in denied)

    def denied_clients(self, target: int, protocol: str, port: int) -> Ranges:
        """Return the client addresses that may not connect to the given port at ``target``.

        ``target`` does not have to be a pod's address.
        """
        place = self.ingress.get(target)
        senders = tuple(at for at in self._senders if not self._allows_egress(at, target, protocol, port))
        key = (place, protocol, port, senders)
        if key not in self._denied_cache:
            self._denied_cache[key] = self._denied_clients(*key)
        return self._denied_cache[key]

    def allows_egress(self, source: int, target: int, protocol: str, port: int) -> bool:
        """Whether the egress policies of the pod at ``source`` allow a connection."""
        return source not in self.egress or self._allows_egress(self.egress[source], target, protocol, port)

    def outside_ports(self) -> dict[int, list[tuple[int, int]]]:
        """Return the TCP port ranges that each pod in ``egress`` may reach at every public IPv4 address.

        An HTTP proxy resolves names itself, so a rule with an exception could not be enforced for its clients.
        """
        ports = {
            place: [
                (opening.first, opening.last)
                for opening in self.openings[place]
                if opening.protocol in ("", "TCP") and not ranges.without(_PUBLIC, opening.peers)
            ]
            for place in self._senders
        }
        return {address: ports[place] for address, place in self.egress.items()}

    def ingress_openings(self, target: int) -> Openings:
        """The connections that the pod at ``target`` may accept."""
        return self.openings[self.ingress[target]] if target in self.ingress else (Opening(EVERYWHERE),)

    def _denied_clients(self, place: int | None, protocol: str, port: int, senders: tuple[int, ...]) -> Ranges:
        denied = [span for at in senders for span in self._senders[at]]
        if place is not None:
            open_to = (span for o in self.openings[place] if o.covers(protocol, port) for span in o.peers)
            denied += ranges.invert(ranges.union(open_to))
        return ranges.without(ranges.union(denied), self.hosts)

    def _allows_egress(self, place: int, target: int, protocol: str, port: int) -> bool:
        return any(o.covers(protocol, port) and ranges.contains(o.peers, target) for o in self.openings[place])

    @cached_property
    def _senders(self) -> dict[int, Ranges]:
        """The pods that are isolated for egress, by their index in ``openings``."""
        by_place = defaultdict(list)
        for address, place in self.egress.items():
            by_place[place].append((address, address))
        return {place: ranges.union(addresses) for place, addresses in by_place.items()}

    @cached_property
    def _denied_cache(self) -> dict[Any, Ranges]:
        """The cached results of ``denied_clients``. Results can be large, and many backends share the same result."""
        return {}


def isolate(
    policies: Iterable[NetworkPolicy],
    pods: Iterable[Pod],
    namespaces: Iterable[Namespace],
    nodes: Iterable[Node],
    own: Ranges = (),
) -> Isolation:
    """Evaluate the policies. ``own`` lists additional addresses that belong to nodes."""
    return Evaluation(policies, pods, namespaces, nodes, own).result()


class _Effect(NamedTuple):
    """What one policy allows, and the selections of pods from which that was computed.

    ``ingress`` has the addresses of the pods that share each set of allowed connections. ``senders`` are the pods to
    which ``egress`` and ``permissions`` apply.
    """

    ingress: list[tuple[list[int], Openings]]
    senders: list[int]
    egress: Openings
    permissions: frozenset[builtin_peers.Permission]
    selections: set[Selection]


class Evaluation:
    """Evaluates policies again as pods change, but only the policies that select these pods or have them as peers."""

    def __init__(
        self,
        policies: Iterable[NetworkPolicy],
        pods: Iterable[Pod],
        namespaces: Iterable[Namespace],
        nodes: Iterable[Node],
        own: Ranges = (),
    ) -> None:
        nodes = list(nodes)
        namespaces = list(namespaces)
        self.policies = list(policies)
        self.index = PodIndex(pods, namespaces)
        self._labels = {item.metadata.name: item.metadata.labels for item in namespaces}
        cidrs = (node.spec.podCIDR for node in nodes if node.spec.podCIDR)
        self._pod_ranges = ranges.union(span for cidr in cidrs for span in ranges.network(cidr))
        self._hosts = ranges.union((*own, *ranges.addresses(_addresses(nodes))))
        self._node_ips = {node.metadata.name: node_ip for node in nodes if (node_ip := _address_among_pods(node))}
        self._effects = [self._evaluate(policy) for policy in self.policies]

    def update(self, pods: dict[int, Pod | None]) -> bool:
        """Record which pods have these addresses now. Return whether any policy is affected."""
        affected = set[Selection]().union(*(self.index.update(address, pod) for address, pod in pods.items()))
        for at, effect in enumerate(self._effects):
            if not effect.selections.isdisjoint(affected):
                self._effects[at] = self._evaluate(self.policies[at])
        return bool(affected)

    def _evaluate(self, policy: NetworkPolicy) -> _Effect:
        spec = policy.spec
        namespace = policy.metadata.namespace
        self.index.consulted = set()
        targets = self.index.select(frozenset([namespace]), spec.podSelector)
        ingress = []
        if "Ingress" in spec.policyTypes:
            rules = [(self.index.peers(getattr(rule, "from"), namespace), rule.ports) for rule in spec.ingress]
            groups = _group_by_ports(targets, [port for _, ports in rules for port in ports])
            ingress = [(addresses, tuple(_ingress(rules, spans))) for spans, addresses in groups.items()]
        if "Egress" not in spec.policyTypes:
            return _Effect(ingress, [], (), frozenset(), self.index.consulted)
        # Here the receivers are the peers, so the result is the same for all selected pods.
        egress = tuple(opening for rule in spec.egress for opening in _egress(rule, self.index, namespace))
        granted = frozenset(builtin_peers.permissions(policy, self._labels, self._pod_ranges))
        return _Effect(ingress, [*targets], egress, granted, self.index.consulted)

    def result(self) -> Isolation:
        """Combine the effects of all policies."""
        places = _OpeningIndex()
        ingress: dict[int, list[int]] = defaultdict(list)
        egress: dict[int, list[int]] = defaultdict(list)
        permissions: dict[int, frozenset[builtin_peers.Permission]] = {}
        for effect in self._effects:
            for addresses, openings in effect.ingress:
                place = places.add(openings)
                for address in addresses:
                    ingress[address].append(place)
            place = places.add(effect.egress)
            granted = effect.permissions
            for address in effect.senders:
                egress[address].append(place)
                permissions[address] = granted | permissions[address] if address in permissions else granted
        # The packet filter does not see what pods send to their host, but it does see what they send to these nodes.
        to_node = {name: places.add([Opening(ranges.addresses([ip]))]) for name, ip in self._node_ips.items()}
        for address, allowed in egress.items() if to_node else ():
            if (node := self.index.pods[address].spec.nodeName) in to_node:
                allowed.append(to_node[node])
        return Isolation(
            ingress={address: places._combine(allowed) for address, allowed in ingress.items()},
            egress={address: places._combine(allowed) for address, allowed in egress.items()},
            openings=tuple(places.openings),
            hosts=self._hosts,
            permissions=permissions,
            holders={address: uid_of(self.index.pods[address]) for address in self.index.selected()},
        )


class _OpeningIndex:
    """A numbered list of sets of allowed connections, which lets several pods refer to the same set."""

    def __init__(self) -> None:
        self.openings: list[Openings] = []
        self._combined: dict[tuple[int, ...], int] = {}

    def add(self, openings: Iterable[Opening]) -> int:
        self.openings.append(tuple(opening for opening in openings if opening.peers))
        return len(self.openings) - 1

    def _combine(self, places: Sequence[int]) -> int:
        key = tuple(places)
        if key not in self._combined:
            self._combined[key] = (
                key[0] if len(key) == 1 else self.add(o for place in key for o in self.openings[place])
            )
        return self._combined[key]


def _group_by_ports(pods: dict[int, Pod], ports: Sequence[NetworkPolicyPort]) -> dict[tuple[Spans, ...], list[int]]:
    """Group the receivers' addresses by the numbers of ``ports``. A named port can differ from pod to pod."""
    if not any(map(_is_named, ports)):
        return {tuple(_resolve_port(port, Pod()) for port in ports): [*pods]}
    groups = defaultdict(list)
    for address, pod in pods.items():
        groups[tuple(_resolve_port(port, pod) for port in ports)].append(address)
    return groups


def _ranges(pods: Iterable[tuple[int, Pod]]) -> Ranges:
    return ranges.union((address, address) for address, _ in pods)


def _ingress(rules: Iterable[tuple[Ranges, Sequence[Any]]], spans: Iterable[Spans]) -> Iterator[Opening]:
    """Yield the connections to one pod that ingress rules allow.

    ``spans`` holds the resolved port numbers for each port in ``rules``, in the same order.
    """
    left = iter(spans)
    for peers, ports in rules:
        if not ports:
            yield Opening(peers)
        for port in ports:
            yield from (Opening(peers, port.protocol, *span) for span in next(left))


def _egress(rule: NetworkPolicyEgressRule, cluster: PodIndex, namespace: str) -> Iterator[Opening]:
    """Yield the connections that an egress rule allows.

    Named ports are resolved separately for each destination pod.
    """
    peers = cluster.peers(rule.to, namespace)
    if not rule.ports:
        yield Opening(peers)
    for port in rule.ports:
        if not _is_named(port):
            yield from (Opening(peers, port.protocol, *span) for span in _resolve_port(port, Pod()))
            continue
        by_spans = defaultdict(list)
        for address, pod in cluster.within(peers):
            by_spans[_resolve_port(port, pod)].append((address, pod))
        for spans, pods in by_spans.items():
            yield from (Opening(_ranges(pods), port.protocol, *span) for span in spans)


def _is_named(port: NetworkPolicyPort) -> bool:
    # The port is an IntOrString, whose type is 0 for a number and 1 for a string.
    return bool(port.HasField("port") and port.port.type == 1)


def _resolve_port(port: NetworkPolicyPort, pod: Pod) -> Spans:
    """Resolve a policy's port to ranges of port numbers. A named port is looked up in ``pod``."""
    if not port.HasField("port"):
        return ((0, PORT_MAX),)
    if not _is_named(port):
        return ((port.port.intVal, port.endPort or port.port.intVal),)
    # As with a Service's targetPort, the port may belong to a sidecar, but not to an ordinary init container.
    sidecars = (container for container in pod.spec.initContainers if container.restartPolicy == "Always")
    declared = (container_port for container in (*pod.spec.containers, *sidecars) for container_port in container.ports)
    return tuple(
        (container_port.containerPort, container_port.containerPort)
        for container_port in declared
        if container_port.name == port.port.strVal and (container_port.protocol or "TCP") == port.protocol
    )


def _addresses(nodes: Iterable[Node]) -> Iterator[str]:
    for node in nodes:
        for entry in node.status.addresses:
            if entry.type in ("InternalIP", "ExternalIP") and ":" not in entry.address:
                yield entry.address
        if node.spec.podCIDR and ":" not in node.spec.podCIDR:
            yield node.spec.podCIDR.partition("/")[0]  # its address in the tunnels between hosts
        if _address_among_pods(node):
            yield str(IPv4Network(node.spec.podCIDR, strict=False)[1])  # its bridge, the host's source address


def _address_among_pods(node: Node) -> str:
    """Return the node's address if it is in its own pod CIDR, as with the additional nodes of ``ctl up --nodes``."""
    cidr = node.spec.podCIDR
    pods = ranges.network(cidr) if cidr and ":" not in cidr else ()
    internal = (
        entry.address for entry in node.status.addresses if entry.type == "InternalIP" and ":" not in entry.address
    )
    return next((address for address in internal if ranges.contains(pods, ranges.number(address))), "")
