"""The pipes of exec and attach sessions grow only for bulk transfers."""

import fcntl
import os

import pytest

from knarr.concurrency.tasks import both
from knarr.cri_runtime.service.streams.descriptors import BULK_PIPE_BYTES, read_some, write_all
from knarr.linux.constants import F_GETPIPE_SZ


@pytest.mark.parametrize(
    ("size", "is_bulk", "grows"), [(100, False, False), (100, True, True), (3 * BULK_PIPE_BYTES, False, True)]
)
async def test_a_pipe_grows_if_it_is_full_or_carries_bulk_output(size: int, is_bulk: bool, grows: bool) -> None:
    data = os.urandom(size)
    received = bytearray()
    read_fd, write_fd = os.pipe2(os.O_NONBLOCK)
    before = fcntl.fcntl(read_fd, F_GETPIPE_SZ)

    async def read_all() -> None:
        while len(received) < size:
            received.extend(await read_some(read_fd, is_bulk))

    try:
        await both(read_all(), write_all(write_fd, data))
        assert received == data
        assert fcntl.fcntl(read_fd, F_GETPIPE_SZ) == (BULK_PIPE_BYTES if grows else before)
    finally:
        os.close(read_fd)
        os.close(write_fd)
