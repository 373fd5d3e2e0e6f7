"""The task that sends the input of a stream does not fail unnoticed."""

import asyncio
import errno
import io
from types import SimpleNamespace

import pytest

from knarr.ctl.client.objects.forwarding import splice
from knarr.ctl.lib.console.streams import exec_with_files
from knarr.protos.k8s.core_v1_pb2 import Pod


class Call:
    """A stream without output, which ends when its input is closed."""

    def __init__(self):
        self.closed = asyncio.Event()

    async def write(self, request):
        if getattr(request, "closed", False):
            self.closed.set()

    def __aiter__(self):
        return self

    async def __anext__(self):
        async with asyncio.timeout(10):
            await self.closed.wait()
        raise StopAsyncIteration

    def cancel(self):
        pass


async def test_an_unreadable_file_ends_the_command():
    def read(_):
        raise OSError(errno.EIO, "bad disk")

    with pytest.raises(OSError, match="bad disk"):
        await exec_with_files(SimpleNamespace(exec=Call), Pod(), "", ["cat"], SimpleNamespace(read=read), io.BytesIO())


async def test_a_reset_connection_is_closed_in_the_pod():
    call = Call()
    reader = asyncio.StreamReader()
    reader.set_exception(ConnectionResetError())
    await splice(call, Pod(), 80, reader, None)
    assert call.closed.is_set()
