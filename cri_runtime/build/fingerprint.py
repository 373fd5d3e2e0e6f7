"""Compute the fingerprint by which the cache recognizes files.

It covers their path, owner, mode, content and extended attributes, such as capabilities, but not their times.
"""

import os
from collections.abc import Iterable
from contextlib import closing
from hashlib import sha256
from itertools import chain

from knarr.cri_runtime.build.items import Item, entries_of, unchanged_item
from knarr.cri_runtime.build.meter import Count, uncounted
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.trees.tree import Rel


def fingerprint(items: Iterable[Item], notes: int = 0, count: Count = uncounted) -> tuple[Digest, dict[str, Digest]]:
    """Hash the content and metadata of the files, ignoring modification times. Does blocking I/O.

    Return the combined digest, and a dict from path to digest for up to ``notes`` files.
    """
    hasher = Hasher()
    noted: dict[str, Digest] = {}
    with closing(entries_of(items)) as entries:
        for entry in entries:
            attributes = entry.type, entry.uid, entry.gid, entry.mode, entry.linkname, entry.device, entry.xattrs
            state = sha256(ascii(attributes).encode())
            count(0)  # an entry may have no content
            for chunk in entry.content:
                state.update(chunk)
                count(len(chunk))
            path = os.fsencode(entry.name)
            hasher.update(path + b"\0" + state.digest())
            if len(noted) < notes:
                noted[path.decode(errors="backslashreplace")] = Digest(f"sha256:{state.hexdigest()}")
    return hasher.digest(), noted


def fingerprint_of(stack: Stack, place: Rel, count: Count = uncounted) -> Digest:
    """The fingerprint of the file or directory at ``place`` and of everything below it. Blocks."""
    top = stack.lookup(place)
    files = chain([(place, top, -1)] if top else [], stack.walk(place))
    return fingerprint((unchanged_item(*file) for file in files), count=count)[0]
