"""Writing to a stream whose connection is already lost. In this case uvloop raises RuntimeError, unlike asyncio."""

import asyncio
import socket
import sys
from contextlib import suppress

import pytest
import uvloop

from knarr.cri_runtime.images.storage import worker_pool as unpacking
from knarr.processes.child import Child
from knarr.proxy.userspace import worker_pool as forwarding
from knarr.streams.pump import pump


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield lambda coroutine: runner.run(asyncio.wait_for(coroutine, 30))


async def lost_connection():
    local, peer = socket.socketpair()
    local.send(b"unread data makes the peer reset the connection")
    reader, writer = await asyncio.open_connection(sock=local)
    peer.close()
    with suppress(ConnectionError):
        await writer.wait_closed()
    return reader, writer


def dying_process():
    return Child([sys.executable, "-c", "raise SystemExit(3)"])


def test_a_dead_worker_of_the_proxy_reports_no_counters(run):
    async def reports():
        worker = forwarding.Worker(dying_process(), *await lost_connection())
        worker.send_message({"op": "close", "id": 1})
        before = await worker.report()
        await worker.reap()
        return before, await worker.report()

    assert run(reports()) == ({}, {})


def test_a_dead_worker_that_unpacks_layers_is_reported_with_its_status(run, tmp_path):
    async def request():
        job = unpacking.Job(tmp_path / "blob", tmp_path, list, unpacking.Limits(), on_read=None)
        await unpacking._Worker(dying_process(), *await lost_connection()).unpack(job, below=None)

    with pytest.raises(unpacking.WorkerLost, match="status 3"):
        run(request())


def test_a_relay_fails_with_a_connection_error_only_if_it_has_data_to_send(run):
    async def relay(data):
        source = asyncio.StreamReader()
        source.feed_data(data)
        source.feed_eof()
        _, writer = await lost_connection()
        await pump(source, writer)

    run(relay(b""))
    with pytest.raises(ConnectionError):
        run(relay(b"data"))
