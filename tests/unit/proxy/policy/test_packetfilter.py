"""Which connections are cut when policies change."""

import pytest

from knarr.control.api.networking.isolation import Isolation, Opening
from knarr.linux.conntrack import Connection
from knarr.network import ranges
from knarr.proxy.policy.packetfilter import is_forbidden
from knarr.proxy.policy.ruleset import ANY, Closed

CLIENT, NODE, ELSEWHERE = "10.244.0.2", "192.0.2.1", "198.51.100.1"


@pytest.mark.parametrize(
    ("server", "port", "expected"), [(NODE, 30080, True), (NODE, 30081, False), (ELSEWHERE, 30080, False)]
)
def test_a_node_port_is_filtered_only_at_addresses_of_nodes(server: str, port: int, expected: bool) -> None:
    isolation = Isolation({}, {}, (), hosts=ranges.addresses([NODE]))
    connection = Connection(ranges.number(CLIENT), ranges.number(server), 6, port, 0, b"")
    closed = Closed(ANY, "TCP", 30080, ranges.addresses([CLIENT]))
    assert is_forbidden(connection, isolation, [closed]) == expected


def test_a_closed_service_is_forbidden_even_to_a_pod_with_unrestricted_egress() -> None:
    client, service = ranges.number(CLIENT), ranges.number("10.96.0.10")
    isolation = Isolation({}, {client: 0}, ((Opening(ranges.EVERYWHERE),),), hosts=())
    closed = Closed("10.96.0.10", "TCP", 80, ranges.addresses([CLIENT]))
    assert is_forbidden(Connection(client, service, 6, 80, 0, b""), isolation, [closed])
    assert is_forbidden(Connection(client, service, 6, 64080, 0, b"", service, 80), isolation, [closed]), "redirected"
