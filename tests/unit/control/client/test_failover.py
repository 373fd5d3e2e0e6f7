"""A client with several API servers fails over when the current one stops, crashes or hangs."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.reservations import free_port
from support.waiting import until, until_async

from knarr.control.client import Client, Informer, errors, failover
from knarr.control.client.failover import READS, STREAMS, Failover
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import cluster_pb2 as pb
from knarr.protos.knarr.stream_pb2 import LogChunk, LogRequest
from knarr.rpc.blocking_client import CallFailed, run_blocking

pytestmark = pytest.mark.slow


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


class Apiserver:
    """An apiserver in its own process."""

    def __init__(self, store_url: str, log: Path) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        command = [sys.executable, "-m", "knarr.control", "apiserver", f"--store-endpoints={store_url}"]
        with log.open("ab") as output:
            self.process = subprocess.Popen([*command, f"--listen={self.address}"], stdout=output, stderr=output)


@pytest.fixture
async def servers(store: Any, tmp_path: Path) -> AsyncIterator[list[Apiserver]]:
    instances = [Apiserver(store.url, tmp_path / "log") for _ in range(3)]
    try:
        for instance in instances:
            async with Client(instance.address) as client:
                get_service = partial(client.get, core.Service, "kubernetes", namespace="default")
                await until_async(get_service, "the API server to start", retry_on=errors.ApiError)
        yield instances
    finally:
        for instance in instances:
            instance.process.kill()
            instance.process.wait()


def config(name: str) -> core.ConfigMap:
    return core.ConfigMap(metadata={"name": name, "namespace": "default"})


def kill(server: Apiserver) -> None:
    server.process.kill()
    server.process.wait()


def stop(server: Apiserver) -> None:
    server.process.terminate()


def suspend(server: Apiserver) -> None:
    os.kill(server.process.pid, signal.SIGSTOP)


async def test_informers_and_watches_miss_nothing(servers: list[Apiserver]) -> None:
    """One server hangs and another stops while a writer continues: every event arrives once, and in order."""
    addresses = [server.address for server in servers]
    seen: list[str] = []
    watched: list[str] = []

    def on_change(old: Any | None, new: Any | None) -> None:
        seen.append(new.metadata.name if new is not None else f"-{old.metadata.name}")

    async def watch(client: Client) -> None:
        async with aclosing(client.watch(core.ConfigMap, "default")) as events:
            async for event in events:
                if event.type != "BOOKMARK":
                    watched.append(event.object.metadata.name)

    async def write(number: int) -> None:
        """Create an object. If a response is lost, retry and treat AlreadyExists as success."""
        while True:
            try:
                await client.create(config(f"c{number:03}"))
                return
            except errors.AlreadyExists:
                return
            except errors.Unavailable, errors.Timeout:
                await asyncio.sleep(0.05)

    # The timeout of a call exceeds that of the test, so the client itself must detect the silent server.
    async with Client(addresses, timeout_s=3600) as client, asyncio.TaskGroup() as tasks:
        informer = Informer(client, core.ConfigMap, "default")
        informer.add_handler(on_change)
        running = [tasks.create_task(informer.run()), tasks.create_task(watch(client))]
        await informer.synced()
        losses: dict[int, Callable[[], None]] = {20: lambda: suspend(servers[0]), 60: lambda: stop(servers[1])}
        for number in range(100):
            if number in losses:
                losses[number]()
            await write(number)
        expected = [f"c{number:03}" for number in range(100)]
        await until_async(lambda: min(len(seen), len(watched)) >= 100, "all events")
        for task in running:
            task.cancel()
    assert seen == expected and watched == expected


async def test_calls_fail_over_immediately_when_a_server_dies(
    servers: list[Apiserver], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second client learns of the other servers only from a file that is written after it has connected."""
    addresses = [server.address for server in servers]
    servers_file = tmp_path / "apiservers"
    async with Client(",".join(addresses)) as client, Client(addresses[0], more_servers=servers_file) as early:
        await early.create(config("a"))
        servers_file.write_text("\n".join(addresses))
        kill(servers[0])
        with monkeypatch.context() as patch:
            for name in ("PAUSE_S", "CONNECT_S"):  # a client that needs either delay fails the test
                patch.setattr(failover, name, 3600)
            assert (await early.get(core.ConfigMap, "a", namespace="default")).metadata.name == "a"
            assert (await client.get(core.ConfigMap, "a", namespace="default")).metadata.name == "a"
            await client.create(config("b"))
        kill(servers[1])
        kill(servers[2])
        with pytest.raises(errors.Unavailable, match="cannot be reached"):
            await client.get(core.ConfigMap, "a", namespace="default")


def test_a_blocking_client_uses_the_reachable_server(stores: dict[str, Any], tmp_path: Path) -> None:
    stores["raftstore"].start()
    server = Apiserver(stores["raftstore"].url, tmp_path / "log")
    client = Client([f"127.0.0.1:{free_port()}", server.address], blocking=True)
    try:
        namespace = until(lambda: run_blocking(client.get(core.Namespace, "default")), retry_on=errors.ApiError)
        assert namespace.metadata.name == "default"
    finally:
        run_blocking(client.aclose())
        server.process.kill()
        server.process.wait()


def test_every_method_is_a_read_or_must_not_be_repeated() -> None:
    writes = {"Create", "Update", "Patch", "Delete", "DeleteCollection", "Bind", "Evict", "CreateToken", "OpenPage"}
    writes |= {"Apply", "Remove"}
    methods = {method.name for method in pb.DESCRIPTOR.services_by_name["Cluster"].methods}
    assert methods == READS | STREAMS | {"Watch", "Log"} | writes


@pytest.mark.parametrize(("unsent", "tried"), [(True, 2), (False, 1)])
def test_a_write_is_repeated_only_if_it_was_not_sent(unsent: bool, tried: int) -> None:
    calls: list[str] = []

    class Server:
        def __init__(self, name: str) -> None:
            self.name = name

        async def Create(self, request: Any, timeout: float | None) -> str:
            calls.append(self.name)
            if self.name == "a":
                raise CallFailed("UNAVAILABLE", "gone", is_unsent=unsent)
            return "made"

    servers = Failover([lambda: Server("a"), lambda: Server("b")], None)
    if unsent:
        assert run_blocking(servers.Create(None)) == "made"
    else:
        with pytest.raises(CallFailed):
            run_blocking(servers.Create(None))
    assert len(calls) == tried
    assert run_blocking(servers.Create(None)) == "made" and calls[-1] == "b", "the next call avoids the lost server"


def test_events_of_one_revision_are_delivered_exactly_once() -> None:
    """The store can change many objects in one revision, and the connection can break between their events."""

    def event(version: int, is_end: bool = False) -> pb.WatchEvent:
        kind = pb.WatchEvent.BOOKMARK if is_end else pb.WatchEvent.DELETED
        return pb.WatchEvent(type=kind, resource_version=str(version), initial_events_end=is_end)

    requested: list[str] = []

    class Server:
        def Watch(self, request: pb.WatchRequest, timeout: float | None) -> Any:
            requested.append(request.resource_version)
            return self.events(request.resource_version)

        async def events(self, since: str) -> Any:
            if since == "5":
                yield event(7)
                yield event(7)  # two of the three events of revision 9
                yield event(7)
                raise CallFailed("UNAVAILABLE", "gone")
            for version in (7, 7, 9):
                yield event(version)

    async def versions() -> list[str]:
        servers = Failover([Server, Server], None)
        return [item.resource_version async for item in servers.Watch(pb.WatchRequest(resource_version="5"))]

    assert run_blocking(versions()) == ["7", "7", "7", "9"]
    assert requested == ["5", "7"]


def test_a_followed_log_resumes_after_its_last_line_on_another_server() -> None:
    requests: list[LogRequest] = []

    class Server:
        def Log(self, request: LogRequest, timeout: float | None) -> Any:
            requests.append(LogRequest.FromString(request.SerializeToString()))
            return self.lines(request.since_time_ns)

        async def lines(self, since_ns: int) -> Any:
            for number in range(5):
                if number >= since_ns:
                    yield LogChunk(data=b"%d" % number, last_time_ns=number)
                    if number == 2:
                        raise CallFailed("UNAVAILABLE", "gone")

    async def read(**options: Any) -> list[bytes]:
        servers = Failover([Server, Server], None)
        return [chunk.data async for chunk in servers.Log(LogRequest(tail_lines=9, **options))]

    assert run_blocking(read(follow=True)) == [b"0", b"1", b"2", b"3", b"4"]
    assert [(sent.since_time_ns, sent.HasField("tail_lines")) for sent in requests] == [(0, True), (3, False)]
    with pytest.raises(CallFailed):  # otherwise the truncated log would look complete
        run_blocking(read())


async def test_a_stream_is_opened_on_a_reachable_server() -> None:
    class Call:
        async def write(self, message: str) -> None:
            self.heard = message

    class Server:
        def __init__(self, is_lost: bool) -> None:
            self.is_lost = is_lost
            self.call = Call()

        async def Version(self, request: Any, timeout: float, metadata: Any) -> None:
            if self.is_lost:
                raise CallFailed("UNAVAILABLE", "gone")

        def Exec(self) -> Call:
            return self.call

    lost = Server(True)
    healthy = Server(False)
    call = Failover([lambda: lost, lambda: healthy], None).Exec()
    call.cancel()  # before the call has started
    await call.write("hello")
    assert healthy.call.heard == "hello"
