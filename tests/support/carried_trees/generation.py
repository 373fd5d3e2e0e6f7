"""Generates a source and a destination from each seed.

Both have a directory for each seed. In it, ``tree`` is what is copied or copied to. Links lead to ``outside``, which
only a sync may change.
"""

import random
from collections.abc import Iterable

from support.carried_trees.files import Node, Tree

NAMES = ("a", "b", "-c d", "é" * 60)
"""There are so few that two trees often have different files at the same path."""
KINDS = ("file", "file", "file", "directory", "directory", "directory", "symlink", "hard link", "pipe", "")
FILE_MODES = (0o644, 0o600, 0o755, 0o700, 0o400, 0o666, 0o640, 0o4755, 0o2755)
DIRECTORY_MODES = (0o755, 0o755, 0o700, 0o750, 0o1777, 0o775, 0o555)
TARGETS = ("missing", "empty", "same", "similar", "links", "unrelated")
"""What the destination has before the copy. Consecutive seeds take turns."""
DIRECTORY = Node("directory", 0o755)


def sources(seeds: Iterable[int]) -> Tree:
    return {name: node for seed in seeds for name, node in _random_tree(seed, random.Random(seed)).items()}


def destinations(seeds: Iterable[int]) -> Tree:
    tree = {}
    for seed in seeds:
        tree |= {f"{seed}": DIRECTORY, f"{seed}/outside": DIRECTORY, f"{seed}/outside/a": Node("file", 0o644, "mine")}
        tree |= _target(seed)
    return tree


def conflicts(source: Tree, target: Tree) -> set[str]:
    """Return the paths at which one tree has a directory, and the other has something else."""
    shared = source.keys() & target.keys()
    return {name for name in shared if (source[name].kind == "directory") != (target[name].kind == "directory")}


def is_below(name: str, tops: Iterable[str]) -> bool:
    return any(f"{name}/".startswith(f"{top}/") for top in tops)


def without(tree: Tree, tops: set[str]) -> Tree:
    return {name: node for name, node in tree.items() if not is_below(name, tops)}


def _target(seed: int) -> Tree:
    rng = random.Random(f"target {seed}")
    source = sources([seed])
    other = _random_tree(seed, rng)
    match TARGETS[seed % len(TARGETS)]:
        case "missing":
            return {}
        case "empty":
            return {f"{seed}/tree": Node("directory", 0o711)}
        case "same":
            return source
        case "similar":  # it has the same directories with other modes, and links in the place of some files
            tree = without(other, conflicts(source, other))
            for name, node in source.items():
                if node.kind == "directory" and "/" in name:
                    tree[name] = _random_node("directory", name, rng)
                elif node.kind != "directory":
                    tree[name] = _random_node(rng.choice(["file", "symlink"]), name, rng)
            return tree
        case "links":
            names = [name for name in source if name.count("/") == 2]
            return {f"{seed}/tree": DIRECTORY} | dict.fromkeys(names, Node("symlink", 0o777, "../outside"))
    return other


def _random_tree(seed: int, rng: random.Random) -> Tree:
    top = f"{seed}/tree"
    tree = {f"{seed}": DIRECTORY, top: _random_node("directory", top, rng)}
    directories = [top]
    for directory in directories:
        for name in (f"{directory}/{name}" for name in NAMES):
            kind = rng.choice(KINDS)
            files = [node for node in tree.values() if node.kind == "file"]
            if kind == "hard link" and files:
                tree[name] = rng.choice(files)
            elif kind not in ("hard link", ""):
                tree[name] = _random_node(kind, name, rng)
            if kind == "directory" and name.count("/") < 4:
                directories.append(name)
    return tree


def _random_node(kind: str, name: str, rng: random.Random) -> Node:
    mode = rng.choice(DIRECTORY_MODES if kind == "directory" else FILE_MODES)
    node = Node(kind, mode, owner=rng.choice(["0:0", "5:7", "1000:1000"]), mtime=rng.randrange(10**8, 10**9))
    if kind == "symlink":
        outside = "../" * (name.count("/") - 1) + "outside"
        target = rng.choice([outside, f"{outside}/a", f"{outside}/a", f"{outside}/new", "./a/", "/missing"])
        return node._replace(mode=0o777, content=target)
    if kind == "file":
        content = rng.randbytes(rng.choice([0, 4, 256, 700])).hex()
        return node._replace(content=content, xattr=rng.choice(["", "note"]), inode=rng.randrange(1, 2**60))
    return node._replace(mode=mode & 0o777) if kind == "pipe" else node
