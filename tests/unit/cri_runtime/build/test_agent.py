"""The way to an ssh agent: bytes both ways, as a file of the mount's owner and mode, and its end."""

import asyncio
import os
import stat
from pathlib import Path

import pytest

from cri_runtime.build.ssh_agent import forward_agent


async def upper(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """An agent of a kind: says everything loudly."""
    while data := await reader.read(100):
        writer.write(data.upper())
    writer.close()


async def test_the_forwarded_agent_relays_data_both_ways(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)  # no path of a socket may be this long
    folder.mkdir()
    server = await asyncio.start_unix_server(upper, str(tmp_path / "a"))
    async with server:
        async with forward_agent(tmp_path / "a", folder, 0o640, (os.getuid(), os.getgid())) as place:
            assert stat.S_IMODE(place.stat().st_mode) == 0o640
            (tmp_path / "short").symlink_to(folder)
            reader, writer = await asyncio.open_unix_connection(str(tmp_path / "short" / "agent"))
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"HELLO"
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()
            idle_reader, idle_writer = await asyncio.open_unix_connection(str(tmp_path / "short" / "agent"))
            idle_writer.write(b"x")
            assert await idle_reader.readexactly(1) == b"X"
        assert await idle_reader.read() == b""  # cut off at the block's end
        idle_writer.close()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_unix_connection(str(tmp_path / "short" / "agent"))


async def test_an_agent_that_is_gone_ends_the_connection(tmp_path: Path) -> None:
    async with forward_agent(tmp_path / "nobody", tmp_path, 0o600, (os.getuid(), os.getgid())) as place:
        reader, writer = await asyncio.open_unix_connection(str(place))
        assert await reader.read() == b""
        writer.close()
