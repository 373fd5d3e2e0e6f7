"""Small scenarios with which ``test_world.py`` tests the world itself."""

import asyncio
import logging
import random
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc
from sim.world.calls import Unreliable

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc as cri_grpc
from knarr.rpc.http2 import Channel
from knarr.rpc.serving import new_server, running


class Echo(cri_grpc.RuntimeServiceServicer):
    async def Version(self, request, context):
        return cri.VersionResponse(version=await asyncio.to_thread(str, request.version))

    async def GetContainerEvents(self, request, context):
        for number in range(20):
            yield cri.ContainerEventResponse(created_at=number)


async def calls(world):
    """A client calls a server that crashes, and notes everything that could differ between two runs."""
    address = world.random.choice(["127.0.0.1:7000", "unix:///echo.sock"])

    async def serve():
        server = new_server()
        cri_grpc.add_RuntimeServiceServicer_to_server(Unreliable(world, Echo()), server)
        async with running(server, [address]):
            await asyncio.Event().wait()

    process = world.supervise("server", serve).process
    stop = world.random.choice([process.kill, process.terminate, process.disconnect])
    process.after_steps(world.random.randrange(50), stop)
    async with Channel(address) as channel:
        stub = cri_grpc.RuntimeServiceStub(channel)
        for _ in range(10):
            await asyncio.sleep(1)
            objects = [Echo() for _ in range(5)]
            text = f"{uuid.uuid4()} {random.random()} {time.time()} {set('abc')} {[*map(objects.index, set(objects))]}"
            world.note(text)
            with suppress(grpc.RpcError):
                assert (await stub.Version(cri.VersionRequest(version=text))).version == text
                events = stub.GetContainerEvents(cri.GetEventsRequest())
                assert [event.created_at async for event in events] == list(range(20))
                world.count("success")


async def stops(world):
    """A stalled process runs nothing, and only a terminated one cleans up."""
    ticks = []
    cleaned = []

    async def tick():
        try:
            while True:
                await asyncio.to_thread(lambda: ticks.append(world.now))
                await asyncio.sleep(0.5)
        finally:
            cleaned.append(world.running.name)

    killed = world.spawn("killed", tick)
    terminated = world.spawn("terminated", tick)
    await asyncio.sleep(5)
    killed.kill()
    terminated.stall(10)
    ticks.clear()
    await asyncio.sleep(20)
    assert ticks and min(ticks) >= terminated.stalled_until
    terminated.terminate()
    await asyncio.sleep(1)
    assert cleaned == ["terminated"] and not terminated.is_alive


async def order(world):
    """Callbacks and a single thread keep their order, but several threads do not."""
    loop = asyncio.get_running_loop()
    single = ThreadPoolExecutor(1)
    callbacks, queued, parallel = [], [], []
    jobs = []
    for number in range(5):
        loop.call_soon(callbacks.append, number)
        jobs.append(single.submit(queued.append, number))
        loop.run_in_executor(None, parallel.append, number)
    assert jobs[2].cancel() and not jobs[0].cancel()
    await asyncio.sleep(world.faults.delay())
    jobs[-1].result()
    assert queued == [0, 1, 3, 4]
    await asyncio.sleep(5)
    assert callbacks == sorted(parallel) == list(range(5))
    world.count(str(parallel))


async def logged_error(world):
    logging.getLogger("knarr.example").error("it broke")


async def unread_error(world):
    asyncio.get_running_loop().run_in_executor(None, int, "one")
    await asyncio.sleep(10)


async def deadlock(world):
    await asyncio.Event().wait()
