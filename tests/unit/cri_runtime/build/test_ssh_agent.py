"""SSH agent forwarding: relaying in both directions, the socket's owner and mode, and shutdown."""

import asyncio
import os
import stat
from pathlib import Path

import pytest

from knarr.cri_runtime.build.ssh_agent import forward_agent


async def upper(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """A fake agent that echoes its input in upper case."""
    while data := await reader.read(100):
        writer.write(data.upper())
    writer.close()


async def test_the_forwarded_agent_relays_data_both_ways(tmp_path: Path) -> None:
    directory = tmp_path / ("long" * 30)  # longer than a socket path may be
    directory.mkdir()
    server = await asyncio.start_unix_server(upper, str(tmp_path / "a"))
    async with server:
        async with forward_agent(tmp_path / "a", directory, 0o640, (os.getuid(), os.getgid())) as socket_path:
            assert stat.S_IMODE(socket_path.stat().st_mode) == 0o640
            (tmp_path / "short").symlink_to(directory)
            reader, writer = await asyncio.open_unix_connection(str(tmp_path / "short" / "agent"))
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"HELLO"
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()
            idle_reader, idle_writer = await asyncio.open_unix_connection(str(tmp_path / "short" / "agent"))
            idle_writer.write(b"x")
            assert await idle_reader.readexactly(1) == b"X"
        assert await idle_reader.read() == b""  # closed when the block exits
        idle_writer.close()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_unix_connection(str(tmp_path / "short" / "agent"))


async def test_the_connection_is_closed_if_the_agent_is_gone(tmp_path: Path) -> None:
    async with forward_agent(tmp_path / "nobody", tmp_path, 0o600, (os.getuid(), os.getgid())) as socket_path:
        reader, writer = await asyncio.open_unix_connection(str(socket_path))
        assert await reader.read() == b""
        writer.close()
