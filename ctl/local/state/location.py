"""Remembers where a state directory has been, so that knarr notices when it is renamed, copied or put behind a link.

``ctl/local/host/relocation.py`` updates the stored paths after such a move.
"""

import json
import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.linux import procfs
from knarr.linux.unmounting import mounts_below
from knarr.storage.files import replace_file
from knarr.storage.moved_paths import MovedPaths
from knarr.storage.stored_records import NewerFormat, check_version
lazy from knarr.control.client.config import read_config
lazy from knarr.control.client.kubeconfig import entries
lazy from knarr.ctl.lib.directories import remove_tree

FORMAT_VERSION = 1
_UNREADABLE = (OSError, ValueError, LookupError, TypeError, AttributeError)


class Place(NamedTuple):
    """The absolute paths of a state directory and of its directory for sockets."""

    state_dir: str
    run: str

    @property
    def layout(self) -> Layout:
        """The file layout of the state directory at this path."""
        return Layout(Path(self.state_dir))


class Location(NamedTuple):
    """The current and former paths of the state directory of ``layout``."""

    layout: Layout
    recorded: list[Place]
    """The state directory's paths according to the cluster's files. It is empty while those files are being updated."""
    former: list[Place]

    @property
    def is_outdated(self) -> bool:
        """Whether the paths in the cluster's files need updating, even if the old path is a symlink to the new one."""
        return set(self.recorded) != set(places_of(self.layout))

    @property
    def moved_from(self) -> Place | None:
        """The other directory in which the cluster last ran, or None if it last ran in this one."""
        if not self.is_outdated or any(is_same(place.state_dir, self.layout.state_dir) for place in self.recorded):
            return None
        own_flag = f"--root={self.layout.runtime_root}"
        with suppress(OSError):
            if any(own_flag in procfs.command_line(pid) for pid in running_pids(self.layout.run)):
                return None  # an older release has started it here, without updating the history
        return next(iter(self.recorded or self.elsewhere), None)

    @property
    def elsewhere(self) -> list[Place]:
        """All former paths of the state directory, starting with the most recent."""
        current = places_of(self.layout)
        return [place for place in dict.fromkeys((*self.recorded, *self.former)) if place not in current]

    @property
    def originals(self) -> list[Place]:
        """The former state directories that still contain a cluster, which means that this directory is a copy."""
        others = (place for place in self.elsewhere if not is_same(place.state_dir, self.layout.state_dir))
        return [place for place in others if os.access(place.layout.settings, os.F_OK)]

    @property
    def vacated(self) -> list[Place]:
        """The former state directories that hold no other cluster, so that references to them mean this cluster."""
        return [place for place in self.elsewhere if place not in self.originals]

    @property
    def is_unstarted_copy(self) -> bool:
        """Whether this directory is a copy that has not been started, so that any pid files belong to the original."""
        return self.moved_from in self.originals

    @property
    def moved_paths(self) -> MovedPaths:
        """A mapping from the former paths of the state and socket directories to the current paths."""
        here = places_of(self.layout)[0]
        return MovedPaths({old: new for place in self.elsewhere for old, new in zip(place, here, strict=True)})

    def check_was_stopped(self) -> None:
        """Raise LocalClusterError if the directory was renamed while its cluster was running."""
        origin = self.moved_from
        if origin is None:
            return
        own_run = self.layout.state_dir / "run"
        has_processes = not self.is_unstarted_copy and any(map(running_pids, (own_run, Path(origin.run))))
        if has_processes or mounts_below(own_run):
            raise LocalClusterError(
                f"the cluster in {self.layout.state_dir} was moved while it was running: move it back to "
                f"{origin.state_dir}, run '{ctl_for(origin.layout)} down', and move it again"
            )

    def write(self) -> None:
        """Save the state directory's current and former paths durably. Raises OSError."""
        text = json.dumps({"version": FORMAT_VERSION, "recorded": self.recorded, "former": self.former})
        replace_file(self.layout.location, text + "\n", 0o644)


def places_of(layout: Layout) -> list[Place]:
    """Return the paths to record for a cluster, as the user gave them and, if different, with symlinks resolved."""
    spelled = Place(str(layout.state_dir.absolute()), str(layout.run.absolute()))
    resolved = Place(*map(os.path.realpath, spelled))
    return list(dict.fromkeys((spelled, resolved)))


def is_same(first: str | Path, second: Path) -> bool:
    """Whether two paths lead to the same existing file."""
    try:
        return second.samefile(first)
    except OSError:
        return False


def read_location(layout: Layout) -> Location:
    """Read a state directory's former paths. If none is known, the directory is assumed not to have moved."""
    with suppress(*_UNREADABLE):
        stored = json.loads(layout.location.read_bytes())
        try:
            check_version(stored, FORMAT_VERSION, layout.location)
        except NewerFormat as err:
            raise LocalClusterError(str(err)) from err
        recorded, former = ([Place(*row) for row in stored[key]] for key in ("recorded", "former"))
        return Location(layout, recorded, former)
    return Location(layout, _infer_places(layout) or places_of(layout), [])


def _infer_places(layout: Layout) -> list[Place]:
    """Infer the path at which the cluster last ran, for older releases that did not record it."""
    if not os.access(layout.settings, os.F_OK):
        return []
    directories = []
    places = []
    with suppress(*_UNREADABLE):
        ca = entries(read_config(layout.config), "clusters")["knarr"]["certificate-authority"]
        directories.append(ca.rpartition("/pki/")[0])
    records = layout.runtime_root / "records"
    for path in records.glob("containers/*.json") if os.access(records, os.R_OK) else ():
        with suppress(*_UNREADABLE):
            container = json.loads(path.read_bytes())
            home = Path(container["log_path"]).parent
            if home.parent.name == "containers" and (layout.containers / home.name).is_dir():  # a Docker container
                directories.append(str(home.parents[1]))
                sandbox = json.loads((records / "sandboxes" / f"{container['sandbox_id']}.json").read_bytes())
                flags = dict(word.partition("=")[::2] for word in sandbox["aftercare"])  # with all links resolved
                socket = Path(flags["--runtime"].removeprefix("unix://"))
                places.append(Place(flags["--state-dir"], str(socket.parent)))
    spelled = [places_of(Layout(Path(directory)))[0] for directory in directories if directory.startswith("/")]
    return list(dict.fromkeys((*spelled, *places)))


def discard_copied_processes(layout: Layout) -> None:
    """Delete the pid files and sockets that came with a moved directory, since they may describe the original.

    The caller holds the lock. Raises LocalClusterError, OSError.
    """
    location = read_location(layout)
    location.check_was_stopped()
    run = layout.state_dir / "run"
    if location.moved_from and _pid_files(run):
        for directory in (*layout.state_dir.glob("nodes/*/run"), run):
            remove_tree(directory)


def stopped_after_move(layout: Layout) -> str:
    """Return an error message if a copied cluster is stopped and its clients could reach the original, or else "".

    A copy has the same keys and ports as the original, so neither the client nor the server would notice the mistake.
    """
    location = read_location(layout)
    origin = location.moved_from
    if origin is None and not any(layout.pid_file(name).exists() for name in ("apiserver", "kubelet")):
        origin = next(iter(location.originals), None)
    if origin is None:
        return ""
    return (
        f"the cluster in {layout.state_dir}, which was moved or copied from {origin.state_dir}, is not running: "
        f"start it with '{ctl_for(layout)} up'"
    )


def running_pids(run: Path) -> list[int]:
    """Return the pids of the running components that have a pid file in the directory ``run``."""
    pids = []
    for path in _pid_files(run):
        with suppress(*_UNREADABLE):
            stored = json.loads(path.read_bytes())
            stat = procfs.Stat(stored["pid"])
            if stat.started_ticks == stored["started_ticks"] and not stat.has_exited:
                pids.append(stored["pid"])
    return pids


def _pid_files(run: Path) -> list[Path]:
    """The pid files of the components. The supervisor does not count, because systemd starts it before ``ctl up``."""
    return [path for path in run.glob("*.pid") if path.stem != "supervisor"] if os.access(run, os.R_OK) else []


def ctl_for(layout: Layout) -> str:
    """Return a ``ctl`` prefix that selects exactly this cluster, for messages that mention two state directories."""
    return shlex.join(("ctl", "--state-dir", str(layout.state_dir)))
