"""The format of a test cluster's snapshot.

A snapshot is a directory, so that a restored cluster can link to the image files instead of unpacking an archive.

| entry | content |
| --- | --- |
| ``snapshot.json`` | the version of the format, and the fields of :class:`Snapshot` |
| ``backup.tar`` | the objects and keys, as ``ctl backup create`` writes them |
| ``cri/images/`` | the images and the build cache of all nodes, as in a state directory |
| ``volumes/NAME.tar`` | the files of each local PersistentVolume, with the owners that containers see |
| ``volumes/+host-paths.tar`` | the ``hostPath`` volumes whose real paths a rootless cluster could not create |
"""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup.checksums import Checksum, is_checksums
from knarr.ctl.local.backup.scratch import content_of, recover
from knarr.ctl.testkit.remedies import ctl_command

FORMAT = 2
"""The newest snapshot format, used only with upstream Kubernetes. Other clusters still write format 1."""
METADATA = "snapshot.json"
BACKUP = "backup.tar"
VOLUMES = "volumes"
HOST_PATHS = "+host-paths.tar"
"""The file name of the archive of ``Layout.host_paths``. The "+" prevents a clash with a PersistentVolume's name."""


@dataclass(frozen=True)
class Snapshot:
    """The metadata of a saved test cluster."""

    containers: bool
    nodes: int
    node_specs: list[str] = field(default_factory=list)
    ready: list[str] = field(default_factory=list)
    """The pods, workloads and endpoints that were ready when saved. A restored cluster waits for them."""
    volumes: list[str] = field(default_factory=list)
    """The names of the PersistentVolumes whose files are saved in the snapshot."""
    node_ports: list[int] = field(default_factory=list)
    """The node ports of all Services."""
    user_images: dict[str, str] = field(default_factory=dict)
    """The IDs of the user's images when the saved cluster started, by name: see ``knarr.ctl.testkit.images``."""
    files: dict[str, Checksum] = field(default_factory=dict)
    """The checksums of the snapshot's files, by relative path. This is empty in snapshots from earlier releases."""
    kubernetes_dir: str = ""
    kubernetes_version: str = ""
    """The upstream Kubernetes version of the saved cluster, or an empty string for knarr's control plane."""


def write_metadata(directory: Path, snapshot: Snapshot) -> None:
    """Write ``snapshot.json``. Raises OSError."""
    version = FORMAT if snapshot.kubernetes_version else 1
    (directory / METADATA).write_text(json.dumps({"format": version, **asdict(snapshot)}, indent=2) + "\n")


def save_advice(directory: Path, containers: bool, kubernetes: str = "") -> str:
    """Return the end of a sentence that tells the user how to save a snapshot for this kind of cluster."""
    flags = [] if containers else ["--no-containers"]
    if kubernetes:
        flags += ["--kubernetes", kubernetes]
    with suppress(OSError):
        if not _is_replaceable(directory):
            command = ctl_command("test-cluster", *flags, "--save", "DIR", "--", "COMMAND")
            return f"in a new or empty directory with: {command}"
    return f"with: {ctl_command('test-cluster', *flags, '--save', directory, '--', 'COMMAND')}"


def read_metadata(directory: Path, containers: bool = True, kubernetes: str = "") -> Snapshot:
    """Read ``snapshot.json``, ignoring fields that only a later version knows. Raises CtlError.

    ``containers`` and ``kubernetes`` describe the requested cluster, for the command that an error suggests.
    """
    remedy = f"create it {save_advice(directory, containers, kubernetes)}"
    try:
        stored = json.loads((directory / METADATA).read_bytes())
    except FileNotFoundError, NotADirectoryError:
        raise CtlError(f"there is no snapshot in {directory}: {remedy}") from None
    except OSError as err:
        raise CtlError(f"cannot read the snapshot in {directory}: {err.strerror}") from err
    except ValueError:
        stored = None
    if isinstance(stored, dict) and isinstance(stored.get("format"), int):
        if stored["format"] > FORMAT:
            raise CtlError(
                f"the snapshot in {directory} has format {stored['format']}, but this version of knarr reads only "
                f"{FORMAT}: upgrade knarr, or {remedy}"
            )
        match stored:
            case {
                "containers": bool(containers),
                "nodes": int(nodes),
                "node_specs": list(specs),
                "ready": list(ready),
                "volumes": list(volumes),
                "node_ports": list(ports),
            } if all(isinstance(text, str) for text in (*specs, *ready, *volumes)) and all(
                isinstance(port, int) for port in ports
            ):
                images = stored.get("user_images", {})
                files = stored.get("files", {})
                if isinstance(images, dict) and is_checksums(files):
                    programs = str(stored.get("kubernetes_dir", "")), str(stored.get("kubernetes_version", ""))
                    return Snapshot(containers, nodes, specs, ready, volumes, ports, images, files, *programs)
    raise CtlError(f"{directory / METADATA} is damaged: {remedy}")


def check_destination(directory: Path) -> None:
    """Raise CtlError if saving to ``directory`` would replace something other than a snapshot."""
    recover(directory)
    if not _is_replaceable(directory):
        raise CtlError(f"{directory} exists, and is not just a snapshot: choose a new or empty directory")


def _is_replaceable(directory: Path) -> bool:
    """Return whether ``directory`` is missing, is empty, or contains only a snapshot."""
    if not directory.is_dir():
        return not directory.exists()
    names = content_of(directory)
    return not names or (METADATA in names and names <= {METADATA, BACKUP, VOLUMES, "cri"})
