"""Opens a container's root file system, so that paths can be resolved inside it."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ctl.container.containers import Container
from ctl.container.errors import DaemonError
from ctl.container.lookup import Lookup


@contextlib.asynccontextmanager
async def root_of(node: Lookup, container: Container) -> Any:
    """The root's descriptor. For a running container it shows what its processes see; otherwise its layers, without
    mounts."""
    if not container.cri_id:
        raise DaemonError(f"container {container.spec.name} has no file system: it was never made")
    _, info = await node.status(container)
    if pid := int(info.get("pid") or 0):
        fd = os.open(f"/proc/{pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            # The same process still runs, so the pid was not reused.
            if (await node.status(container))[1].get("pid") == pid:
                yield fd
                return
        finally:
            os.close(fd)
    spec = info.get("spec", {})
    if not spec.get("upper"):
        raise DaemonError("this runtime does not say where a container's layers are")
    with mounted(spec) as fd:
        yield fd


@contextlib.contextmanager
def mounted(spec: dict[str, Any]) -> Iterator[int]:
    """The layers of the runtime's spec, merged into one writable tree. It is mounted nowhere, and ends with its
    descriptor."""
    from knarr.linux.constants import MNT_DETACH
    from knarr.linux.mount import umount2
    from knarr.linux.overlay import mount_overlay

    # Overlayfs wants its work directory on the same disk.
    place = Path(tempfile.mkdtemp(prefix="view-", dir=Path(spec["upper"]).parent))
    try:
        (place / "work").mkdir()
        (place / "root").mkdir()
        mount_overlay(spec["lower"], spec["upper"], str(place / "work"), str(place / "root"))
        fd = os.open(place / "root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        umount2(str(place / "root"), MNT_DETACH)
        try:
            yield fd
        finally:
            os.close(fd)
    finally:
        shutil.rmtree(place, ignore_errors=True)
