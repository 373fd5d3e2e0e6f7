"""Records restarts by the supervisor as events on the node. It is run with the arguments ``STATE_DIR MESSAGE...``.

The supervisor runs this after it has restarted components. It does not load an API client itself, to stay small.
"""

import asyncio
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from knarr.control.client import errors
from knarr.ctl.local.host.clients import client_of
from knarr.ctl.local.host.health import wait_until_healthy
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import apiserver
from knarr.ctl.local.state.layout import Layout
from knarr.protos.k8s import core_v1_pb2 as core

DEADLINE_S = 60.0
REASON = "ComponentRestarted"


def event_of(node: str, message: str, now: float) -> core.Event:
    """The event for a restarted component of ``node``."""
    event = core.Event(type="Warning", reason=REASON, message=message, count=1, reportingComponent="supervisor")
    event.metadata.namespace, event.metadata.name = "default", f"{node}.{int(now * 1e9):x}"
    involved = event.involvedObject
    # The uid is the node's name, as in the kubelet's events.
    involved.apiVersion = "v1"
    involved.kind = "Node"
    involved.name = node
    involved.uid = node
    event.source.component = "supervisor"
    event.source.host = node
    event.firstTimestamp.seconds = event.lastTimestamp.seconds = int(now)
    return event


async def record_events(layout: Layout, messages: Sequence[str]) -> None:
    """Record an event for each message, once the apiserver is healthy. Raises TimeoutError, errors.ApiError."""
    cluster = LocalCluster.load(layout)
    async with asyncio.timeout(DEADLINE_S):
        if not (cluster.settings.joined and cluster.settings.control_plane.is_upstream):
            await wait_until_healthy(apiserver(cluster), layout)
        async with client_of(cluster) as client:
            for message in messages:
                await client.create(event_of(cluster.settings.node_name, message, time.time()))


if __name__ == "__main__":
    try:
        asyncio.run(record_events(Layout(Path(sys.argv[1])), sys.argv[2:]))
    except (TimeoutError, errors.ApiError) as err:
        sys.exit(f"cannot record the event for a restart: {err}")
