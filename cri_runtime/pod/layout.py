"""Describes a container's files to clients, and moves its writable layer. ``pods.proto`` defines both operations."""

import os
from contextlib import suppress
from pathlib import Path

from knarr.containers import single_id
from knarr.cri_runtime.id_emulation import old_records
from knarr.cri_runtime.pod.errors import WrongState
from knarr.cri_runtime.pod.id_shifting import copy_atomically
from knarr.cri_runtime.pod.keep_id.adoption import adopt_layer, is_adopted
from knarr.cri_runtime.pod.spec_file import read_spec
from knarr.cri_runtime.shim.spec import Spec
from knarr.linux import owner_records
from knarr.linux.id_swap import IdSwap
from knarr.linux.layer_formats import layer_format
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
    """Move the writable layer between the directories of two containers, unless already done. Blocks.

    Raises WrongState if this node cannot read the layer correctly.
    """
    if has_layer(source) and (spec := read_spec(source)):
        # Root's overlayfs marks replaced directories with trusted.* attributes, which need CAP_SYS_ADMIN to be read.
        if not layer_format().is_overlay and os.geteuid() == 0 and "emulation" not in spec:
            raise WrongState(
                "the container was created with namespaces, and its files cannot be used without them: "
                "remove the container, or run 'ctl doctor' to get namespaces back"
            )
        _update_owners(source, spec)
    _convert_layer(source, target)
    with suppress(FileNotFoundError):
        (source / "upper").rename(target / "upper")  # over an empty directory
    sync_directory(target)
    with suppress(FileNotFoundError):
        sync_directory(source)


def _update_owners(home: Path, spec: Spec) -> None:
    """Convert the file owners in a writable layer that was written with a single user ID, if necessary.

    Conversion is needed if an older release wrote the layer, or if the node now has more than one ID. The layer's
    whiteouts are also converted if the node has switched between namespaces and ptrace.
    """
    upper = home / "upper"
    lower = [*map(Path, spec["lower"])]
    user = spec["process"]["uid"], spec["process"]["gid"]
    used_ptrace = "emulation" in spec and spec["emulation"].get("uses_ptrace", False)
    if used_ptrace == layer_format().is_overlay:  # the layer has another format
        layer_format().convert_marks(str(upper))
    if not is_adopted(upper) and old_records.is_old(upper):
        old_records.convert(upper, lower, user)
        layer_format().record_owner(upper, owner_records.ROOT)
    if (used_ptrace or (home / single_id.MARKER).exists()) and not layer_format().emulates_owners:
        adopt_layer(upper, user)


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
