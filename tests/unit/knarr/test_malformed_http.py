"""Malformed HTTP gets an error status, and only a server's own faults are logged."""

import asyncio
import logging
from contextlib import closing

import pytest
from aiohttp import web

from knarr.rpc.malformed_http import reject_malformed

POST = b"POST / HTTP/1.1\r\nHost: a\r\n"


async def echo(request: web.Request) -> web.Response:
    return web.Response(body=b"%d" % int(await request.read()))


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (POST + b"bad header\r\n\r\n", 400),
        (POST + b"Content-Length: x\r\n\r\n", 400),
        (POST + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
        (POST + b"Content-Encoding: gzip\r\nContent-Length: 5\r\n\r\nabcde", 400),
        (b"POST / HTTP/1.1\r\nHost: \xff\r\n\r\n", 400),
        (POST + b"Expect: \xff\r\n\r\n", 417),
        (POST + b"Content-Length: 1\r\n\r\nx", 500),
    ],
)
async def test_only_a_bug_is_logged(sent: bytes, status: int, caplog: pytest.LogCaptureFixture) -> None:
    app = web.Application()
    app.router.add_post("/", echo)
    runner = web.AppRunner(app)
    await runner.setup()
    reject_malformed(runner.server)
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        reader, writer = await asyncio.open_connection(*runner.addresses[0])
        with closing(writer):
            writer.write(sent)
            assert int((await reader.read()).split()[1]) == status
    finally:
        await runner.cleanup()
    assert any(record.levelno >= logging.ERROR for record in caplog.records) == (status == 500)
