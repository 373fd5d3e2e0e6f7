"""Random directory trees with every type of file, and a description by which to compare them. They need root."""

import os
import random
import stat
from pathlib import Path

KINDS = ("file", "file", "directory", "directory", "symlink", "hard link", "pipe", "whiteout", "")


def create_random_tree(top: Path, rng: random.Random, depth: int = 3, files: list[Path] | None = None) -> Path:
    """Use so few names that two trees often have different types of files at the same path."""
    top.mkdir()
    files = [] if files is None else files
    for path in (top / name for name in "abcd"):
        kind = rng.choice(KINDS)
        if kind == "directory" and depth:
            create_random_tree(path, rng, depth - 1, files)
        elif kind == "file":
            path.write_bytes(rng.randbytes(rng.choice([0, 1, 512, 700])))
            files.append(path)
        elif kind == "symlink":
            path.symlink_to(rng.choice(["a", "..", "missing"]))
        elif kind == "hard link" and files:
            path.hardlink_to(rng.choice(files))
        elif kind in ("pipe", "whiteout"):
            os.mknod(path, stat.S_IFIFO if kind == "pipe" else stat.S_IFCHR)
        else:
            continue
        os.lchown(path, rng.choice([0, 5]), rng.choice([0, 7]))
        if kind != "symlink":
            path.chmod(rng.choice([0o644, 0o500, 0o4755, 0o2775]))
        if kind in ("file", "directory") and rng.random() < 0.3:
            os.setxattr(path, rng.choice(["user.note", "trusted.overlay.opaque"]), b"y")
        os.utime(path, ns=(0, rng.randrange(10**18)), follow_symlinks=False)
    return top


def describe_tree(top: Path) -> dict[str, tuple]:
    described = {}
    for path in top.rglob("*"):
        st = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes()
        xattrs = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
        mtime_ns = 0 if stat.S_ISCHR(st.st_mode) else st.st_mtime_ns  # an unpacked whiteout has the current time
        described[str(path.relative_to(top))] = st.st_mode, st.st_uid, st.st_gid, st.st_nlink, mtime_ns, content, xattrs
    return described
