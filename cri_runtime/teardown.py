"""``python -m knarr.cri_runtime --teardown``: removes everything that the daemon and its pods keep in the kernel.

Use it to retire a node after the daemon has stopped or was killed. It first finds the remaining pods, as the daemon
does when it starts, and stops them. Then it removes cgroups, bridges, packet filter tables, forwarding settings and
mounts. Images stay on disk, and so do the files of containers that can be started again with ``ctl container``.

The daemon runs this teardown itself before it exits, if its state directory contains the file ``TEARDOWN_REQUEST``.
"""

import logging
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NoReturn

from knarr.cri_runtime.build.pod_runner import PodRunner
from knarr.cri_runtime.cgroups import detect
from knarr.cri_runtime.daemon import Config, lock_root, make_network, prepare
from knarr.cri_runtime.images.errors import ImageNotFound
from knarr.cri_runtime.network.errors import KernelRefused
from knarr.cri_runtime.network.node import USER_BRIDGES, remove_user_bridge
from knarr.cri_runtime.network.types import Network
from knarr.cri_runtime.pod.containers import Containers
from knarr.cri_runtime.pod.extensions import is_restartable
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.records import Records
from knarr.cri_runtime.pod.recovery import recover
from knarr.cri_runtime.pod.sandboxes import Sandboxes
from knarr.cri_runtime.pod.shim_client import Zygote
from knarr.cri_runtime.pod.state import RuntimeState
from knarr.linux.netlink import NetlinkError
from knarr.linux.unmounting import mounts_below, unmount
from knarr.storage.disk_reserve import make_room

log = logging.getLogger(__name__)


class NoImages:
    """An empty image store, which is sufficient because a teardown starts no containers."""

    def get(self, reference: str, removed: bool = False) -> NoReturn:
        """Raises ImageNotFound."""
        raise ImageNotFound(reference)

    async def lower_dirs(self, image_id: str) -> Sequence[Path]:
        """Raises ImageNotFound."""
        raise ImageNotFound(image_id)

    def pin(self, image_id: str, holder: str) -> None:
        """Do nothing."""

    def unpin(self, image_id: str, holder: str) -> None:
        """Do nothing."""


async def teardown(config: Config) -> None:
    """Remove pods, mounts and network. Idempotent. Raises OSError if a daemon still uses ``config.root``."""
    make_room(config.root)  # a store that was waiting for space has used what "ctl down" released
    if not isolation().is_permitted():  # the daemon has only served images
        return
    prepare(config)
    with lock_root(config.root):
        network = make_network(config)
        try:
            await _adopt(network)
            await remove_pods(config, network)
            for point in mounts_below(config.state, config.root):
                unmount(point)
            for directory in list((config.state / USER_BRIDGES).glob("*")):
                remove_user_bridge(directory)
            await network.teardown()
        finally:
            await network.aclose()
    log.info("torn down", extra={"bridge": config.bridge, "state": str(config.state)})


async def _adopt(network: Network) -> None:
    """Set up the network so that its existing parts can be removed. A netlink error is only logged."""
    try:
        await network.setup()
    except KernelRefused as err:
        if not isinstance(err.__cause__, NetlinkError):
            raise
        log.warning("the network is incomplete", extra={"error": str(err)})


async def remove_pods(config: Config, network: Network) -> None:
    """Remove a stopped daemon's pods and cgroups, keeping the files of restartable Docker containers.

    Raises OSError or NetworkError.
    """
    async with AsyncExitStack() as stack:
        records = Records(config.root)
        stack.callback(records.close)
        runtime = RuntimeState(config.root, config.state, records, detect(), NoImages(), network, Zygote())
        containers = Containers(runtime)
        sandboxes = Sandboxes(runtime, containers)
        await recover(runtime, sandboxes, containers)
        PodRunner.after_recovery(runtime)
        for name, sandbox in list(runtime.sandboxes.items()):
            await (sandboxes.stop(name) if is_restartable(sandbox.record.message) else sandboxes.remove(name))
        runtime.ancestors.discard_strays(())
        runtime.ancestors.sweep()
