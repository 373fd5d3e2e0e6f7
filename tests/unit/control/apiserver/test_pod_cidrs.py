"""The index of the nodes' pod CIDRs, compared with a scan of all nodes."""

from ipaddress import ip_network
from random import Random

from knarr.control.apiserver.objects.pod_cidrs import NODES, PodRanges
from knarr.control.apiserver.store.cache import Cache
from knarr.control.apiserver.store.storage import Stored
from knarr.protos.k8s.core_v1_pb2 import Node


def test_a_node_is_found_if_and_only_if_its_range_overlaps() -> None:
    random = Random(1)
    cache = Cache(size=8)
    cache.reset([], 1)
    ranges = PodRanges(cache)
    assigned = dict[str, str]()
    for revision in range(2, 2000):
        name = f"n{random.randrange(9)}"
        cidr = str(
            ip_network(f"10.{random.randrange(3)}.{random.randrange(256)}.0/{random.choice([16, 20, 24])}", False)
        )
        overlapping = {
            node for node, other in assigned.items() if node != name and ip_network(other).overlaps(ip_network(cidr))
        }
        if random.random() < 0.9:  # otherwise the cache evicts some changes before the next lookup
            assert (ranges.owner(cidr, exclude=name) or None) in (overlapping or {None})
        if random.random() < 0.3 and name in assigned:
            cache.remove(NODES.registry_prefix + name, revision)
            del assigned[name]
        elif not overlapping:
            meta = {"name": name, "resourceVersion": str(revision)}
            assigned[name] = cidr
            cache.put(Stored(NODES.registry_prefix + name, Node(metadata=meta, spec={"podCIDRs": [cidr]}), revision))
        cache.advance(revision)
    assert ranges.owner("fd00::/64", exclude="") == ranges.owner("", exclude="") == ""
