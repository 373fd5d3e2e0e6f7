"""Concurrent requests to a supervisor or the zygote."""

import asyncio
import socket
from collections.abc import AsyncIterator

import pytest

from knarr.cri_runtime.pod.errors import SupervisorExited
from knarr.cri_runtime.pod.shim_client import Connection, Zygote
from knarr.cri_runtime.shim import messages


@pytest.fixture
async def ends() -> AsyncIterator[tuple[Connection, socket.socket]]:
    """A connection, and the peer's blocking socket."""
    local, peer = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    connection = Connection(local, lambda event: None, lambda: None)
    yield connection, peer
    connection.close()
    peer.close()


def respond(peer: socket.socket, sequence: int) -> None:
    messages.send(peer, {"seq": sequence, "ok": {"number": sequence}})


async def receive(peer: socket.socket, count: int) -> list[int]:
    """The numbers of the next ``count`` requests."""
    reader = messages.Reader(peer)
    numbers = []
    while len(numbers) < count:
        numbers += [message["seq"] for message, _ in await asyncio.to_thread(reader.receive)]
    return numbers


async def test_each_request_gets_its_own_response_in_any_order(
    ends: tuple[Connection, socket.socket],
) -> None:
    connection, peer = ends
    requests = [asyncio.create_task(connection.request("state")) for _ in range(5)]
    numbers = await receive(peer, 5)
    for number in numbers:
        respond(peer, number)
        await asyncio.sleep(0)
    async with asyncio.timeout(60):
        responses = [await request for request in requests]
    assert [ok["number"] for ok, _ in responses] == numbers


async def test_a_cancelled_request_does_not_consume_the_next_response(ends: tuple[Connection, socket.socket]) -> None:
    connection, peer = ends
    first = asyncio.create_task(connection.request("state"))
    second = asyncio.create_task(connection.request("state"))
    numbers = await receive(peer, 2)
    first.cancel()
    await asyncio.gather(first, return_exceptions=True)
    for number in numbers:
        respond(peer, number)
    async with asyncio.timeout(60):
        ok, _ = await second
    assert ok == {"number": numbers[1]}


async def test_a_pending_call_fails_when_the_peer_disconnects(ends: tuple[Connection, socket.socket]) -> None:
    connection, peer = ends
    request = asyncio.create_task(connection.request("state"))
    await receive(peer, 1)
    peer.close()
    with pytest.raises(SupervisorExited):
        await request


async def test_the_end_is_reported_once_if_a_write_notices_it_first() -> None:
    local, peer = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    reports: list[str] = []
    connection = Connection(local, lambda event: None, lambda: reports.append("end"))
    peer.close()
    for _ in range(2):
        with pytest.raises(SupervisorExited):
            await connection.request("state")
    assert reports == ["end"]


@pytest.mark.root
def test_a_supervisor_that_gets_no_pod_exits_silently(capfd: pytest.CaptureFixture[str]) -> None:
    zygote = Zygote()
    zygote.start()
    with zygote.supervisor({"network": "pod", "join": None, "ipc": "pod", "pid": "container", "userns": None}) as spare:
        spare.shutdown(socket.SHUT_WR)
        assert spare.recv(1) == b""
    zygote.close()
    assert capfd.readouterr().err == ""


async def test_a_full_socket_buffer_does_not_end_the_connection(ends: tuple[Connection, socket.socket]) -> None:
    connection, peer = ends
    requests = [asyncio.create_task(connection.request("state")) for _ in range(5000)]
    await asyncio.sleep(0)  # the requests fill the buffer, because the peer is not reading yet
    assert not connection.closed
    async with asyncio.timeout(60):
        assert len(set(await receive(peer, len(requests)))) == len(requests)
    connection.close()
    await asyncio.gather(*requests, return_exceptions=True)
