"""Compute the fingerprint by which the cache recognizes files.

It covers their path, owner, mode, content and extended attributes, such as capabilities, but not their times.
"""

import os
from collections.abc import Generator, Iterable
from contextlib import closing
from hashlib import sha256
from itertools import chain

from knarr.cri_runtime.build.items import Item, entries_of, unchanged_item
from knarr.cri_runtime.build.meter import Count, uncounted
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.trees.content import observed
from knarr.trees.entry import Entry
from knarr.trees.tree import Rel

Fingerprint = tuple[Digest, dict[str, Digest]]
"""The combined digest of a set of files, and the first few files' digests by path, to explain cache misses."""


class Fingerprinter:
    """Computes the fingerprint of entries while they are read, with separate digests for up to ``notes`` files."""

    def __init__(self, notes: int) -> None:
        self._notes = notes
        self._hasher = Hasher()
        self._noted: dict[str, Digest] = {}

    def tee(self, entries: Generator[Entry]) -> Generator[Entry]:
        """Yield the entries while hashing them. The caller must read the whole content of each entry."""
        with closing(entries):
            for entry in entries:
                attributes = entry.type, entry.uid, entry.gid, entry.mode, entry.linkname, entry.device, entry.xattrs
                state = sha256(ascii(attributes).encode())
                entry.content = observed(entry.content, state.update)
                yield entry
                path = os.fsencode(entry.name)
                self._hasher.update(path + b"\0" + state.digest())
                if len(self._noted) < self._notes:
                    self._noted[path.decode(errors="backslashreplace")] = Digest(f"sha256:{state.hexdigest()}")

    def result(self) -> Fingerprint:
        """Return the fingerprint of the entries that :meth:`tee` has yielded."""
        return self._hasher.digest(), self._noted


def fingerprint(items: Iterable[Item], notes: int = 0, count: Count = uncounted) -> Fingerprint:
    """Read files only to compute their fingerprint. Does blocking I/O."""
    fingerprinter = Fingerprinter(notes)
    with closing(fingerprinter.tee(entries_of(items))) as entries:
        for entry in entries:
            count(0)  # an entry may have no content
            for chunk in entry.content:
                count(len(chunk))
    return fingerprinter.result()


def fingerprint_of(stack: Stack, place: Rel, count: Count = uncounted) -> Digest:
    """The fingerprint of the file or directory at ``place`` and of everything below it. Blocks."""
    top = stack.lookup(place)
    files = chain([(place, top, -1)] if top else [], stack.walk(place))
    return fingerprint((unchanged_item(*file) for file in files), count=count)[0]
