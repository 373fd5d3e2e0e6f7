"""Reports the node's ``volumesInUse``, which prevents mounted volumes from being detached."""

import asyncio
import json
import logging
from contextlib import suppress
from pathlib import Path

from knarr.control.api.storage.attachments import name_on_node
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

RETRY_S = 1.0
RECHECK_S = 10.0
"""The seconds between checks of ``volumesInUse``, which a delayed write or a node re-registration can overwrite."""


class VolumesInUseReporter:
    """Keeps the node's ``status.volumesInUse`` in sync with the volume records on disk."""

    def __init__(self, client: Client, node: str, pods: Path, records: str) -> None:
        """``records`` is a glob pattern for the volume record files in the directory ``pods``."""
        self._client = client
        self._node = node
        self._pods = pods
        self._records = records
        self._has_had_volumes = False
        self._writing = asyncio.Lock()
        self._changed = asyncio.Event()
        self._changed.set()

    def changed(self) -> None:
        """Schedule a status update after a volume was unmounted."""
        self._changed.set()

    async def report(self) -> None:
        """Write the node's ``volumesInUse`` now, and have the background task recheck it. Raises ApiError."""
        self._changed.set()
        await self._write()

    async def _write(self) -> None:
        async with self._writing:
            node = await self._client.get(core.Node, self._node)  # even a write that failed may have taken effect
            known = (json.loads(path.read_text()) for path in self._pods.glob(self._records))
            attached = (record for record in known if record.get("attached"))
            names = sorted({name_on_node(record["driverName"], record["volumeHandle"]) for record in attached})
            self._has_had_volumes |= bool(names)
            if names != list(node.status.volumesInUse):
                body = {"status": {"volumesInUse": names}}
                await self._client.patch(core.Node, self._node, body, subresource="status")

    async def run(self) -> None:
        """Update the node's ``volumesInUse`` after every change, until canceled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_S if self._has_had_volumes else None):
                    await self._changed.wait()
            self._changed.clear()
            try:
                await self._write()
            except errors.ApiError as err:
                log.info("cannot report volumes in use, will retry", extra={"node": self._node, "cause": err.message})
                self._changed.set()
                await asyncio.sleep(RETRY_S)
