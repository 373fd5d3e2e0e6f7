"""``ctl wait`` against a real API server."""

import asyncio

from knarr.control.api.kinds import by_name
from knarr.ctl.kubectl.read.wait import until
from knarr.protos.k8s.core_v1_pb2 import ConfigMap


async def test_a_wait_outlasts_changes_that_do_not_meet_its_goal(client):
    obj = await client.create(ConfigMap(metadata={"name": "a", "namespace": "default"}, data={"step": "1"}))
    seen = []
    listed = asyncio.Event()

    def is_deleted(current):
        seen.append(current and current.data["step"])
        listed.set()
        return current is None

    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(until(client, by_name("configmaps"), "a", "default", is_deleted))
        task.add_done_callback(lambda _: listed.set())
        await listed.wait()
        obj.data["step"] = "2"
        await client.update(obj)
        await client.delete(ConfigMap, "a", "default")
    assert seen == ["1", "2", None]
