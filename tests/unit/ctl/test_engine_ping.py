"""What ``ctl status`` reports about the ways in which an engine can answer a ping."""

import asyncio
import socket
from contextlib import closing
from pathlib import Path

import pytest

from knarr.ctl.local.host.health import engine_problem

OK = b"HTTP/1.0 200 OK\r\n\r\n"
FAILS = "it fails to answer a ping; the runtime's log may say why"


@pytest.mark.parametrize(
    ("responses", "problem"),
    [([OK], ""), ([b"", OK], ""), ([b"", b""], FAILS), ([b"HTTP/1.0 500 No\r\nA: 200 \r\n\r\n"], FAILS)],
)
async def test_only_an_unanswered_ping_is_repeated(responses: list[bytes], problem: str, tmp_path: Path) -> None:
    unsent = [*responses]

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(unsent.pop(0))

    async with await asyncio.start_unix_server(answer, tmp_path / "s"):
        assert await engine_problem(str(tmp_path / "s")) == problem
    assert not unsent


async def test_a_missing_engine_and_a_silent_one_are_told_apart(tmp_path: Path) -> None:
    assert await engine_problem(str(tmp_path / "s")) == FAILS
    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX):
        assert await engine_problem(str(tmp_path / "s"), 0.01) == "it did not respond within 0.01 s"
