"""The proxy's listeners follow services, endpoints and pods that come and go."""

import asyncio
import contextlib

import pytest
from support.pod_servers import VIP, echo, named
from support.waiting import until_async

pytestmark = pytest.mark.root


async def refused(ns, address, port):
    try:
        _, writer = await ns.connect(address, port)
    except ConnectionRefusedError:
        return True
    except ConnectionResetError:  # the listener has just closed
        return False
    writer.close()
    return False


async def test_cluster_ip_node_port_and_load_balancer_all_lead_to_the_pods(ns, pods, start_proxy, service, slices):
    await pods("10.244.0.2", named("pod"))
    web = service(
        type="LoadBalancer",
        ports=[{"port": 80, "targetPort": 8080, "nodePort": 30080}],
        externalIPs=["192.0.2.7"],
        status={"loadBalancer": {"ingress": [{"ip": "10.98.0.1"}]}},
    )
    proxy = await start_proxy(web, slices("10.244.0.2"))
    addresses = [(VIP, 80), ("10.98.0.1", 80), ("192.0.2.7", 80), ("127.0.0.1", 30080)]
    assert [await ns.ask(*address) for address in addresses] == [b"pod"] * 4
    accepted = {
        (listener.role, listener.address): listener.connections_accepted for listener in await proxy.listeners()
    }
    assert accepted == {
        ("ClusterIP", f"{VIP}:80"): 1,
        ("ExternalIP", "192.0.2.7:80"): 1,
        ("LoadBalancer", "10.98.0.1:80"): 1,
        ("NodePort", "0.0.0.0:30080"): 1,
    }


async def test_unserved_port_and_service_without_endpoints_are_refused(ns, pods, serve, service, slices):
    await pods("10.244.0.2", named("pod"))
    empty = service("empty", clusterIP="10.96.0.11")
    proxy = await serve(service(), slices("10.244.0.2"), empty)
    assert await refused(ns, VIP, 81)
    assert await refused(ns, "10.96.0.11", 80)
    errors = {listener.service: listener.error for listener in await proxy.listeners()}
    assert errors == {"web": "", "empty": "no ready endpoints: connections are refused"}


async def test_a_pod_that_refuses_connections_is_skipped(ns, pods, serve, service, slices):
    await pods("10.244.0.2", named("alive"))
    await serve(service(), slices("10.244.0.2", "10.244.0.3", "10.244.0.4"))
    assert [await ns.ask(VIP, 80) for _ in range(6)] == [b"alive"] * 6


async def test_when_every_pod_refuses_the_client_is_refused(ns, pods, serve, service, slices):
    web = service(type="NodePort", ports=[{"port": 80, "targetPort": 8080, "nodePort": 30080}])
    await serve(web, slices("10.244.0.3", "10.244.0.4"))
    assert await refused(ns, VIP, 80) and await refused(ns, "127.0.0.1", 30080)
    numbers = iter((b"first", b"second"))

    async def count(_reader, writer):
        writer.write(next(numbers))

    await pods("10.244.0.3", count)
    assert [await ns.ask(VIP, 80), await ns.ask("127.0.0.1", 30080)] == [b"first", b"second"]


async def test_a_pod_that_dies_is_replaced_for_new_connections(ns, pods, start_proxy, service, slices):
    dying = await pods("10.244.0.2", named("first"))
    await pods("10.244.0.3", named("second"))
    await start_proxy(service(), slices("10.244.0.2", "10.244.0.3"))
    assert {await ns.ask(VIP, 80) for _ in range(4)} == {b"first", b"second"}
    dying.close()
    assert {await ns.ask(VIP, 80) for _ in range(6)} == {b"second"}


async def test_live_connections_outlive_endpoint_changes(ns, pods, serve, service, slices):
    await pods("10.244.0.2", echo)
    await pods("10.244.0.3", named("new"))
    proxy = await serve(service(), slices("10.244.0.2"))
    reader, writer = await ns.connect(VIP, 80)
    writer.write(b"one")
    assert await reader.readexactly(3) == b"one"

    async def backends():
        (listener,) = await proxy.listeners()
        return {backend.address: (backend.ready, backend.connections_open) for backend in listener.backends}

    async def is_draining():
        return await backends() == {"10.244.0.2:8080": (False, 1), "10.244.0.3:8080": (True, 0)}

    proxy.rewrite(service(), slices("10.244.0.3"))
    await until_async(is_draining)
    assert {await ns.ask(VIP, 80) for _ in range(4)} == {b"new"}
    writer.write(b"two")
    assert await reader.readexactly(3) == b"two"

    proxy.rewrite()  # now delete the service too

    async def is_gone():
        return await refused(ns, VIP, 80)

    await until_async(is_gone)
    writer.write(b"three")
    writer.write_eof()
    assert await reader.read() == b"three"
    writer.close()


async def test_listeners_come_and_go_with_their_services(ns, pods, serve, service, slices):
    await pods("10.244.0.2", named("pod"))
    proxy = await serve()
    names = [f"s{number}" for number in range(100)]

    def objects(chosen):
        for name in chosen:
            yield service(name, clusterIP=f"10.96.1.{name[1:]}")
            yield slices("10.244.0.2", name=name)

    for chosen in (names, names[::2], names[1::2]):
        proxy.rewrite(*objects(chosen))

        async def is_applied(chosen=chosen):
            return {listener.service for listener in await proxy.listeners()} == set(chosen)

        await until_async(is_applied)
        for name in names[:10]:
            assert await refused(ns, f"10.96.1.{name[1:]}", 80) == (name not in chosen)


async def test_an_address_in_use_is_retried_and_does_not_affect_other_listeners(ns, pods, start_proxy, service, slices):
    await pods("10.244.0.2", named("pod"))
    holder = ns.listen("0.0.0.0", 30080)
    blocked = service("blocked", type="NodePort", clusterIP="10.96.0.11")
    blocked["spec"]["ports"][0]["nodePort"] = 30080
    proxy = await start_proxy(service(), slices("10.244.0.2"), blocked, slices("10.244.0.2", name="blocked"))
    errors = {listener.address: listener.error for listener in await proxy.listeners()}
    assert errors[f"{VIP}:80"] == errors["10.96.0.11:80"] == ""
    assert errors["0.0.0.0:30080"] == "cannot listen on 0.0.0.0:30080: Address already in use"
    assert await ns.ask("10.96.0.11", 80) == b"pod"
    holder.close()

    async def is_open():
        return not any(listener.error for listener in await proxy.listeners())

    await until_async(is_open)
    assert await ns.ask("127.0.0.1", 30080) == b"pod"


async def test_source_ranges_reject_other_clients(ns, pods, serve, service, slices):
    await pods("10.244.0.2", named("pod"))
    web = service(
        type="LoadBalancer",
        loadBalancerSourceRanges=["127.0.0.8/32"],
        status={"loadBalancer": {"ingress": [{"ip": "10.98.0.1"}]}},
    )
    await serve(web, slices("10.244.0.2"))
    assert await ns.ask("10.98.0.1", 80, source="127.0.0.8") == b"pod"
    assert await ns.ask(VIP, 80, source="127.0.0.9") == b"pod"
    with pytest.raises(TimeoutError):  # kube-proxy drops the packets
        async with asyncio.timeout(0.5):
            await ns.connect("10.98.0.1", 80, source="127.0.0.9")


async def test_terminating_pods_serve_only_when_there_is_no_other(ns, pods, serve, service, slices):
    await pods("10.244.0.2", named("leaving"))
    await pods("10.244.0.3", named("ready"))
    leaving = slices("10.244.0.2", ready=False, serving=True, terminating=True)
    ready = slices("10.244.0.3")
    ready["metadata"]["name"] = "web-2"
    proxy = await serve(service(), leaving, ready)
    assert {await ns.ask(VIP, 80) for _ in range(4)} == {b"ready"}
    proxy.rewrite(service(), leaving)

    async def falls_back():
        return await ns.ask(VIP, 80) == b"leaving"

    await until_async(falls_back)


async def test_an_unusable_file_leaves_the_last_state_in_force(ns, pods, serve, service, slices):
    await pods("10.244.0.2", named("pod"))
    proxy = await serve(service(), slices("10.244.0.2"))
    broken = service()
    broken["spec"]["prots"] = []
    proxy.rewrite(broken)

    async def error_is_logged():
        return "spec.prots" in proxy.output()

    await until_async(error_is_logged)
    assert await ns.ask(VIP, 80) == b"pod"


async def test_sctp_is_reported_as_unsupported(serve, service, slices):
    endpoints = slices("10.244.0.2")
    endpoints["ports"][0]["protocol"] = "SCTP"
    proxy = await serve(service(ports=[{"port": 53, "protocol": "SCTP"}]), endpoints)
    (listener,) = await proxy.listeners()
    assert (listener.protocol, listener.error) == ("SCTP", "SCTP is not served")


async def test_a_bad_manifest_stops_the_start_with_an_error_message(start_proxy, service):
    broken = service()
    broken["spec"]["prots"] = []
    proxy = await start_proxy(broken, wait=False)
    assert await proxy.wait() == 1
    assert "error: " in proxy.output() and "spec.prots" in proxy.output()
    assert "Traceback" not in proxy.output()


async def test_a_taken_status_port_is_an_error_and_leaves_no_route(ns, start_proxy, service):
    holder = ns.listen("127.0.0.1", 10256)
    with contextlib.closing(holder):
        proxy = await start_proxy(service(), flags=("--listen", "127.0.0.1:10256"), wait=False)
        assert await proxy.wait() == 1
    assert "cannot listen on 127.0.0.1:10256" in proxy.output()
    assert "Traceback" not in proxy.output()
    assert "10.96" not in ns.run("ip", "route", "show", "table", "local")


async def test_sigterm_stops_accepting_lets_connections_finish_and_removes_the_routes(
    ns, pods, start_proxy, service, slices
):
    await pods("10.244.0.2", echo)
    proxy = await start_proxy(service(externalIPs=["192.0.2.7"]), slices("10.244.0.2"), flags=("--drain-seconds", "20"))
    routes = ns.run("ip", "route", "show", "table", "local")
    assert "local 10.96.0.0/16 dev lo" in routes and "local 192.0.2.7 dev lo" in routes
    reader, writer = await ns.connect(VIP, 80)
    writer.write(b"one")
    assert await reader.readexactly(3) == b"one"
    proxy.terminate()

    async def closed():
        return await refused(ns, VIP, 80)

    await until_async(closed)
    writer.write(b"two")
    assert await reader.readexactly(3) == b"two"
    writer.write_eof()
    assert await reader.read() == b""
    writer.close()
    assert await proxy.wait() == 0
    routes = ns.run("ip", "route", "show", "table", "local")
    assert "10.96" not in routes and "10.98" not in routes and "192.0.2.7" not in routes


async def test_drain_ends_with_its_grace_period(ns, pods, start_proxy, service, slices):
    await pods("10.244.0.2", echo)
    proxy = await start_proxy(service(), slices("10.244.0.2"))
    reader, writer = await ns.connect(VIP, 80)
    writer.write(b"x")
    await reader.readexactly(1)
    proxy.terminate()
    assert await proxy.wait() == 0
    writer.close()


async def test_connections_survive_a_killed_control_process_and_its_successor_takes_over(
    ns, pods, start_proxy, service, slices
):
    await pods("10.244.0.2", echo)
    first = await start_proxy(service(), slices("10.244.0.2"))
    reader, writer = await ns.connect(VIP, 80)
    writer.write(b"one")
    assert await reader.readexactly(3) == b"one"
    first.process.kill()
    await first.wait()
    second = await start_proxy(service(), slices("10.244.0.2"))

    async def is_open():
        return not any(listener.error for listener in await second.listeners())

    await until_async(is_open)
    assert await ns.ask(VIP, 80, b"new") == b"new"
    writer.write(b"two")
    writer.write_eof()
    assert await reader.read() == b"two"
    writer.close()
    second.terminate()
    assert await second.wait() == 0, second.output()
    assert "10.96" not in ns.run("ip", "route", "show", "table", "local")


async def test_dead_data_plane_is_replaced(ns, pods, start_proxy, service, slices):
    import os
    import signal

    await pods("10.244.0.2", echo)
    proxy = await start_proxy(service(), slices("10.244.0.2"))
    children = ns.run("pgrep", "-P", str(proxy.process.pid), "-f", "knarr.proxy.worker").split()
    os.kill(int(children[0]), signal.SIGKILL)

    async def responds():
        with contextlib.suppress(OSError):
            return await ns.ask(VIP, 80, b"back") == b"back"
        return False

    await until_async(responds)


async def test_many_clients_while_endpoints_change_lose_nothing(ns, pods, start_proxy, service, slices):
    addresses = [f"10.244.0.{number}" for number in range(2, 8)]
    for address in addresses:
        await pods(address, echo)
    proxy = await start_proxy(service(), slices(*addresses))
    done = asyncio.Event()

    async def client():
        count = 0
        while not done.is_set():
            assert await ns.ask(VIP, 80, b"ping") == b"ping"
            count += 1
        return count

    async def churn():
        for turn in range(30):
            proxy.rewrite(service(), slices(*addresses[turn % 5 : turn % 5 + 2]))
            await asyncio.sleep(0.03)
        done.set()

    *counts, _ = await asyncio.gather(*(client() for _ in range(8)), churn())
    assert all(counts)
