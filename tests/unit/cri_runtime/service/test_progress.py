"""Operations that report their progress while they run."""

import asyncio
from typing import Any

import pytest
from support.waiting import run_ready_tasks

from knarr.cri_runtime.service.progress import Offer, stream_progress
from knarr.protos.knarr import images_pb2 as pb


class SlowClient:
    """A call context that is slow to write each message."""

    def __init__(self) -> None:
        self.writing = asyncio.Event()
        self.written: list[str] = []

    async def write(self, message: Any) -> None:
        self.writing.set()
        await run_ready_tasks()
        self.written.append(message.status)


async def test_a_failure_waits_for_the_message_that_is_being_written() -> None:
    """gRPC sends no response at all after a canceled write."""
    client = SlowClient()

    async def operation(offer: Offer) -> str:
        offer(pb.Progress(status="running"))
        await client.writing.wait()
        raise ValueError("no such step")

    with pytest.raises(ValueError, match="no such step"):
        await stream_progress(client, operation)  # type: ignore[arg-type]
    assert client.written == ["running"]
