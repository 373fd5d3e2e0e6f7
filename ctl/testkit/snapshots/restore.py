"""Fills the new state directory of a temporary cluster from a snapshot."""

import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random

from knarr.ctl.local.backup.archive import saved_settings, unpack
from knarr.ctl.local.backup.restore import populate
from knarr.ctl.local.backup.volumes import VolumeRelocation
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import SCRATCH_PREFIX
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.testkit.snapshots.metadata import BACKUP, HOST_PATHS, VOLUMES, Snapshot
from knarr.ctl.testkit.snapshots.objects import Adaptation, move_ports


def restore_objects(
    directory: Path, snapshot: Snapshot, layout: Layout, choose: Callable[[Settings], Settings]
) -> tuple[Settings, dict[Path, Path]]:
    """Restore the keys and the store from a snapshot. ``choose`` converts the saved settings to the new settings.

    Returns the new settings, and a dict that maps volume directories to the archives to unpack. Raises CtlError,
    OSError.
    """
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=layout.state_dir) as scratch:
        original = Settings(**saved_settings(unpack(directory / BACKUP, Path(scratch))), node_ip="")
        settings = choose(original)
        relocate = VolumeRelocation(layout, settings)
        adapt = Adaptation(original, settings, move_ports(snapshot.node_ports, Random()))
        populate(LocalCluster(layout, settings), Path(scratch), lambda key, value: adapt(*relocate(key, value)))
    files = {path: directory / VOLUMES / f"{path.name}.tar" for path in relocate.paths if path.name in snapshot.volumes}
    if (substitutes := directory / VOLUMES / HOST_PATHS).exists():
        files[layout.host_paths] = substitutes
    return settings, files
