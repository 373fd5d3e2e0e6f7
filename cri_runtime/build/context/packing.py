"""Pack a directory as a tar stream, without the files that .dockerignore excludes."""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.errors import BuildError
from knarr.trees.entry import Entry, PendingParents
from knarr.trees.keep import Keep, is_user_xattr
from knarr.trees.pack import pack
from knarr.trees.read import Reader
from knarr.trees.tree import Rel, Tree
from knarr.trees.walk import walk

_CONTEXT_KEEPS = Keep(map_owner=lambda uid, gid: (0, 0), xattrs=is_user_xattr)
_TAR_MAGIC_AT = 257
_COMPRESSED = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"BZh", b"\xfd7zXZ\0")
HEAD_BYTES = _TAR_MAGIC_AT + 5


def is_archive(head: bytes) -> bool:
    """Return whether ``head``, the first bytes of a file, looks like a plain or compressed tar archive."""
    return head[_TAR_MAGIC_AT:HEAD_BYTES] == b"ustar" or head.startswith(_COMPRESSED)


def tar_directory(context: Path, ignore: Ignore, on_denied: Callable[[str], None] | None = None) -> Iterator[bytes]:
    """Yield a tar archive of the directory in chunks. Entries are sorted and owned by root.

    Raises BuildError if a file cannot be read. However, if ``on_denied`` is given, it is called with the name of each
    file or directory that the user may not read. Unless it raises, the archive omits that file or the directory's
    contents.
    """
    try:
        with Tree(context.resolve()) as tree:
            yield from pack(_included(tree, ignore, on_denied))
    except OSError as err:
        raise BuildError(0, f"cannot send the build context: {err}") from err


def _included(tree: Tree, ignore: Ignore, on_denied: Callable[[str], None] | None) -> Iterator[Entry]:
    """Yield the files that are not excluded. An excluded directory is sent only as the parent of such a file."""

    def is_needed(rel: Rel, *_: object) -> bool:
        return not ignore.prunes("/".join(rel))

    def deny(rel: Rel) -> None:
        if not is_needed(rel):
            return
        if on_denied is None:
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(tree.path.joinpath(*rel)))
        on_denied("/".join(rel))

    reader = Reader(_CONTEXT_KEEPS)
    parents = PendingParents()
    for rel, st, parent in walk(tree, enters=is_needed, on_denied=deny):
        name = "/".join(rel)
        is_excluded = ignore.excludes(name)
        if is_excluded and not (stat.S_ISDIR(st.st_mode) and is_needed(rel)):
            continue
        try:
            for entry in reader.read(rel[-1], name, st, parent):
                if is_excluded:
                    parents.add(entry)
                else:
                    yield from parents.followed_by(entry)
        except PermissionError:
            deny(rel)
