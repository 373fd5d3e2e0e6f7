"""Find the shared libraries that a program loads, by the rules of ld.so(8). Unlike ldd, do not run the program.

The search order for each needed name: the RPATH of the object and of those that loaded it (unless it has a RUNPATH),
its RUNPATH, the cache of ldconfig(8), the default directories. LD_LIBRARY_PATH is ignored: the image does not set it.
"""

import os
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.images.host.elf import Elf, read_elf

CACHE = Path("/etc/ld.so.cache")
_CACHE_MAGIC = b"glibc-ld.so.cache1.1"
_CACHE_HEADER = struct.Struct("<20sII20x")
_CACHE_ENTRY = struct.Struct("<iIIIQ")
_DEFAULT_DIRECTORIES = ("/lib64", "/usr/lib64", "/lib", "/usr/lib", "/usr/local/lib")
_TRIPLETS = {62: "x86_64-linux-gnu", 183: "aarch64-linux-gnu", 3: "i386-linux-gnu", 40: "arm-linux-gnueabihf"}


@dataclass(frozen=True)
class Closure:
    """All files that are opened to load some objects, and the libraries that were not found."""

    paths: frozenset[str]
    missing: tuple[tuple[str, str], ...]
    """``(library, object that needs it)`` pairs."""
    used_cache: bool
    """Whether a library is in a directory that only the linker's cache knows."""


class Libraries:
    """The host's shared libraries. Reads the linker's cache and each file once."""

    def __init__(self, cache: Path = CACHE) -> None:
        self._cache = _read_cache(cache)
        self._elf_by_path: dict[str, Elf | None] = {}

    def elf(self, path: str) -> Elf | None:
        """The dynamic section of a file; None if it is not an ELF file."""
        if path not in self._elf_by_path:
            try:
                with open(path, "rb") as file:  # noqa: PTH123 (thousands of strings)
                    self._elf_by_path[path] = read_elf(file)
            except OSError:
                self._elf_by_path[path] = None
        return self._elf_by_path[path]

    def closure(self, objects: Iterable[str], extra: Iterable[str] = ()) -> Closure:
        """Everything that ``objects`` (absolute paths) load, including themselves and their dynamic linkers.

        ``extra`` are names of libraries that they open at run time. These are not reported if they are missing.
        """
        search = _Search(self)
        for path in objects:
            search.load(os.path.realpath(path), path, ())
        for name in extra:
            search.load_optional(name)
        return Closure(frozenset(search.paths), tuple(search.missing), search.used_cache)

    def find(self, name: str, loader: Elf, directories: Iterable[str]) -> tuple[str, bool] | None:
        """The file that an object like ``loader`` loads for ``name``, and whether only the cache lists it."""
        candidates = [f"{d}/{name}" for d in directories]
        defaults = [f"{d}/{name}" for d in default_directories(loader)]
        for path in candidates:
            if self._fits(path, loader):
                return path, False
        for path in self._cache.get(name, ()):
            if self._fits(path, loader):
                return path, path not in defaults
        for path in defaults:
            if self._fits(path, loader):
                return path, False
        return None

    def _fits(self, path: str, loader: Elf) -> bool:
        candidate = self.elf(path)
        return candidate is not None and (candidate.bits, candidate.machine) == (loader.bits, loader.machine)


class _Search:
    def __init__(self, libraries: Libraries) -> None:
        self._libraries = libraries
        self.paths: set[str] = set()
        self.missing: list[tuple[str, str]] = []
        self.used_cache = False
        self._first: Elf | None = None

    def load(self, real: str, path: str, inherited: tuple[str, ...]) -> None:
        """Add an object and, depth first, the libraries that it needs. ``inherited``: the RPATHs of its loaders."""
        elf = self._libraries.elf(path)
        if elf is None or path in self.paths:
            return
        self.paths.add(path)
        self._first = self._first or elf
        if elf.interpreter:
            self.paths.add(elf.interpreter)
        rpath = () if elf.runpath else (*_expand(elf.rpath, real), *inherited)
        for name in elf.needed:
            self._load_needed(name, path, elf, (*rpath, *_expand(elf.runpath, real)), rpath)

    def _load_needed(
        self, name: str, path: str, elf: Elf, directories: tuple[str, ...], rpath: tuple[str, ...]
    ) -> None:
        if "/" in name:
            library: tuple[str, bool] | None = (name, False) if self._libraries.elf(name) else None
        else:
            library = self._libraries.find(name, elf, directories)
        if library is None:
            self.missing.append((name, path))
            return
        self.used_cache |= library[1]
        self.load(os.path.realpath(library[0]), library[0], rpath)

    def load_optional(self, name: str) -> None:
        """Add a library if the host has it."""
        library = self._libraries.find(name, self._first, ()) if self._first else None
        if library is not None:
            self.used_cache |= library[1]
            self.load(os.path.realpath(library[0]), library[0], ())


def default_directories(elf: Elf) -> tuple[str, ...]:
    """The directories that the linker for objects like ``elf`` searches last. Debian has one per architecture."""
    triplet = _TRIPLETS.get(elf.machine)
    multiarch = (f"/lib/{triplet}", f"/usr/lib/{triplet}") if triplet else ()
    return (*multiarch, *_DEFAULT_DIRECTORIES)


def _expand(directories: tuple[str, ...], real: str) -> tuple[str, ...]:
    origin = os.path.dirname(real)  # noqa: PTH120
    expanded = (d.replace("${ORIGIN}", origin).replace("$ORIGIN", origin) for d in directories)
    return tuple(os.path.normpath(d) for d in expanded if d.startswith("/"))


def _read_cache(path: Path) -> dict[str, list[str]]:
    """Map names to paths, from the new format of ld.so.cache. Empty if it is absent (musl) or has another format."""
    try:
        data = path.read_bytes()
    except OSError:
        return {}
    start = data.find(_CACHE_MAGIC)  # a table in the old format may precede it
    paths: dict[str, list[str]] = {}
    try:
        if start >= 0:
            for name, target in _cache_entries(data[start:]):
                paths.setdefault(name, []).append(target)
    except (struct.error, UnicodeDecodeError):
        return {}
    return paths


def _cache_entries(data: bytes) -> Iterator[tuple[str, str]]:
    _, count, _ = _CACHE_HEADER.unpack_from(data)
    for number in range(count):
        _, key, value, _, hwcap = _CACHE_ENTRY.unpack_from(data, _CACHE_HEADER.size + number * _CACHE_ENTRY.size)
        if hwcap == 0:  # other entries are only for specific CPUs
            yield _cstring(data, key), _cstring(data, value)


def _cstring(data: bytes, offset: int) -> str:
    return data[offset : data.index(b"\0", offset)].decode()
