"""Computes and verifies the checksums of the files in a snapshot or a full backup."""

import hashlib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypedDict, TypeGuard

from knarr.ctl.lib.errors import CtlError

ALGORITHMS = ("sha256", "sha512")


class Damaged(CtlError):
    """Raised if a file in a backup or snapshot is missing, truncated or corrupt."""


class Checksum(TypedDict):
    """The size of a file in bytes, and its digest as ``ALGORITHM:HEX``."""

    size: int
    digest: str


def record_files(directory: Path) -> dict[str, Checksum]:
    """The checksum of each file below ``directory``, by its relative path. Raises OSError."""
    files = sorted(path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): _checksum_of(path) for path in files}


def _checksum_of(path: Path) -> Checksum:
    is_blob = path.parent.parent.name == "blobs" and path.parent.name in ALGORITHMS  # it is named after its digest
    digest = f"{path.parent.name}:{path.name}" if is_blob else _hash(path, "sha256")
    return {"size": path.stat().st_size, "digest": digest}


def is_checksums(stored: object) -> TypeGuard[dict[str, Checksum]]:
    """Return whether decoded JSON is a valid mapping from relative paths to checksums."""
    return isinstance(stored, dict) and all(
        {"", ".."}.isdisjoint(name.split("/"))
        and isinstance(entry, dict)
        and isinstance(entry.get("size"), int)
        and str(entry.get("digest")).partition(":")[0] in ALGORITHMS
        for name, entry in stored.items()
    )


def verify_files(
    directory: Path, files: Mapping[str, Checksum], should_hash: Callable[[str], bool] = lambda _: True
) -> None:
    """Check each file's size, and also its digest if ``should_hash(name)`` is true. Raises Damaged, OSError."""
    # The sizes come first, so that a truncated copy fails before any large file is read.
    for name, expected in files.items():
        if not (directory / name).is_file():
            raise Damaged(f"{name} is missing")
        if (size := (directory / name).stat().st_size) != expected["size"]:
            raise Damaged(f"{name} has {size} bytes instead of {expected['size']}")

    def verify(name: str) -> None:
        digest = files[name]["digest"]
        if _hash(directory / name, digest.partition(":")[0]) != digest:
            raise Damaged(f"{name} does not match its checksum")

    with ThreadPoolExecutor() as pool:
        list(pool.map(verify, filter(should_hash, files)))


def _hash(path: Path, algorithm: str) -> str:
    with path.open("rb") as file:
        return f"{algorithm}:{hashlib.file_digest(file, algorithm).hexdigest()}"
