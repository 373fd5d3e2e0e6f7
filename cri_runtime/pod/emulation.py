"""Prepares a container for user ID emulation (``cri_runtime/id_emulation``), on a node with a single user ID."""

from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import record_owners
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.shim.spec import Mount, Spec
from knarr.cri_runtime.syscalls.files import OWNED, RECORDED, SHARED, VOLUME
from knarr.linux import owner_records
from knarr.linux.layer_formats import layer_format

PEERS = "peers"
"""The name of a file that lets a server find the emulated user at the other end of a Unix socket.

The file is in the runtime's state directory. See ``id_emulation/peers.py``.
"""


def add_to(document: Spec, state: Path, has_real_owners: bool = False) -> None:
    """Add the settings for user ID emulation to the container spec ``document``. Blocks, and raises OSError.

    This function also stores an emulated owner on the files in the container's image layers. ``state`` is the runtime's
    state directory. ``has_real_owners`` says whether the container's tracer will be able to change owners.
    """
    rows = document["mounts"]
    record_owners(map(Path, (*document["lower"], *(layer for row in rows for layer in _layers_of(row)))))
    layer_format().record_owner(document["upper"], owner_records.ROOT)
    pods = state / "pods"
    kinds = {"/": RECORDED, "/dev/shm": RECORDED if Path(document["shm"]).is_relative_to(pods) else SHARED}
    kinds |= {row["target"]: _kind_of(row, pods, has_real_owners) for row in rows}
    document["emulation"] = {
        "filter": isolation().seccomp_filter().hex(),
        "uses_ptrace": not layer_format().is_overlay,
        "mounts": kinds,
        "peers": str(state / PEERS),
    }


def _layers_of(row: Mount) -> list[str]:
    return row.get("lower") or row.get("shows") or []


def _kind_of(row: Mount, pods: Path, has_real_owners: bool) -> str:
    if _layers_of(row):
        return RECORDED
    source = Path(row["source"])
    if any(map(owner_records.is_volume, (source, *source.parents) if row.get("is_pinned") else (source,))):
        return VOLUME
    # The kernel gives a new terminal to the tracer's real user, so a container's user could not open its own terminal.
    if has_real_owners and source not in (Path("/dev"), Path("/dev/pts")):
        return OWNED
    return RECORDED if source.is_relative_to(pods) else SHARED
