"""Describes images, archives and directories as dictionaries of facts, which can be compared key by key."""

import io
import json
import os
import posixpath
import stat
import tarfile
from collections import defaultdict
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import Any

from support.builds import files

_RECENT = files.MTIME + 10**8


def directory_facts(root: Path) -> dict[str, Any]:
    """Describe each path below ``root``."""
    facts = {}
    names_by_inode = defaultdict(list)
    for parent, directories, others in os.walk(root):
        for path in (f"{parent}/{name}" for name in directories + others):
            name = path.removeprefix(str(root))
            info = os.lstat(path)
            keys = os.listxattr(path, follow_symlinks=False)
            facts[name] = {
                "mode": stat.filemode(info.st_mode),
                "owner": f"{info.st_uid}:{info.st_gid}",
                "xattrs": {key: os.getxattr(path, key, follow_symlinks=False) for key in keys},
            }
            if stat.S_ISREG(info.st_mode):
                facts[name] |= _content_facts(Path(path).read_bytes(), info.st_mtime)
                names_by_inode[info.st_dev, info.st_ino].append(name)
            elif stat.S_ISLNK(info.st_mode):
                target = os.readlink(path)  # noqa: PTH115 (pathlib would normalize it)
                facts[name] |= _content_facts(os.fsencode(target), info.st_mtime)
    for names in names_by_inode.values():
        for name in names:
            facts[name]["hard links"] = sorted({*names} - {name})
    return facts


def image_facts(saved: bytes) -> dict[str, Any]:
    """Describe the configuration, the history and the files of an image, from the output of ``docker save``."""
    facts = {}
    with tarfile.open(fileobj=io.BytesIO(saved)) as tar:
        (manifest,) = json.load(tar.extractfile("manifest.json"))
        image = json.load(tar.extractfile(manifest["Config"]))
        for name in manifest["Layers"] or ():
            _apply_layer(facts, _read_layer(tar.extractfile(name).read()))
    facts |= {key: image.get(key) for key in ("os", "architecture", "variant", "author")}
    facts |= {f"config {key}": value for key, value in image["config"].items() if value}
    for number, entry in enumerate(image.get("history") or ()):
        if entry.get("created_by"):  # the entry of the imported base has none
            facts[f"history {number}"] = [entry["created_by"], entry.get("comment")]
    return facts


@lru_cache(32)  # nearly every image has the layer of the base
def _read_layer(blob: bytes) -> list[tuple[tarfile.TarInfo, dict[str, Any]]]:
    with tarfile.open(fileobj=io.BytesIO(blob)) as layer:
        return [(member, _describe(member, layer)) for member in layer]


def _apply_layer(paths: dict[str, Any], layer: list[tuple[tarfile.TarInfo, dict[str, Any]]]) -> None:
    lower = set(paths)
    lower_directories = {posixpath.dirname(path) for path in lower}
    for member, facts in layer:
        path = posixpath.normpath(f"/{member.name}")
        replaced = path.removesuffix("/.wh..wh..opq").replace("/.wh.", "/")
        if not member.isdir() and replaced in lower_directories:
            for hidden in [other for other in lower if other.startswith(f"{replaced}/")]:
                paths.pop(hidden, None)
        if replaced == path:
            paths[path] = facts
            lower.discard(path)
        elif not path.endswith("..opq"):
            paths.pop(replaced, None)


def _describe(member: tarfile.TarInfo, layer: tarfile.TarFile) -> dict[str, Any]:
    facts = {"type": member.type.decode(), "mode": f"{member.mode & 0o7777:o}", "owner": f"{member.uid}:{member.gid}"}
    if not member.isdir():
        content = layer.extractfile(member).read() if member.isfile() else member.linkname.encode()
        facts |= _content_facts(content, member.mtime)
    return facts


def _content_facts(content: bytes, mtime: float) -> dict[str, Any]:
    if b"FROM " in content:  # a copy of the Dockerfile, which dockerd may have received with other line endings
        content = content.replace(b"\r\n", b"\n")
    return {
        "time": "now" if mtime > _RECENT else int(mtime),
        "content": content.decode("latin-1") if len(content) < 2000 else sha256(content).hexdigest(),
    }
