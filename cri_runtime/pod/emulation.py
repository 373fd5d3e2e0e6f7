"""Prepares a container for user ID emulation (``cri_runtime/id_emulation``), on a node with a single user ID."""

from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import record_owners
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.shim.spec import Mount, Spec
from knarr.cri_runtime.syscalls.files import RECORDED, SHARED, VOLUME
from knarr.linux import owner_records
from knarr.linux.layer_formats import layer_format

PEERS = "peers"
"""The name of a file that lets a server find the emulated user at the other end of a Unix socket.

The file is in the runtime's state directory. See ``id_emulation/peers.py``.
"""


def add_to(document: Spec, state: Path) -> None:
    """Add the settings for user ID emulation to the container spec ``document``. Blocks, and raises OSError.

    This function also stores an emulated owner on the files in the container's image layers. ``state`` is the runtime's
    state directory.
    """
    rows = document["mounts"]
    record_owners(map(Path, (*document["lower"], *(layer for row in rows for layer in _layers_of(row)))))
    layer_format().chown(document["upper"], 0, 0)
    pods = state / "pods"
    kinds = {"/": RECORDED, "/dev/shm": RECORDED if Path(document["shm"]).is_relative_to(pods) else SHARED}
    kinds |= {row["target"]: _kind_of(row, pods) for row in rows}
    document["emulation"] = {
        "filter": isolation().seccomp_filter().hex(),
        "uses_ptrace": not layer_format().is_overlay,
        "mounts": kinds,
        "peers": str(state / PEERS),
    }


def _layers_of(row: Mount) -> list[str]:
    return row.get("lower") or row.get("shows") or []


def _kind_of(row: Mount, pods: Path) -> str:
    if _layers_of(row):
        return RECORDED
    source = Path(row["source"])
    if any(map(owner_records.is_volume, (source, *source.parents) if row.get("is_pinned") else (source,))):
        return VOLUME
    return RECORDED if source.is_relative_to(pods) else SHARED
