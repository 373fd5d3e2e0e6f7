"""A server's WebSocket messages are no larger than those of Kubernetes, which copies through a buffer of 32 KiB."""

import asyncio

import pytest

from knarr.streams.channels import PROTOCOLS, STDOUT, ChannelProtocol, WebSocketChannels
from knarr.streams.forwarding import ChannelForwarder

DATA = bytes(range(256)) * 1000


class Recorder:
    """A WebSocket whose client sends nothing."""

    def __init__(self) -> None:
        self.messages: list[bytes] = []

    async def receive(self) -> None:
        await asyncio.Event().wait()

    async def send(self, message: bytes, text: bool = False) -> None:
        self.messages.append(message)

    async def close(self) -> None:
        pass


def check(messages: list[bytes], protocol: ChannelProtocol) -> None:
    parts = [protocol.decode(message)[1] for message in messages]
    assert b"".join(parts) == DATA
    assert max(map(len, parts)) == 32 * 1024


@pytest.mark.parametrize("protocol", PROTOCOLS.values(), ids=PROTOCOLS)
async def test_the_output_of_a_command_is_split(protocol: ChannelProtocol) -> None:
    socket = Recorder()
    await WebSocketChannels(socket, protocol).send(STDOUT, DATA)
    check(socket.messages, protocol)


@pytest.mark.parametrize("protocol", PROTOCOLS.values(), ids=PROTOCOLS)
async def test_the_data_of_a_forwarded_port_is_split(protocol: ChannelProtocol) -> None:
    async def download(port, receive, send) -> None:
        await send(DATA)

    socket = Recorder()
    await ChannelForwarder(socket, protocol, [80], download).serve()
    check(socket.messages[2:], protocol)  # each of the two channels begins with the port's number
