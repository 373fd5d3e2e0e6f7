"""The Docker engine under concurrent clients and faults.

A run has a few rounds. In each, several clients send requests at once while faults are injected. Then the faults pause,
and an audit checks the engine at rest. Some runs then remove all containers, and the engine must exit by itself.
"""

import asyncio

from sim.engine import edges
from sim.engine.audit import Audit
from sim.engine.client import Client
from sim.engine.daemon import Daemon, RuntimeCalls
from sim.engine.history import History, Request
from sim.engine.host import Host
from sim.engine.witness import Witness
from sim.engine.workload import Workload
from sim.runtime.daemon import SimulatedRuntime
from sim.world.world import World

from knarr.concurrency.stacks import format_tasks
from knarr.concurrency.tasks import TaskSet

DEADLINE_S = 600
"""The time after which a run counts as stuck."""


async def run(world: World) -> None:
    # aiohttp has a harmless race if a handler returns just as the shutdown times out. The engine's own errors in a
    # handler are logged as "request failed".
    world.allow_log("^ERROR Unhandled exception exception=InvalidStateError")
    history = History()
    runtime = SimulatedRuntime(world.directory / "cri", delay=world.faults.delay)
    host = Host(world, history, runtime)
    daemon = Daemon(world, history, runtime)
    runtime.kernel.observer = Witness(world, history, runtime, host, daemon)
    edges.install(world, host, runtime.kernel)
    world.spawn("runtime", lambda: runtime.serve(lambda servicer: RuntimeCalls(world, servicer, history, daemon)))
    audit = Audit(world, history, runtime, host, daemon)
    try:
        async with asyncio.timeout(DEADLINE_S), TaskSet() as streams:
            workload = Workload(world, history, daemon, streams)
            await workload.prepare()
            for _ in range(world.random.choice([1, 1, 1, 2])):
                world.faults.have_ended = False
                await workload.run_round()
                await asyncio.sleep(0.5)  # faults also hit the work that follows the requests
                world.faults.stop()
                await audit.run()
            if audit.containers and world.random.random() < 0.7:
                return
            await _remove_containers(Client(world, history, daemon), audit)
    except TimeoutError:
        waiting = [str(request) for request in history.requests if request.is_open]
        world.fail(
            f"the engine does not come to rest. Open requests: {waiting}\n{format_tasks(daemon.process.tasks())}"
        )
    await asyncio.sleep(2 * daemon.idle_s + 2)
    if daemon.is_running:
        world.fail(f"the engine has nothing to do, but does not exit\n{format_tasks(daemon.process.tasks())}")


async def _remove_containers(client: Client, audit: Audit) -> None:
    while audit.containers:
        for key, document in audit.containers.items():
            request = Request("rm", key, {"force": 1, "v": 1})
            await client.send(request, f"DELETE /containers/{document['Id']}?force=1&v=1")
        await audit.run()
