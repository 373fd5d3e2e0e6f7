"""Everything that the simulation replaces in the control plane."""

import socket

from sim.cluster.store import StoreClient

from knarr.control.apiserver import main as apiserver
from knarr.control.client import connection, informer, watchdog
from knarr.installation import portable


def install(world, store, network):
    """Connect the API servers to ``store``, and every API client to ``network``, until the run ends."""
    world.patch(apiserver, "Client", lambda *args, **options: StoreClient(world, store))
    world.patch(connection, "Channel", network.connect)
    world.patch(connection, "open_channel", network.connect)
    world.patch(connection, "ClusterStub", lambda channel: channel)
    world.patch(portable, "uptime_s", lambda: world.now)
    world.patch(portable, "network_id", lambda: "simulated")
    world.patch(socket, "gethostname", lambda: "host")
    world.patch(watchdog._watchdog, "limit_s", watchdog.STEP_CPU_S)  # this keeps its timer of real CPU time off
    if world.random.random() < 0.1:
        world.patch(informer, "PAGE", 3)  # with so few objects, no list would have a second page otherwise
