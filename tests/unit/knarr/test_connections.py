"""A server's connections are closed however their tasks end."""

import asyncio
from contextlib import asynccontextmanager, closing

from knarr.concurrency.connections import accept_into
from knarr.concurrency.tasks import TaskSet


@asynccontextmanager
async def connected(tasks, serve):
    writers = []  # otherwise the garbage collector could close a connection

    def keep_and_serve(reader, writer):
        writers.append(writer)
        return serve(reader, writer)

    async with asyncio.timeout(30), tasks:
        with closing(await asyncio.start_server(accept_into(tasks, keep_and_serve), "127.0.0.1", 0)) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            with closing(writer):
                yield reader


async def greet_and_wait(reader, writer):
    writer.write(b"hello\n")
    await reader.read()


async def test_closing_the_owner_disconnects_an_idle_client():
    tasks = TaskSet()
    async with connected(tasks, greet_and_wait) as reader:
        assert await reader.readline() == b"hello\n"
        await tasks.close()
        assert await reader.read() == b""


async def test_a_connection_is_closed_if_its_task_never_runs():
    tasks = TaskSet()
    tasks.cancel()
    async with connected(tasks, greet_and_wait) as reader:
        assert await reader.read() == b""


async def test_the_owner_sees_a_failure_and_the_client_gets_all_output():
    async def fail(reader, writer):
        writer.write(bytes(8 << 20))
        raise ValueError("broken")

    errors = []
    async with connected(TaskSet(errors.append), fail) as reader:
        assert len(await reader.read()) == 8 << 20
    assert [str(error) for error in errors] == ["broken"]
