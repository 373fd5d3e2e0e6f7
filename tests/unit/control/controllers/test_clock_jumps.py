"""Controllers follow a jump of the wall clock, and do not mistake it for a node's silence."""

import asyncio
import time

import pytest

from knarr.concurrency import clock
from knarr.control.client import Client
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.nodes.lifecycle import NodeController
from knarr.protos.k8s import core_v1_pb2 as core


async def test_delayed_keys_are_due_after_a_jump_and_nodes_stay_ready(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    ahead = [0.0]
    real = time.time
    monkeypatch.setattr(time, "time", lambda: real() + ahead[0])
    monkeypatch.setattr(clock, "POLL_S", 0.01)
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    await client.create(core.Node(metadata={"name": "n"}, status=ready))
    env = Environment(client, now=time.time)
    nodes = NodeController(env, grace_s=3600)
    running = asyncio.create_task(env.run())
    try:
        async with asyncio.timeout(60):
            await env.synced()
            await nodes.sync(await nodes.queue.get())  # schedules the next check, in an hour
            nodes.queue.done("n")
            nodes.queue.add_after("later", 3600)
            ahead[0] = 86400.0
            while await nodes.queue.get() != "later":
                pass
        await nodes.sync("n")
        assert (await client.get(core.Node, "n")).status.conditions[0].status == "True"
    finally:
        running.cancel()
        await asyncio.wait([running])
