"""Undoes the changes that other programs make to the bridges, to their packet filters and to IP forwarding."""

import logging
import time
from collections.abc import Iterable, Mapping
from typing import Protocol

from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import TaskGroup
from knarr.cri_runtime.network.errors import NetworkError
from knarr.linux import forwarding
from knarr.linux.firewall import kernel as firewall
from knarr.linux.firewall.ruleset import Table

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 3.0
"""The interval in seconds for polling the bridge and sysctls, because the kernel does not report every change."""


class Repairable(Protocol):
    """The part of ``BridgeNetwork`` that the repairs use."""

    table: str

    @property
    def has_ipv6(self) -> bool: ...

    async def repair(self, with_forwarding: bool = True) -> None: ...

    async def check_filters(self, known: list[Table] | None) -> list[Table] | None: ...


async def repair_forever(bridges: Mapping[str, Repairable]) -> None:
    """Watch the bridges and undo other programs' changes to them, until canceled.

    ``bridges`` is keyed by nftables table name. The caller may add bridges at any time, and must remove a bridge before
    closing it.
    """

    def current() -> Iterable[Repairable]:
        return (bridges[table] for table in list(bridges) if table in bridges)

    async def check_filters() -> None:
        known = None
        for bridge in current():
            try:
                known = await bridge.check_filters(known)
            except OSError as err:
                log.warning("cannot check the firewalls", extra={"table": bridge.table, "cause": str(err)})

    async def repair(is_complete: bool) -> None:
        # Only one bridge checks IP forwarding, because the cost of that check grows with the number of bridges.
        keeper = max(current(), key=lambda bridge: bridge.has_ipv6, default=None)
        for bridge in current():
            try:
                if is_complete or bridge is keeper:
                    await bridge.repair(with_forwarding=bridge is keeper)
            except NetworkError as err:
                log.warning("cannot repair the pod network", extra={"cause": str(err)})

    async with TaskGroup() as tasks:
        tasks.create_task(firewall.follow(bridges, check_filters), name="packet filters")
        with forwarding.Monitor() as changes:
            while True:
                due = time.monotonic() + until_tick(CHECK_INTERVAL_S)
                while await changes.wait(due - time.monotonic()):
                    await repair(is_complete=False)
                await repair(is_complete=True)
