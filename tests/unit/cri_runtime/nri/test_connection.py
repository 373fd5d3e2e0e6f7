"""A plugin's connection when the plugin is gone."""

import asyncio
import socket

import pytest
import uvloop

from knarr.cri_runtime.nri.connection import Connection
from knarr.cri_runtime.nri.errors import PluginDisconnected


async def call_after_the_loss() -> None:
    local, peer = socket.socketpair()
    reader, writer = await asyncio.open_unix_connection(sock=local)
    connection = Connection(reader, writer, {})
    peer.close()
    await reader.read()
    writer.transport.abort()
    await asyncio.sleep(0)  # the transport is closed, but the connection has not been notified
    with pytest.raises(PluginDisconnected, match="closed its connection"):
        await connection.call("service", "method", b"", 10)


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_call_just_after_the_loss_finds_the_plugin_gone(loop_factory: object) -> None:
    with asyncio.Runner(loop_factory=loop_factory) as runner:  # type: ignore[arg-type]
        runner.run(call_after_the_loss())
