"""Services and the programs of the host have the same ports, without conflicts."""

import asyncio
from contextlib import suppress

import pytest
import yaml
from support.pod_servers import VIP, named
from support.waiting import until_async

pytestmark = pytest.mark.root

ADDRESSES = (VIP, "10.98.0.1", "192.0.2.7")


def rewrite(proxy, *objects):
    new = proxy.directory / "new.yaml"
    new.write_text(yaml.safe_dump_all(objects))
    new.replace(proxy.file)


async def responses(ns, port, addresses=ADDRESSES):
    """What each address responds; None if it refuses."""
    requests = (asyncio.wait_for(ns.ask(address, port), 15) for address in addresses)
    results = await asyncio.gather(*requests, return_exceptions=True)
    return [None if isinstance(result, ConnectionRefusedError) else result for result in results]


async def test_programs_on_all_addresses_get_no_connection_of_a_service(ns, pods, start_proxy, service, slices):
    await pods("10.244.0.2", named("pod"), 9000)
    for port in (80, 64080, 8080):  # the service's port, the proxy's first choice for it, and a port of no service
        await pods("0.0.0.0", named("host"), port)
    web = service(
        type="LoadBalancer",
        ports=[{"name": "a", "port": 80}, {"name": "b", "port": 443}],
        externalIPs=["192.0.2.7"],
        status={"loadBalancer": {"ingress": [{"ip": "10.98.0.1"}]}},
    )
    endpoints = {**slices("10.244.0.2"), "ports": [{"name": name, "port": 9000} for name in "ab"]}
    proxy = await start_proxy(web, endpoints, flags=("--pod-cidr=10.244.0.0/24",))
    await pods("0.0.0.0", named("host"), 443)  # this one starts after the service
    for port in (80, 443):
        assert await responses(ns, port) == [b"pod"] * 3
        assert await ns.ask("127.0.0.1", port) == b"host"
    assert [listener.connections_accepted for listener in await proxy.listeners()] == [1] * 6
    assert await responses(ns, 8080, ADDRESSES[:2]) == [None] * 2

    async def all_respond(expected):
        return await responses(ns, 80) == [expected] * 3

    ns.run("nft", "flush", "ruleset")
    await until_async(lambda: all_respond(b"pod"), "the redirects to be restored")
    rewrite(proxy, web)
    await until_async(lambda: all_respond(None), "a service without endpoints to refuse")
    proxy.terminate()
    assert await proxy.wait() == 0
    assert "redirects" not in ns.run("nft", "list", "tables")


async def test_no_other_program_gets_the_traffic_of_a_crashed_proxy(ns, pods, start_proxy, service, slices):
    await pods("10.244.0.2", named("pod"), 9000)
    ports = [{"name": name, "port": 80, "nodePort": 30080, "protocol": name.upper()} for name in ("tcp", "udp")]
    endpoints = slices("10.244.0.2")
    endpoints["ports"] = [{"name": name, "port": 9000, "protocol": name.upper()} for name in ("tcp", "udp")]
    objects = service(type="NodePort", ports=ports), endpoints
    proxy = await start_proxy(*objects)
    targets = ((VIP, 80), ("127.0.0.1", 30080))

    async def answers(target):
        with suppress(OSError):
            async with asyncio.timeout(0.5):
                return await ns.ask(*target)

    for target in targets:
        await until_async(lambda target=target: answers(target), "the proxy to serve the port")
    proxy.process.kill()
    await proxy.wait()
    await until_async(lambda: not ns.run("ss", "-Hltun", "( sport = 64080 or sport = 30080 )"), "its ports to be free")
    for port in (64080, 30080):
        await pods("0.0.0.0", named("other"), port)
    with ns.datagram_socket("0.0.0.0", 64080) as other, ns.datagram_socket() as client:
        client.sendto(b"for the service", (VIP, 80))
        client.sendto(b"for the program", ("127.0.0.1", 64080))
        assert other.recv(99) == b"for the program"
    assert await ns.ask("127.0.0.1", 64080) == b"other"
    assert [await answers(target) for target in targets] == [None, None]

    await start_proxy(*objects)
    await until_async(lambda: answers(targets[0]), "the next proxy to choose another port")
    assert [await answers(target) for target in targets] == [b"pod", None]


async def test_a_udp_client_keeps_its_port_while_a_service_gets_its_first_pod(ns, start_proxy, service, slices):
    dns = service(ports=[{"port": 53, "protocol": "UDP"}])
    endpoints = slices("10.244.0.2", port=5353)
    endpoints["ports"][0]["protocol"] = "UDP"
    with ns.datagram_socket("0.0.0.0", 53) as host, ns.datagram_socket("10.244.0.2", 5353) as pod:
        proxy = await start_proxy(dns)
        with ns.datagram_socket() as client:
            client.connect((VIP, 53))
            client.send(b"early")
            with pytest.raises(ConnectionRefusedError):
                client.recv(9)
            rewrite(proxy, dns, endpoints)
            pod.setblocking(False)

            def arrives():
                client.send(b"query")
                return pod.recvfrom(9)

            _, sender = await until_async(arrives, retry_on=(BlockingIOError, ConnectionRefusedError))
            pod.sendto(b"response", sender)
            assert await until_async(lambda: client.recv(9), retry_on=ConnectionRefusedError) == b"response"
        host.setblocking(False)
        with pytest.raises(BlockingIOError):
            host.recv(9)


async def test_an_external_ip_does_not_take_a_port_of_the_hosts_own_address(ns, pods, start_proxy, service, slices):
    ns.run("sh", "-ec", "ip link add eth0 up type bridge; ip address add 192.0.2.1/24 dev eth0")
    await pods("10.244.0.2", named("pod"))
    await pods("0.0.0.0", named("sshd"), 22)
    ports = [{"port": 22, "targetPort": 8080}]
    first = service(ports=ports, externalIPs=["192.0.2.1", "192.0.2.7"])
    second = service("second", clusterIP="10.96.0.11", ports=ports, externalIPs=["192.0.2.7"])
    proxy = await start_proxy(first, slices("10.244.0.2"), second, slices("10.244.0.2", name="second"))
    assert await responses(ns, 22, ("192.0.2.1", "192.0.2.7")) == [b"sshd", b"pod"]
    failed = sorted(listener.address for listener in await proxy.listeners() if "already in use" in listener.error)
    assert failed == ["192.0.2.1:22", "192.0.2.7:22"], "only one of two services gets an address"


async def test_only_one_of_two_clusters_serves_an_external_ip(ns, pods, start_proxy, service, slices):
    await pods("10.244.0.2", named("first"))
    await pods("10.244.0.3", named("second"))
    first = await start_proxy(service(externalIPs=["192.0.2.7"]), slices("10.244.0.2"))
    await until_async(lambda: ns.ask("192.0.2.7", 80), "the first cluster to serve the address", retry_on=OSError)
    web = service(clusterIP="10.100.0.10", externalIPs=["192.0.2.7"])
    second = await start_proxy(web, slices("10.244.0.3"), flags=("--service-cidr=10.100.0.0/16",))
    await until_async(lambda: "10.100.0.10" in ns.run("nft", "list", "ruleset"), "the second cluster's redirects")
    (error,) = (listener.error for listener in await second.listeners() if listener.error)
    assert "192.0.2.7:80: Address already in use by another cluster" in error and "at 10.96.0.0" in error
    assert not any(listener.error for listener in await first.listeners())
    assert await responses(ns, 80, ("192.0.2.7", "10.100.0.10")) == [b"first", b"second"]

    async def is_taken_over():
        return await responses(ns, 80, ["192.0.2.7"]) == [b"second"]

    rewrite(first, service(externalIPs=["192.0.2.7"]))  # without endpoints, it must not refuse the other's clients
    await until_async(is_taken_over, "the second cluster to serve the address")
