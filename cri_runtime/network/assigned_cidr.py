"""The bridge network of a node whose pod CIDR is assigned by the control plane.

The runtime starts before the node is registered, so it learns the range later, from the kubelet. The range is recorded,
so that pods start after a reboot while no API server can be reached.

A teardown deletes that record, so that the node can get another range. Docker containers must also start without a
control plane, so a second file keeps the range that was last assigned. The first container then sets up that range.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.types import Attachment, Network, PodIdentity, PortMapping
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)

WAITING = (False, "NetworkPluginNotReady", "the control plane has not assigned a pod CIDR to this node yet")
LAST_RANGE = "last-pod-cidr"
"""The name of the file with the range that was last assigned. It is in the same directory as the record."""


class AssignedNetwork:
    """A pod network that is created once the control plane has assigned the node's pod CIDR.

    ``make`` creates the underlying network for a CIDR, and ``record`` is the file that stores the CIDR.
    """

    is_pod_independent = True

    def __init__(self, record: Path, make: Callable[[str], Network]) -> None:
        self._record = record
        self._last = record.with_name(LAST_RANGE)
        self._make = make
        self._assigned = asyncio.Event()
        self._live: set[str] = set()
        self._inner: Network | None = None
        with suppress(FileNotFoundError):
            if pod_cidr := record.read_text().strip():  # an earlier release may have left it empty in a power failure
                self._use(pod_cidr)

    def _use(self, pod_cidr: str) -> Network:
        self._inner = self._make(pod_cidr)
        self._assigned.set()
        return self._inner

    @property
    def _network(self) -> Network:
        if self._inner is None:
            raise NetworkError(f"{WAITING[2]}: run 'ctl up' once")
        return self._inner

    async def assign(self, pod_cidr: str) -> None:
        """Set up the network with ``pod_cidr``. Raises NetworkError if a different CIDR was already assigned."""
        try:
            requested = str(IPv4Network(pod_cidr))
        except ValueError as err:
            raise NetworkError(f"the pod CIDR {pod_cidr!r} is not an IPv4 network: {err}") from err
        if self._read_last() != requested:
            self._record.parent.mkdir(parents=True, exist_ok=True)
            replace_file(self._last, f"{requested}\n")
        if self._inner is not None:
            if (current := self._record.read_text().strip()) != requested:
                remedy = f"to use {requested}, run 'ctl down' and 'ctl up' on its host"
                raise NetworkError(f"the pods of this node have addresses in {current}: {remedy}")
            return
        replace_file(self._record, f"{requested}\n")
        log.info("pod CIDR assigned", extra={"cidr": requested})
        network = self._use(requested)
        await network.setup()
        await network.reconcile(self._live)

    def _read_last(self) -> str:
        with suppress(FileNotFoundError):
            return self._last.read_text().strip()
        return ""

    async def setup(self) -> None:
        """Set up the network. Raises NetworkError if no pod CIDR is assigned yet."""
        await self._network.setup()

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Connect a pod to the network. If no range is assigned yet, use the one that was last assigned."""
        if self._inner is None and (last := self._read_last()):
            await self.assign(last)
        return await self._network.attach(sandbox_id, netns, pod, port_mappings)

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Replace a pod's host ports."""
        await self._network.publish(sandbox_id, port_mappings)

    async def make_private(self, sandbox_id: str) -> None:
        """Let other hosts reach a sandbox only through its host ports."""
        await self._network.make_private(sandbox_id)

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Disconnect a pod from the network."""
        if self._inner is not None:
            await self._inner.detach(sandbox_id, netns)

    async def reconcile(self, live: set[str]) -> None:
        """Free the resources of sandboxes that are not in ``live``, as soon as a pod CIDR is assigned."""
        self._live = live
        if self._inner is not None:
            await self._inner.reconcile(live)

    def ready(self) -> tuple[bool, str, str]:
        """Return the status, reason and message of CRI's NetworkReady condition."""
        return self._inner.ready() if self._inner is not None else WAITING

    async def keep(self) -> None:
        """Wait for the pod CIDR, and then keep repairing the network until canceled."""
        await self._assigned.wait()
        await self._network.keep()

    async def teardown(self) -> None:
        """Remove the network and the record of its pod CIDR."""
        if self._inner is not None:
            await self._inner.teardown()
            self._record.unlink(missing_ok=True)

    async def aclose(self) -> None:
        """Close the underlying network, if it was created."""
        if self._inner is not None:
            await self._inner.aclose()
