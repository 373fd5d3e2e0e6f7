"""The loop that follows symbolic links, and the resolvers that use it, agree with the kernel on generated trees."""

import errno
import os
import random
from collections import Counter
from pathlib import Path

import pytest

from knarr.containers.node_files import NodeFiles
from knarr.linux import path_walk, paths
from knarr.linux.constants import O_PATH, RESOLVE_IN_ROOT
from knarr.linux.paths import Held
from knarr.linux.symlinks import walk_path
from knarr.trees.entry import BadArchive
from knarr.trees.tree import Tree, resolve, split

NAMES = ("a", "b", "c")


def random_path(rng: random.Random) -> str:
    names = rng.choices((*NAMES, *NAMES, "..", ".", ""), k=rng.randint(1, 4))
    return rng.choice(("", "", "/")) + "/".join(names).rstrip("/") or "."


def fill(directory: Path, rng: random.Random, depth: int = 2) -> None:
    """Create each of the names as a directory, a link or a file, or leave it out."""
    directory.mkdir()
    for name in NAMES:
        match rng.choice(("directory", "directory", "link", "link", "link", "file", "nothing")):
            case "directory" if depth:
                fill(directory / name, rng, depth - 1)
            case "link":
                (directory / name).symlink_to(random_path(rng))
            case "file":
                (directory / name).touch()


def opened(open_path, root: Tree, path: str, follows_last: bool) -> int | str:
    """Return the inode that a function like openat2(2) finds inside ``root``, or the name of its error."""
    try:
        with Held(open_path(root.fd, path, O_PATH | (0 if follows_last else os.O_NOFOLLOW), 0, RESOLVE_IN_ROOT)) as fd:
            return os.fstat(fd).st_ino
    except OSError as err:
        return errno.errorcode[err.errno]


def walked(root: Path, path: str | bytes, follows_last: bool) -> int | str:
    """Return the inode that ``walk_path`` finds inside ``root``, or the name of its error."""

    def step(directory: Path, name: str | bytes, is_last: bool) -> Path | str | bytes:
        os.lstat(f"{directory}/{os.fsdecode(name)}")  # pathlib would drop a "."
        found = directory / os.fsdecode(name)
        if found.name == "..":
            return root if directory == root else directory.parent
        if found.is_symlink() and (follows_last or not is_last):
            return os.readlink(type(name)(found))  # noqa: PTH115 - pathlib would normalize the target
        return found

    try:
        return walk_path(path, root, lambda: root, step).lstat().st_ino
    except OSError as err:
        return errno.errorcode[err.errno]


def test_generated_paths_lead_where_the_kernel_says(tmp_path):
    rng = random.Random(1)
    seen = Counter()
    for number in range(15):
        files = NodeFiles(tmp_path / str(number))
        files.kubelet.mkdir()
        fill(files.tree, rng)
        with Tree(files.tree) as root:
            for _ in range(20):
                path = random_path(rng)
                follows_last = rng.random() < 0.7
                case = number, path, follows_last
                expected = opened(paths.openat2, root, path, follows_last)
                seen[expected if isinstance(expected, str) else "found"] += 1
                assert walked(root.path, rng.choice((path, path.encode())), follows_last) == expected, case
                assert opened(path_walk.open_path, root, path, follows_last) == expected, case
                # The other resolvers accept missing files, and ignore a final ".".
                if isinstance(expected, int) and (follows_last or not path.endswith("/.")):
                    assert root.lstat(resolve(split(path), root.readlink, follows_last)).st_ino == expected, case
                if isinstance(expected, int) and follows_last:
                    assert files.locate(f"/{path.lstrip('/')}").host_path.lstat().st_ino == expected, case
    assert min(seen[outcome] for outcome in ("found", "ENOENT", "ENOTDIR", "ELOOP")) >= 5


def test_a_path_may_cross_as_many_links_as_the_kernel_allows(tmp_path):
    (tmp_path / "0").touch()
    for number in range(1, 42):
        (tmp_path / str(number)).symlink_to(str(number - 1))
    with Tree(tmp_path) as root:
        for path, expected in (("40", (tmp_path / "0").stat().st_ino), ("41", "ELOOP")):
            assert walked(tmp_path, path, True) == opened(paths.openat2, root, path, True) == expected
        with pytest.raises(BadArchive, match='"41" crosses more than 40 symbolic links'):
            resolve(("41",), root.readlink, follow_last=True)
