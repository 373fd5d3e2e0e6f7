"""Find the shared libraries that a program loads, by the rules of ld.so(8). Unlike ldd, do not run the program.

The search order for each needed name: the RPATH of the object and of those that loaded it (unless it has a RUNPATH),
LD_LIBRARY_PATH, its RUNPATH, the cache of ldconfig(8), the default directories. Libraries are loaded breadth first, and
a name that is already loaded is not searched again.
"""

import os
import re
import struct
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.images.host.elf import Elf, read_elf

CACHE = Path("/etc/ld.so.cache")
PATH_VARIABLE = "LD_LIBRARY_PATH"
_ORIGIN = re.compile(r"\$ORIGIN\b|\$\{ORIGIN\}")
_CACHE_MAGIC = b"glibc-ld.so.cache1.1"
_CACHE_HEADER = struct.Struct("<20sII20x")
_CACHE_ENTRY = struct.Struct("<iIIIQ")
_DEFAULT_DIRECTORIES = ("/lib64", "/usr/lib64", "/lib", "/usr/lib", "/usr/local/lib")
_TRIPLETS = {62: "x86_64-linux-gnu", 183: "aarch64-linux-gnu", 3: "i386-linux-gnu", 40: "arm-linux-gnueabihf"}


@dataclass(frozen=True)
class Closure:
    """The files that are needed to load a set of ELF objects, and the libraries that were not found."""

    paths: frozenset[str]
    missing: tuple[tuple[str, str], ...]
    """The libraries that were not found, as pairs of (library, object that needs it)."""
    used_cache: bool
    """Whether any library could only be found through ``/etc/ld.so.cache``."""


class Libraries:
    """The host's shared libraries. Reads the linker's cache and each file once."""

    def __init__(self, cache: Path = CACHE, library_path: str = "") -> None:
        """``library_path`` is the value of LD_LIBRARY_PATH. Its relative directories are ignored."""
        self.library_path = tuple(entry.rstrip("/") for entry in re.split("[:;]", library_path) if entry[:1] == "/")
        self._cache = _read_cache(cache)
        self._elf_by_path: dict[str, Elf | None] = {}

    def elf(self, path: str) -> Elf | None:
        """Return a file's dynamic section, or None if it is not a readable ELF file."""
        if path not in self._elf_by_path:
            try:
                with open(path, "rb") as file:  # noqa: PTH123 (thousands of strings)
                    self._elf_by_path[path] = read_elf(file)
            except OSError:
                self._elf_by_path[path] = None
        return self._elf_by_path[path]

    def closure(self, objects: Iterable[str], extra: Iterable[str] = (), program: str = "") -> Closure:
        """Find all files that are needed to load the ELF files ``objects``, which must be absolute paths.

        ``extra`` lists optional libraries that are opened at run time. If the objects are plugins, ``program`` is the
        executable that loads them, whose libraries and RPATH they inherit.
        """
        processes = []
        for path in objects:
            process = _Process(self, program or path)
            process.open(path)
            processes.append(process)
        if processes:
            processes[0].open_optional(extra)
        paths = frozenset(path for process in processes for path in process.paths)
        missing = tuple(pair for process in processes for pair in process.missing)
        used_cache = any(process.used_cache for process in processes)
        return Closure(paths, missing, used_cache)

    def find(self, name: str, loader: Elf, directories: Iterable[str]) -> tuple[str, bool] | None:
        """Find the library ``name`` for the architecture of ``loader``.

        Return its path and whether ld.so.cache was needed to find it, or None if the library is missing.
        """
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


class _Process:
    """The objects that the dynamic linker loads into one process."""

    def __init__(self, libraries: Libraries, program: str) -> None:
        self._libraries = libraries
        self.paths: set[str] = set()
        self.missing: list[tuple[str, str]] = []
        self.used_cache = False
        self._names: set[str] = set()
        self._real_paths: set[str] = set()
        self._program = libraries.elf(program)
        real = os.path.realpath(program)
        self._rpath = _rpath_of(self._program, real) if self._program else ()
        if self._program:
            self.paths.add(program)
            self._load(real, ())  # only for the program does $ORIGIN follow symbolic links

    def open(self, path: str) -> None:
        """Load an ELF object as if the program had called dlopen()."""
        self._load(path, self._rpath)

    def open_optional(self, names: Iterable[str]) -> None:
        """Load the named libraries, skipping any that are not installed."""
        for name in names:
            if self._program and (path := self._find(name, self._program, self._libraries.library_path)):
                self.open(path)

    def _load(self, first: str, rpath: tuple[str, ...]) -> None:
        """Load an ELF object and its dependencies. ``rpath`` is the search path that the object inherits."""
        queue = deque([(first, rpath)])
        while queue:
            path, inherited = queue.popleft()
            elf = self._libraries.elf(path)
            real = os.path.realpath(path)
            if elf is None:
                continue
            self.paths.add(path)
            if real in self._real_paths:
                continue
            self._real_paths.add(real)
            if elf.interpreter:
                self.paths.add(elf.interpreter)
            rpath = (*_rpath_of(elf, path), *inherited)
            queue.extend((library, rpath) for library in self._find_needed(path, elf, rpath))

    def _find_needed(self, path: str, elf: Elf, rpath: tuple[str, ...]) -> Iterator[str]:
        directories = (*(() if elf.runpath else rpath), *self._libraries.library_path, *_expand(elf.runpath, path))
        for name in elf.needed:
            if name in self._names:
                continue
            library = self._find(_expand_origin(name, path), elf, directories)
            if library is None:
                self.missing.append((name, path))
                continue
            self._names.add(name.rpartition("/")[2])
            yield library

    def _find(self, name: str, loader: Elf, directories: Sequence[str]) -> str | None:
        if "/" in name:
            return name if name.startswith("/") and self._libraries.elf(name) else None
        found = self._libraries.find(name, loader, directories)
        if found is None:
            return None
        path, needs_cache = found
        self.used_cache |= needs_cache
        return path


def default_directories(elf: Elf) -> tuple[str, ...]:
    """Return the dynamic linker's default search directories for the architecture of ``elf``."""
    triplet = _TRIPLETS.get(elf.machine)
    multiarch = (f"/lib/{triplet}", f"/usr/lib/{triplet}") if triplet else ()
    return (*multiarch, *_DEFAULT_DIRECTORIES)


def _rpath_of(elf: Elf, path: str) -> tuple[str, ...]:
    return () if elf.runpath else _expand(elf.rpath, path)


def _expand(directories: tuple[str, ...], path: str) -> tuple[str, ...]:
    """Expand ``$ORIGIN`` in a library search path, and drop relative directories."""
    # ".." is not normalized away, because it may follow a symbolic link.
    expanded = (_expand_origin(directory, path) for directory in directories)
    return tuple(directory for directory in expanded if directory.startswith("/"))


def _expand_origin(text: str, path: str) -> str:
    return _ORIGIN.sub(lambda _: path.rpartition("/")[0], text)


def _read_cache(path: Path) -> dict[str, list[str]]:
    """Parse ld.so.cache into a map of library names to paths. A missing or unsupported file gives an empty map."""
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
    except struct.error, UnicodeDecodeError:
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
