"""The pod lifecycle event generator (PLEG): finds pods whose state in the runtime has changed.

It listens to container events, and relists every 30 s in case one was lost. A runtime without events is relisted every
second. It only reports which pods to sync; the pod's worker reads the state itself, so a lost or repeated event does no
harm.
"""

import asyncio
import logging
from collections.abc import Callable

from knarr.concurrency import progress
from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import TaskGroup
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError, RuntimeCallUnimplemented
from knarr.control.kubelet.decisions.state import POD_UID

log = logging.getLogger(__name__)

RELIST_S = 1.0
"""How often to list all containers if the runtime sends no events, in seconds."""

BACKSTOP_S = 30.0
"""How often to list all containers in case an event was lost, in seconds."""

RETRIES = Backoff(0.1, 1.0)


class Listener:
    """Calls ``on_change(uid)`` for each pod that may have changed, and ``up(bool)`` when runtime health changes."""

    def __init__(self, runtime: Runtime, on_change: Callable[[str], None], up: Callable[[bool], None]) -> None:
        self._runtime = runtime
        self._on_change = on_change
        self._up = up
        self._known: dict[str, int] = {}
        self._relist_now = asyncio.Event()
        self._every_s = RELIST_S
        self._is_responding = True

    def report_all(self) -> None:
        """Report every pod as possibly changed."""
        self._known = {}
        self._relist_now.set()

    async def run(self) -> None:
        """Watch the container runtime for pod changes until canceled."""
        async with TaskGroup() as tasks:
            tasks.create_task(self._relist_forever(), name="relist")
            tasks.create_task(self._listen(), name="container-events")

    async def _listen(self) -> None:
        delays = RETRIES.delays()
        while True:
            try:
                # Relist immediately, to find the changes that happened while there was no event stream.
                self._every_s = BACKSTOP_S
                self._relist_now.set()
                async for event in self._runtime.events():
                    delays = RETRIES.delays()
                    status = event.pod_sandbox_status
                    if status.labels and POD_UID not in status.labels:  # a container of Docker's API
                        continue
                    uid = status.metadata.uid or next(
                        (c.labels.get(POD_UID, "") for c in event.containers_statuses), ""
                    )
                    if uid:
                        self._on_change(uid)
                    else:
                        self._relist_now.set()
            except RuntimeCallUnimplemented:
                log.info("runtime has no container events, listing instead", extra={"every_s": RELIST_S})
                self._every_s = RELIST_S
                self._relist_now.set()
                return
            except RuntimeCallError as err:
                log.log(
                    logging.INFO if self._is_responding else logging.DEBUG,
                    "container events ended",
                    extra={"cause": str(err)},
                )
            self._every_s = RELIST_S
            self._relist_now.set()
            await asyncio.sleep(next(delays))

    async def _relist_forever(self) -> None:
        while True:
            self._relist_now.clear()
            try:
                with progress.Step("the listing of containers"):
                    await self._relist()
                self._set_responding(True)
            except RuntimeCallError as err:
                self._set_responding(False)
                log.debug("runtime is not responding", extra={"cause": str(err)})
            try:
                async with asyncio.timeout(self._every_s if self._is_responding else RELIST_S):
                    await self._relist_now.wait()
            except TimeoutError:
                continue

    async def _relist(self) -> None:
        fingerprints = await self._runtime.fingerprint()
        for uid in sorted(set(fingerprints) | set(self._known)):
            if uid and fingerprints.get(uid) != self._known.get(uid):
                self._on_change(uid)
        self._known = fingerprints

    def _set_responding(self, responding: bool) -> None:
        if responding != self._is_responding:
            self._is_responding = responding
            log.log(logging.INFO if responding else logging.WARNING, "runtime is %s", "back" if responding else "down")
            self._up(responding)
