"""Everything that the simulation replaces in the control plane."""

import importlib
import socket

from sim.cluster.manifests import NAMES
from sim.cluster.store import StoreClient

from knarr.concurrency import offload
from knarr.control.apiserver import main as apiserver
from knarr.control.apiserver.objects import ownership, writes
from knarr.control.apiserver.store.journal import Journal
from knarr.control.client import connection, informer, watchdog
from knarr.control.client.events import EventRecorder
from knarr.control.controllers.cleanup import garbage_collector
from knarr.installation import portable

USED_KINDS = {*NAMES, "ConfigMap", "ControllerRevision", "Endpoints", "EndpointSlice", "Node", "Secret"}

# The components import these on first use, which each run would repeat if the warm-up happened not to need them.
importlib.import_module("aiohttp")
for _name in ("workloads", "jobs", "jobstatus", "statuses", "endpoints"):
    importlib.import_module(f"knarr.control.api.validation.{_name}")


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


def leave_out_bookkeeping(world):
    """Skip work that takes much of a run's CPU time, and on which no decision depends."""

    def skip(*args):
        pass

    async def compute_without_budget(function, run_in_thread):
        return function()

    world.patch(EventRecorder, "record", skip)
    world.patch(Journal, "note", skip)
    world.patch(ownership, "record_create", skip)  # objects then have no managedFields
    world.patch(writes, "check_written", skip)
    world.patch(offload, "_try_in_loop", compute_without_budget)
    world.patch(garbage_collector, "KINDS", [kind for kind in garbage_collector.KINDS if kind.kind in USED_KINDS])
