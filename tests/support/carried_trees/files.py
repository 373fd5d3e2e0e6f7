"""Writes and reads a tree as JSON: ``python3 files.py write|read DIRECTORY``.

It needs only the standard library, so that it can run in a container, as the user whose view matters.
"""

import json
import os
import stat
import sys
from pathlib import Path
from typing import NamedTuple

KINDS = {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "symlink", stat.S_IFIFO: "pipe"}
XATTR = "user.note"


class Node(NamedTuple):
    kind: str
    mode: int
    content: str = ""
    """The text of a file, or the target of a symbolic link."""
    owner: str = "0:0"
    mtime: int = 10**9
    xattr: str = ""
    inode: int = 0
    """Files with the same number, other than 0, are hard links."""


Tree = dict[str, Node]


def write(top: Path, tree: Tree) -> None:
    """Add ``tree`` to a directory, replacing files of the same name. Only root sets the owners."""
    first_links: dict[int, Path] = {}
    top.mkdir(parents=True, exist_ok=True)
    for name, node in sorted(tree.items()):
        path = top / name
        if node.kind == "directory":
            path.mkdir(node.mode | 0o700, exist_ok=True)
            continue
        path.unlink(missing_ok=True)
        if node.kind == "symlink":
            path.symlink_to(node.content)
        elif node.kind == "pipe":
            os.mkfifo(path)
        elif node.inode and first_links.setdefault(node.inode, path) != path:
            path.hardlink_to(first_links[node.inode])
        else:
            path.write_text(node.content)
            if node.xattr:
                os.setxattr(path, XATTR, node.xattr.encode())
    for name, node in sorted(tree.items(), reverse=True):
        if os.getuid() == 0:
            os.lchown(top / name, *map(int, node.owner.split(":")))
        if node.kind != "symlink":
            (top / name).chmod(node.mode)
        os.utime(top / name, (node.mtime, node.mtime), follow_symlinks=False)


def read(top: Path, prefix: str = "") -> Tree:
    """Describe what is below a directory. Raises PermissionError if the user is locked out of any part."""
    tree = {}
    for path in top.iterdir():
        info = path.lstat()
        kind = KINDS[stat.S_IFMT(info.st_mode)]
        node = Node(kind, stat.S_IMODE(info.st_mode), "", f"{info.st_uid}:{info.st_gid}", int(info.st_mtime))
        if kind == "directory":
            tree |= read(path, f"{prefix}{path.name}/")
        elif kind == "symlink":
            node = node._replace(content=os.readlink(path))  # noqa: PTH115 - pathlib normalizes the target
        elif kind == "file":
            xattr = os.getxattr(path, XATTR).decode() if XATTR in os.listxattr(path) else ""
            node = node._replace(content=path.read_text(), xattr=xattr, inode=info.st_ino)
        tree[prefix + path.name] = node
    return tree


def parse(text: str) -> Tree:
    return {name: Node(*fields) for name, fields in json.loads(text).items()}


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write(Path(sys.argv[2]), parse(sys.stdin.read()))
    else:
        print(json.dumps(read(Path(sys.argv[2]))))
