"""Starts the store, the API servers, the controllers and the scheduler, each in a simulated process."""

import argparse
import asyncio
from functools import cache, partial

from sim.cluster import edges
from sim.cluster.history import History
from sim.cluster.store import Store
from sim.cluster.transport import Network

from knarr.control.apiserver.main import apiserver
from knarr.control.apiserver.nodes.relay import NodeRelay
from knarr.control.apiserver.options import Options
from knarr.control.apiserver.rpc.service import Cluster
from knarr.control.client import Client
from knarr.control.controllers import main as controllers
from knarr.control.scheduler import main as scheduler

CLUSTER_CIDR = "--cluster-cidr=10.245.0.0/16"
COMPLETE_SHARE = 0.1
"""The share of runs in which the components also do all their bookkeeping, such as recording events."""
_initial_events = []
"""What the first API server of this interpreter wrote to its empty store. Later runs start from there, to save time."""


@cache
def _parse(module, *flags):
    parser = argparse.ArgumentParser()
    module.add_arguments(parser)
    return parser.parse_args(flags)


class ControlPlane:
    """The control plane of one run. Any process can reach it with ``Client(plane.server)`` or ``--server``."""

    def __init__(self, world):
        self._world = world
        self.history = History(world)
        self.store = Store(self.history.record)
        self.network = Network(world)
        self.addresses = [f"127.0.0.1:{7443 + index}" for index in range(self._replicas())]
        self.server = ",".join(self.addresses)
        self.components = []
        """The supervised processes that faults may hit, in the order in which they were started."""
        self.jumps_s = []
        """The jumps of the wall clock so far."""
        self.written_at = world.now
        """The time of the last write, apart from those to events and leases."""
        edges.install(world, self.store, self.network)
        if _initial_events and world.random.random() > COMPLETE_SHARE:
            edges.leave_out_bookkeeping(world)

    def _replicas(self):
        return 2 if self._world.random.random() < 0.2 else 1

    async def start(self):
        """Start all components, and wait until an API server listens."""
        for event in _initial_events:
            self.store.apply(event)
        for number, address in enumerate(self.addresses, 1):
            self.components.append(self._world.supervise(f"apiserver-{number}", partial(self._serve, address)))
        while not self.network.servers:  # noqa: ASYNC110 - the event is in another process
            await asyncio.sleep(0.1)
        if not _initial_events:
            _initial_events.extend(self.store.events)
        self.history.observers.insert(0, self._note)
        for name, module, *flags in (("controllers", controllers, CLUSTER_CIDR), ("scheduler", scheduler)):
            for number in range(1, self._replicas() + 1):
                self.start_component(f"{name}-{number}", module, *flags)

    def start_component(self, name, module, *flags):
        """Run the ``serve`` function of a component's main module under supervision."""
        servers = ",".join(self._world.random.sample(self.addresses, len(self.addresses)))
        args = _parse(module, f"--server={servers}", f"--listen=127.0.0.1:{9000 + len(self.components)}", *flags)
        self.components.append(self._world.supervise(name, partial(module.serve, args)))

    def client(self):
        """Return a client for the running process."""
        return Client(self.server, field_manager="user")

    def jump_clock(self, seconds):
        """Set the wall clock forward or back, and let the invariants allow for that."""
        self.jumps_s.append(seconds)
        self._world.jump_clock(seconds)

    async def _serve(self, address):
        async with apiserver(Options(("store",), address)) as registry:
            self.network.listen(address, Cluster(registry, NodeRelay(registry, None)))
            try:
                await asyncio.Event().wait()
            finally:
                self.network.close(address)

    def _note(self, write):
        if write.kind != "Lease":
            self.written_at = write.at
            self._world.note(str(write))
