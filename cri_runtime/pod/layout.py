"""Describes a container's files to clients, and moves its writable layer. ``pods.proto`` defines both operations."""

from contextlib import suppress
from pathlib import Path

from knarr.containers import single_id
from knarr.cri_runtime.id_emulation.records import Records, move_records
from knarr.cri_runtime.pod.id_shifting import copy_atomically
from knarr.cri_runtime.pod.keep_id.adoption import adopt_layer
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.shim.spec import Spec
from knarr.linux.id_swap import IdSwap
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.knarr.pods_pb2 import ContainerLayout
from knarr.storage.files import sync_directory


def layout_of(spec: Spec) -> ContainerLayout:
    """Extract the layers, mounts and other details that clients may see from a container's spec."""
    swap = IdSwap(*spec.get("swapped_ids", ()))
    return ContainerLayout(
        upper_dir=spec["upper"],
        lower_dirs=spec["lower"],
        work_dir=spec["work"],
        mounts=[ContainerLayout.Mount(source=mount["source"], target=mount["target"]) for mount in spec["mounts"]],
        runtime_links=_runtime_links(spec),
        apparmor_profile=spec["process"].get("apparmor", ""),
        swapped_uid=swap.uid,
        swapped_gid=swap.gid,
    )


def _runtime_links(spec: Spec) -> list[str]:
    """The links that the runtime has created in the writable layer, unless the container has replaced them."""
    with suppress(OSError):
        if spec.get("mtab") and Path(spec["upper"], "etc/mtab").readlink() == Path("/proc/mounts"):
            return ["/etc/mtab"]
    return []


def has_layer(home: Path) -> bool:
    """Whether the directory of a container has a writable layer."""
    return (home / "upper").exists()


def move_layer(source: Path, target: Path) -> None:
    """Move the writable layer between the directories of two containers, unless already done. Blocks."""
    if (source / single_id.MARKER).exists() and has_layer(source) and (spec := read_spec(source)):
        # The image's layers got their owners back when the target container was created.
        user = spec["process"]["uid"], spec["process"]["gid"]
        adopt_layer(source / "upper", user, [*map(Path, spec["lower"])])
    _convert_layer(source, target)
    if PRIVILEGES.has_one_id:  # otherwise the files have their owners now
        _move_records(source, target)
    with suppress(FileNotFoundError):
        (source / "upper").rename(target / "upper")  # over an empty directory
    sync_directory(target)
    with suppress(FileNotFoundError):
        sync_directory(source)


def _move_records(source: Path, target: Path) -> None:
    """Move the records of file owners that belong to a writable layer."""
    move_records(str(source / "upper"), str(target / "upper"))
    spec = read_spec(source) if has_layer(source) else None
    if spec and "recording" not in spec["process"].get("id_filters", {}):  # as for a container of knarr 0.7
        Records(str(target / "upper")).note_unrecorded_past()


def _convert_layer(source: Path, target: Path) -> None:
    """Move a writable layer by copying it, if the two containers have different user ID mappings.

    The owners are not changed in place, because that could not be resumed after a crash.
    """
    old, new = read_spec(source), read_spec(target)
    if not (old and new and has_layer(source)) or old.get("swapped_ids") == new.get("swapped_ids"):
        return
    to_container, to_node = (IdSwap(*spec.get("swapped_ids", ())) for spec in (old, new))
    if not any((target / "upper").iterdir()):
        copy_atomically(source / "upper", target / "upper", lambda uid, gid: to_node(*to_container(uid, gid)))
    (source / "upper").rename(source / "converted")  # it is removed with its container
