"""The end of an exec whose background child keeps an output open."""

import asyncio
import os
from unittest.mock import AsyncMock, Mock

from knarr.cri_runtime.service.streams.remote_command import serve_session


async def test_an_exec_finishes_if_a_background_child_keeps_only_stderr_open() -> None:
    stdout, stdout_writer = os.pipe2(os.O_NONBLOCK)
    stderr, stderr_writer = os.pipe2(os.O_NONBLOCK)
    os.close(stdout_writer)
    session = Mock(stdout=stdout, stderr=stderr, tty=False, wait=AsyncMock(return_value=0))
    channels = AsyncMock(receive=asyncio.Event().wait)
    try:
        async with asyncio.timeout(20):
            await serve_session(session, channels)
    finally:
        for fd in (stdout, stderr, stderr_writer):
            os.close(fd)
    channels.finish.assert_awaited_once()
