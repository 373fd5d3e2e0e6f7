"""The unpacked layers that all of a user's test runs share. Each has a *slot*, which is a directory of its own::

    <key>-<random>/<name>           the snapshot, with the usual files beside it (see ``snapshots.py``)
    <key>-<random>/record           its blobs, size and fingerprint; written last, so it marks the layer as complete
    <key>-<random>/user-<random>    a symbolic link to the claim of a run that uses the layer

The key covers the digests of the layer's blob and of all blobs below it. A pull therefore finds only layers whose blobs
it has, and ``transfer/cache.py`` checks the pull's login before it hands out a blob.

A slot is written once and never repaired. The fingerprint covers the owner and the ctime of every file, so a layer that
anyone has changed, copied or restored from an archive is unpacked again, into a new slot.

A slot is removed only if no run uses it. A run's runtime holds a shared lock on the slot. Because containers outlive a
runtime that restarts, the run also has a *claim*, which is a link from its own store to the snapshot.
"""

import fcntl
import hashlib
import json
import os
import secrets
import subprocess
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from itertools import chain
from pathlib import Path

from knarr.cri_runtime.images.oci.digest import Digest
from knarr.linux.directories import remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.storage.files import is_at, make_directory, replace_file
from knarr.storage.stored_records import from_stored
from knarr.trees.walk import list_tree

_RECORD = "record"
_BLOCK_BYTES = 4096


@dataclass(frozen=True)
class Record:
    """Describes the complete layer in a slot. ``blobs`` ends with the layer's own blob."""

    blobs: list[str]
    size_bytes: int
    fingerprint: str


class SharedLayers:
    """One run's access to the slots in ``directory``. Its claims are in ``claims``. Methods block and raise OSError."""

    def __init__(self, directory: Path, claims: Path) -> None:
        self._directory = directory
        self._claims = claims
        self._locks: dict[Path, ExitStack] = {}

    def resume(self) -> Iterator[Path]:
        """Lock and yield the snapshots that this run has claimed before its runtime restarted."""
        for claim in self._claims.glob("*"):
            with suppress(FileNotFoundError):
                if self._lock((path := claim.readlink()).parent):
                    yield path

    def borrow(self, name: str, blobs: Sequence[Digest]) -> Path | None:
        """Claim and return the snapshot ``name`` that was unpacked from ``blobs``, if an unchanged one exists."""
        for slot in self._directory.glob(f"{_key(name, blobs)}-*"):
            with suppress(OSError):
                if (record := _read(slot)) and record.blobs == [*blobs] and self._lock(slot):
                    if record.fingerprint == _fingerprint(slot / name):
                        return self._claim(slot / name)
                    (slot / _RECORD).unlink()
            self.release(slot / name)
        return None

    def reserve(self, name: str, blobs: Sequence[Digest]) -> Path:
        """Return the path at which to unpack a snapshot. Then call either :meth:`publish` or :meth:`release`."""
        slot = self._directory / f"{_key(name, blobs)}-{secrets.token_hex(3)}"
        make_directory(self._directory, 0o700, 0o700)
        slot.mkdir(mode=0o700)
        if not self._lock(slot):
            raise FileNotFoundError(f"another test run has removed {slot}")
        return slot / name

    def publish(self, path: Path, blobs: Sequence[Digest], size_bytes: int, inodes: int) -> None:
        """Claim a snapshot that is verified and durable, and offer it to other runs."""
        record = Record([*blobs], size_bytes + inodes * _BLOCK_BYTES, _fingerprint(path))
        replace_file(path.with_name(_RECORD), json.dumps(asdict(record)))
        self._claim(path)

    def release(self, path: Path) -> None:
        """Unlock the slot of a snapshot. If the slot is incomplete and no run uses it, remove it."""
        if lock := self._locks.pop(path.parent, None):
            lock.close()
            if _read(path.parent) is None:
                _remove_if_unused(path.parent)

    def close(self) -> None:
        """Unlock all slots. The claims protect them until the run's store is removed."""
        while self._locks:
            self._locks.popitem()[1].close()

    def _lock(self, slot: Path) -> bool:
        with ExitStack() as stack:
            if is_locked := try_lock(stack, slot, fcntl.LOCK_SH):
                self._locks[slot] = stack.pop_all()
        return is_locked

    def _claim(self, path: Path) -> Path:
        _forget_ended_runs(path.parent)
        self._claims.mkdir(exist_ok=True)
        claim = self._claims / secrets.token_hex(8)
        claim.symlink_to(path)
        path.with_name(f"user-{claim.name}").symlink_to(claim.absolute())
        return path


def trim(directory: Path, images: Sequence[Collection[str]], bytes_max: int) -> int:
    """Remove the slots that no run uses, except for those of ``images`` that fit in ``bytes_max``.

    ``images`` has the blobs of each cached image, starting with the most recently used. Return the bytes freed.
    """

    def rank(record: Record | None) -> int:
        ranks = (number for number, blobs in enumerate(images) if record and all(b in blobs for b in record.blobs))
        return next(ranks, len(images))

    records = {slot: _read(slot) for slot in directory.glob("*-*")}
    keys = set()
    freed = 0
    for slot, record in sorted(records.items(), key=lambda item: rank(item[1])):
        key = slot.name.partition("-")[0]
        copies = 1 + len([*slot.glob("*.[0-9]*-*/")])  # keep-id adds copies with other owners
        size = record.size_bytes * copies if record else 0
        is_kept = rank(record) < len(images) and size <= bytes_max and key not in keys
        if not is_kept and _remove_if_unused(slot):
            freed += size
        elif record:
            keys.add(key)
            bytes_max -= size
    return freed


def _remove_if_unused(slot: Path) -> bool:
    with suppress(OSError), ExitStack() as stack:
        if slot.is_symlink() or not try_lock(stack, slot, fcntl.LOCK_EX) or any(map(Path.exists, slot.glob("user-*"))):
            return False
        (slot / _RECORD).unlink(missing_ok=True)
        if os.geteuid():  # files of subordinate IDs can be removed only in a user namespace
            with suppress(OSError):
                unshare = ["unshare", "--map-root-user", "--map-auto"]
                subprocess.run([*unshare, "rm", "-rf", "--one-file-system", slot], capture_output=True, check=False)
        remove_tree(slot)
    return not slot.exists()


def _forget_ended_runs(slot: Path) -> None:
    for user in slot.glob("user-*"):
        if not user.exists():
            user.unlink(missing_ok=True)


def _key(name: str, blobs: Sequence[Digest]) -> str:
    form = layer_format()
    return Digest.of(" ".join((type(form).__name__, form.overlay_marks, name, *blobs)).encode()).hex[:12]


def _read(slot: Path) -> Record | None:
    try:
        return from_stored(Record, json.loads((slot / _RECORD).read_bytes()))
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return None


def _fingerprint(snapshot: Path) -> str:
    beside = [(path.name, path.lstat()) for path in (snapshot, *snapshot.parent.glob("*.owners"))]
    hasher = hashlib.sha256()
    for path, st in chain(beside, list_tree(snapshot)):
        hasher.update(repr((path, st.st_mode, st.st_uid, st.st_gid, st.st_size, st.st_ctime_ns)).encode())
    return hasher.hexdigest()


def try_lock(stack: ExitStack, directory: Path, mode: int) -> bool:
    """Lock a directory until ``stack`` closes. Return False if a conflicting lock exists. Raises OSError."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    stack.callback(os.close, fd)
    try:
        fcntl.flock(fd, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:  # the file system has no such locks, so nothing can be borrowed from it
        return mode == fcntl.LOCK_EX
    return is_at(fd, directory)
