"""Compute the fingerprint by which the cache recognizes files.

It covers their path, owner, mode, content and extended attributes, such as capabilities, but not their times.
"""

import os
import stat
from collections.abc import Iterable, Iterator
from hashlib import sha256

from knarr.cri_runtime.build.items import Item, hard_links, link_target, open_source
from knarr.cri_runtime.build.meter import Count, uncounted
from knarr.cri_runtime.images.layers.layer import CHUNK_BYTES
from knarr.cri_runtime.images.layers.tree import Rel, Stack, StackEntry
from knarr.cri_runtime.images.layers.walk import walk
from knarr.cri_runtime.images.layers.xattrs import read_xattrs
from knarr.cri_runtime.images.oci.digest import Digest, Hasher


def fingerprint(items: Iterable[Item], notes: int = 0, count: Count = uncounted) -> tuple[Digest, dict[str, Digest]]:
    """Hash the content and metadata of the files, ignoring modification times. Does blocking I/O.

    Return the combined digest, and a dict from path to digest for up to ``notes`` files.
    """
    hasher = Hasher()
    noted: dict[str, Digest] = {}
    for item, linked in hard_links(items):
        path = "/".join(item.target)
        kind = item.kind
        count(0)  # an item may have no content
        content = f"link to {linked}" if linked else _content_digest(item, kind, count)
        what = f"{kind}\0{item.uid}\0{item.gid}\0{item.mode}\0{content}"
        digest = _digest_of(os.fsencode(what))
        hasher.update(f"{path}\0{digest}\n".encode("utf-8", "surrogateescape"))
        if len(noted) < notes:
            noted[os.fsencode(path).decode(errors="backslashreplace")] = Digest(digest)
    return hasher.digest(), noted


def _digest_of(data: bytes) -> str:
    """Return ``sha256:<hex>`` as a plain string, which avoids the cost of validating a ``Digest``."""
    return "sha256:" + sha256(data).hexdigest()


def fingerprint_of(stack: Stack, place: Rel, count: Count = uncounted) -> Digest:
    """The fingerprint of the file or directory at ``place`` and of everything below it. Blocks."""
    return fingerprint(_tree_items(stack, place), count=count)[0]


def _tree_items(stack: Stack, place: Rel) -> Iterator[Item]:
    present = stack.lookup(place)
    if present is not None:
        yield from _entry_items((), stack, place, present)
    if present is None or present.is_dir:
        for rel, entry, fd in walk(stack, place):
            yield from _entry_items(rel, stack, (*place, *rel), entry, fd)


def _entry_items(rel: Rel, stack: Stack, place: Rel, entry: StackEntry, fd: int = -1) -> Iterator[Item]:
    st = entry.st
    if stat.S_IFMT(st.st_mode) in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFDIR):
        yield Item(rel, st.st_uid, st.st_gid, stat.S_IMODE(st.st_mode), 0, (stack, place, entry), None, fd)


def _content_digest(item: Item, kind: str, count: Count) -> str:
    if kind == "link":
        return _digest_of(os.fsencode(link_target(item)))
    if kind == "dir" or item.source is None:
        return _digest_of(item.content or b"")
    if kind == "special":
        st = item.source[2].st
        return _digest_of(f"{stat.S_IFMT(st.st_mode)} {st.st_rdev}".encode())
    state = sha256()
    size = min(item.size_bytes + 1, CHUNK_BYTES)
    fd = open_source(item)
    try:
        while chunk := os.read(fd, size):
            state.update(chunk)
            count(len(chunk))
            if len(chunk) < size:
                break  # a short read of a regular file means EOF
        xattrs = read_xattrs(fd)
    finally:
        os.close(fd)
    attributes = "".join(f"\0{name}={value!a}" for name, value in sorted(xattrs.items())) if xattrs else ""
    return "sha256:" + state.hexdigest() + attributes
