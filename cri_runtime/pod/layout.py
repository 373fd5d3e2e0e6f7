"""Describes a container's files to clients, and moves its writable layer. ``pods.proto`` defines both operations."""

from contextlib import suppress
from pathlib import Path

from cri_runtime.shim.spec import Spec
from knarr.files import sync_directory
from protos.knarr.pods_pb2 import ContainerLayout


def layout_of(spec: Spec) -> ContainerLayout:
    """The public part of a container's spec."""
    return ContainerLayout(
        upper_dir=spec["upper"],
        lower_dirs=spec["lower"],
        work_dir=spec["work"],
        mounts=[ContainerLayout.Mount(source=mount["source"], target=mount["target"]) for mount in spec["mounts"]],
        runtime_links=_runtime_links(spec),
        apparmor_profile=spec["process"].get("apparmor", ""),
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
    with suppress(FileNotFoundError):
        (source / "upper").rename(target / "upper")  # over an empty directory
    sync_directory(target)
    with suppress(FileNotFoundError):
        sync_directory(source)
