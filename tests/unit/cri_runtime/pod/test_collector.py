"""The part that an ExecSync keeps of a command's output."""

import os

import pytest

from knarr.cri_runtime.pod import exec_output
from knarr.cri_runtime.pod.exec_output import Collector


async def test_a_remaining_writer_is_read_no_longer_than_a_full_pipe(monkeypatch: pytest.MonkeyPatch) -> None:
    read, write = os.pipe2(os.O_CLOEXEC)
    collector = Collector(read)
    reads = 0

    def endless(fd: int, size: int) -> bytes:
        nonlocal reads
        reads += 1
        assert reads < 1000
        return b"x" * size

    monkeypatch.setattr(exec_output.os, "read", endless)
    output = collector.finish()
    os.close(write)
    assert len(output) == 1 << 16
