"""Which first connections are reported, and that the data plane notices them."""

import asyncio
import contextlib
import socket
from typing import Any

from support.reservations import free_port
from support.waiting import until_async

from knarr.control.api import errors
from knarr.control.api.codec import from_json
from knarr.proxy import first_connection
from knarr.proxy.first_connection import FirstConnections
from knarr.proxy.planning.services import Backend, Listener
from knarr.proxy.userspace import dataplane


def slice_of(*pods: str) -> Any:
    endpoints = [
        {"addresses": [f"10.0.0.{n}"], "targetRef": {"kind": "Pod", "namespace": "default", "name": pod, "uid": pod}}
        for n, pod in enumerate(pods)
    ]
    header = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": "x"}}
    return from_json({**header, "addressType": "IPv4", "endpoints": endpoints})


class Client:
    def __init__(self) -> None:
        self.created: list[Any] = []
        self.is_asked = asyncio.Event()

    async def create(self, event: Any) -> None:
        self.created.append(event)
        self.is_asked.set()
        if len(self.created) == 1:
            raise errors.AlreadyExists("another node was first")


async def test_the_first_connection_of_each_new_pod_is_reported_once(monkeypatch: Any) -> None:
    monkeypatch.setattr(first_connection, "PAUSE_S", 0)
    client = Client()
    slices = [slice_of("old", "web", "shop")]
    reporter = FirstConnections(client, "n1", lambda address: slices)  # type: ignore[arg-type]
    reporter.note("10.0.0.1")  # before it is known which pods are old
    reporter.begin([slice_of("old")])
    for address in ("10.0.0.0", "10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.9"):
        reporter.note(address)
    running = asyncio.create_task(reporter.run())
    await until_async(lambda: not reporter._queue, "all events to be reported")
    running.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await running
    assert [event.involvedObject.name for event in client.created] == ["web", "shop"]
    assert client.created[1].eventTime.seconds and client.created[1].source.host == "n1"


async def test_a_connection_may_come_before_the_slices(monkeypatch: Any) -> None:
    monkeypatch.setattr(first_connection, "LOOKUP_RETRY_S", 0.01)
    slices: list[Any] = []
    client = Client()
    reporter = FirstConnections(client, "n1", lambda address: slices)  # type: ignore[arg-type]
    reporter.begin([])
    reporter.note("10.0.0.0")
    slices.append(slice_of("web"))
    running = asyncio.create_task(reporter.run())
    await asyncio.wait_for(client.is_asked.wait(), 60)
    running.cancel()
    assert client.created[0].involvedObject.name == "web"


async def test_the_data_plane_notices_the_first_connection() -> None:
    with socket.create_server(("127.0.0.1", 0)) as pod:
        web = Listener(
            "default", "web", "", "TCP", "127.0.0.1", free_port(), "ClusterIP", (Backend(*pod.getsockname()),)
        )
        async with dataplane.running(0.1, lambda address, is_needed: None) as plane:
            noted: list[str] = []
            plane.on_first = noted.append
            plane.replace("default/web", [web])
            await plane.status()
            for _ in range(2):
                _, writer = await asyncio.open_connection(web.address, web.port)
                pod.accept()[0].close()
                writer.close()
            await plane.status()
            assert noted == ["127.0.0.1"]
