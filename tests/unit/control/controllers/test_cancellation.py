"""A controller stops when it is canceled, as it is when its process loses the lease."""

import asyncio
from contextlib import suppress
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.clocks import run_in_virtual_time

from knarr.control.client import errors
from knarr.control.controllers.controller import Controller


async def replace_cancellation():
    try:
        await asyncio.Event().wait()
    finally:
        raise errors.Unavailable("this process no longer holds the lease")


async def swallow_cancellation():
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


@pytest.mark.parametrize("fault", [replace_cancellation, swallow_cancellation])
def test_the_workers_stop_although_a_sync_loses_the_cancellation(fault):
    faults = [fault]

    class Faulty(Controller):
        async def sync(self, key):
            if faults:
                await faults.pop()()

    async def scenario():
        controller = Faulty(MagicMock(synced=AsyncMock()))
        controller.queue.add("default/web")
        running = asyncio.create_task(controller.run())
        await asyncio.sleep(1)
        assert not faults
        running.cancel()
        await asyncio.sleep(1)
        assert running.cancelled()

    run_in_virtual_time(scenario())
