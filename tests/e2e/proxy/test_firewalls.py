"""Services behind third-party firewalls, accessed from a neighbor of the node."""

import asyncio
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from support.waiting import until_async

from tests.support.firewalls import load, saved

pytestmark = [
    pytest.mark.root,
    pytest.mark.needs("iptables-legacy", "nft", "ip"),
]
VIP = "10.96.0.10"
NODE = "192.168.77.1"
NEIGHBOR = "192.168.77.2"


@pytest.fixture
def neighbor(ns: Any) -> Iterator[Any]:
    """A host that routes service traffic through the node."""
    other = type(ns)()
    ns.connect_to(other, "uplink0", f"{NEIGHBOR}/24")
    ns.run("ip", "address", "add", f"{NODE}/24", "dev", "uplink0")
    other.run("ip", "route", "add", "default", "via", NODE)
    yield other
    other.close()


async def respond(reader: Any, writer: Any) -> None:
    writer.write(b"pod")


async def try_request(client: Any, address: str, port: int) -> bytes:
    try:
        async with asyncio.timeout(0.5):
            return bytes(await client.ask(address, port))
    except OSError, TimeoutError:
        return b""


async def test_a_third_party_firewall_is_opened_only_for_services(
    ns: Any, neighbor: Any, pods: Any, start_proxy: Any, service: Any, slices: Any
) -> None:
    await pods("10.244.0.2", respond)
    web = service(type="NodePort", ports=[{"port": 80, "targetPort": 8080, "nodePort": 30080}])
    proxy = await start_proxy(web, slices("10.244.0.2"))
    private = ns.listen("0.0.0.0", 5432)

    async def responds() -> bool:
        return [await try_request(neighbor, *target) for target in ((VIP, 80), (NODE, 30080))] == [b"pod"] * 2

    for name in ("ufw", "firewalld", "nftables"):
        ns.run("nft", "flush", "ruleset")  # with the proxy's own table
        ns.call(load, name)
        await until_async(responds)
        for address in (NODE, VIP):
            with pytest.raises(OSError), neighbor.call(socket.create_connection, (address, 5432), 0.1):
                pass
    private.close()
    proxy.terminate()
    assert await proxy.wait() == 0, proxy.output()
    neighbor.call(load, name)
    assert ns.call(saved) == neighbor.call(saved)  # the proxy's rules are gone, and the firewall's are intact
