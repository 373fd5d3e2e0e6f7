"""Resolves a path one component at a time, for callers that must follow symbolic links inside another root directory.

See path_resolution(7). This module is pure (it does no I/O).
"""

import errno
import os
from collections.abc import Callable

LINKS_MAX = 40
"""How many symbolic links one path may cross. The kernel has the same limit."""


class TooManyLinks(OSError):
    """The ELOOP error for a path that crosses more than ``LINKS_MAX`` symbolic links."""


def walk_path[Text: (str, bytes), Node](
    path: Text, start: Node, root: Callable[[], Node], step: Callable[[Node, Text, bool], Node | Text]
) -> Node:
    """Walk along ``path`` from ``start``, and return the file that it leads to. Raises TooManyLinks.

    ``step(directory, name, is_last)`` looks up one component, which may be "." or "..". It returns either the file, or
    the target of a link that must be followed. An absolute target continues at ``root()``.
    """
    slash, dot = (b"/", b".") if isinstance(path, bytes) else ("/", ".")
    names = [name for name in reversed(path.split(slash)) if name] or [dot]
    node = start
    links = 0
    while names:
        found = step(node, names.pop(), not names)
        if not isinstance(found, type(path)):
            node = found  # type: ignore[assignment]  # mypy does not narrow by type(path)
            continue
        if (links := links + 1) > LINKS_MAX:
            raise TooManyLinks(errno.ELOOP, os.strerror(errno.ELOOP), path)
        names += [name for name in reversed(found.split(slash)) if name] or [dot]
        if found.startswith(slash):
            node = root()
    return node
