"""Generates a layer with the mount points of a container's CDI devices, and with the results of NVIDIA's hooks.

Those hooks create links and update the linker's cache. They need namespaces and NVIDIA's toolkit, and they write to the
container's own layer, from which their files would get into a commit. A layer between the image and the container's own
has none of these problems, and is generated again for each start. Source: NVIDIA's container toolkit, nvidia-cdi-hook.
"""

import os
import re
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path, PurePath

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.host.elf import read_elf
from knarr.cri_runtime.images.layers.stack import Stack, open_layers
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import DEVICE_LAYER
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.users import FILE_BYTES_MAX
from knarr.cri_runtime.shim.spec import Hook
from knarr.linux import linker_cache
from knarr.linux.owner_records import XATTR, fd_path
from knarr.protos.cri import runtime_pb2 as cri
from knarr.trees.tree import Rel, split

_FIELD = "config.CDI_devices"
_MACHINE = os.uname().machine
_FLAGS = linker_cache.FLAGS.get(_MACHINE, 0)
_REPLACED = ("create-symlinks", "update-ldcache", "enable-cuda-compat")
_REPLACED_IF_UNABLE = ("update-application-profile", "chmod", "disable-device-node-modification")
"""The hooks that are replaced only on a node that cannot run hooks.

The last two need no files there: the directories in /dev have mode 755, and a container cannot create a usable device.
"""
_PROFILE = """{"profiles": [{"name": "_container_", "settings": ["EGLVisibleDGPUDevices", %#x]}],
"rules": [{"pattern": [], "profile": "_container_"}]}
"""


def split_hooks(hooks: Sequence[Hook]) -> tuple[list[Hook], list[list[str]]]:
    """Return the hooks to run, and the arguments of those that the layer replaces. Raises InvalidConfig."""
    to_run = []
    replaced = []
    for hook in hooks:
        is_nvidias = PurePath(hook["path"]).name in ("nvidia-cdi-hook", "nvidia-ctk")
        words = hook["args"][2:] if hook["args"][1:2] == ["hook"] else hook["args"][1:]
        name = words[0] if words and is_nvidias else ""
        if name in _REPLACED or (name in _REPLACED_IF_UNABLE and not isolation().runs_hooks):
            replaced.append([part for word in words for part in (word.split("=", 1) if word[:1] == "-" else [word])])
        elif isolation().runs_hooks:
            to_run.append(hook)
        else:
            command = f"{hook['path']} {name}".strip()
            raise InvalidConfig(
                _FIELD,
                f'its spec has the hook "{command}", which cannot run on a node that isolates '
                "containers with ptrace: remove the hook from the spec. For a GPU, you can delete the whole spec",
            )
    return to_run, replaced


def write(
    home: Path,
    lower: Sequence[Path],
    config: cri.ContainerConfig,
    mounts: Sequence[cri.Mount],
    hooks: Sequence[list[str]],
) -> list[Path]:
    """Create the layer for the CDI devices' ``mounts`` and replaced ``hooks``, and return it prepended to ``lower``.

    Blocks. Raises InvalidConfig, OSError.
    """

    def values(flag: str) -> list[str]:
        return [value for words in hooks for word, value in pairwise(words) if word == flag]

    names = {words[0] for words in hooks}
    try:
        with open_layers(lower) as image:
            layer = _Layer(image)
            for mount in mounts:
                layer.add_mount(mount.container_path, Path(mount.host_path))
            for link in values("--link"):
                target, _, path = link.partition("::")
                if not (target and path):
                    raise InvalidConfig(_FIELD, f'its spec has a hook with the link "{link}", instead of TARGET::LINK')
                layer.add_link(path, target)
            if "update-ldcache" in names:
                compat = [*values("--cuda-compat-container-root"), "/usr/local/cuda/compat"][0]
                is_newer = any(layer.has_newer_cuda(compat, version) for version in values("--host-driver-version"))
                layer.add_libraries(values("--folder"), compat if is_newer else "")
            if "update-application-profile" in names:  # it hides the host's other GPUs from EGL
                minors = {*re.findall(r"/dev/nvidia(\d+) ", "".join(f"{node.host_path} " for node in config.devices))}
                profile = _PROFILE % sum(1 << int(minor) for minor in minors)
                layer.add_file("/etc/nvidia/nvidia-application-profiles-rc.d/10-container.conf", profile.encode())
            layer.save(home / DEVICE_LAYER, lower[0].stat())
    except UnsafeLayer as err:
        raise InvalidConfig(_FIELD, f"the driver's files cannot be added to this image: {err}") from err
    return [home / DEVICE_LAYER, *lower]


def _entries(directory: str, names: Iterable[str]) -> list[linker_cache.Entry]:
    """Return the cache entries for the files whose names look like those under which programs load libraries."""
    libraries = (name for name in names if re.fullmatch(r"lib.*\.so(\.\d+)?", name))
    return [linker_cache.Entry(name, f"{directory}/{name}", _FLAGS) for name in libraries]


class _Layer:
    """Collects the layer's files. Paths are resolved in the image, so that no directory hides a link such as /lib."""

    def __init__(self, image: Stack) -> None:
        self._image = image
        self._mounts: dict[Rel, Path] = {}
        self._files: dict[Rel, bytes | str | None] = {}
        """The contents of each file, the target of each link, and None for each directory."""

    def add_mount(self, path: str, source: Path) -> None:
        if not source.exists():
            remedy = "generate the spec again. For a GPU, you can delete the spec instead"
            raise InvalidConfig(_FIELD, f'its spec mounts "{source}", which does not exist: {remedy}')
        rel = self._resolve(path)
        self._mounts[rel] = source
        if not self._image.lookup(rel):
            self._files[rel] = None if source.is_dir() else b""

    def add_link(self, path: str, target: str) -> None:
        if (rel := self._image.resolve(split(path))) not in self._mounts:
            self._files[rel] = target

    def add_file(self, path: str, contents: bytes) -> None:
        self._files[self._resolve(path)] = contents

    def has_newer_cuda(self, directory: str, version: str) -> bool:
        """Return whether a directory of the image has a libcuda whose major version is above that of ``version``."""
        names = " ".join(self._list_image(self._resolve(directory)))
        host = version.partition(".")[0]
        return host.isdecimal() and any(int(major) > int(host) for major in re.findall(r"libcuda\.so\.(\d+)\.", names))

    def add_libraries(self, directories: list[str], compat: str) -> None:
        """Make the dynamic linkers of glibc and musl find the libraries in ``directories``, as ldconfig would.

        ``compat`` is a directory of the image whose libraries take precedence, or "".
        """
        added = [entry for directory in directories for entry in self._link_libraries(directory)]
        if compat:
            added = [*_entries(compat, self._list_image(self._resolve(compat))), *added]
            directories = [compat, *directories]
        entries: dict[tuple[str, int], linker_cache.Entry] = {}
        for entry in (*added, *linker_cache.parse(self._read("/etc/ld.so.cache"))):
            entries.setdefault((entry.name, entry.flags), entry)
        self.add_file("/etc/ld.so.cache", linker_cache.encode(entries.values()))
        lines = os.fsencode("".join(f"{directory}\n" for directory in directories))
        self.add_file("/etc/ld.so.conf.d/00-knarr-devices.conf", lines)  # for when the container runs ldconfig
        if self._image.lookup(self._resolve(f"/lib/ld-musl-{_MACHINE}.so.1")):
            path = f"/etc/ld-musl-{_MACHINE}.path"
            self.add_file(path, lines + (self._read(path) or b"/lib\n/usr/local/lib\n/usr/lib\n"))

    def _link_libraries(self, directory: str) -> Iterator[linker_cache.Entry]:
        """Link the SONAME of each library that is mounted in ``directory``, and yield the directory's cache entries."""
        rel = self._resolve(directory)
        linked = [path for path, target in self._files.items() if isinstance(target, str)]
        for path, source in self._mounts.items():
            if rel[: len(path)] == path:  # the directory is inside a mount, which has its own links
                yield from _entries(directory, (file.name for file in source.joinpath(*rel[len(path) :]).glob("*")))
            elif path[:-1] == rel and source.is_file():
                with source.open("rb") as file:
                    library = read_elf(file)
                if library:
                    name = library.soname or path[-1]
                    self.add_link(f"{directory}/{name}", path[-1])
                    flags = _FLAGS if library.bits == 64 else linker_cache.FLAGS_32_BIT
                    yield linker_cache.Entry(name, f"{directory}/{name}", flags)
        # Hooks add links such as libcuda.so.
        yield from _entries(directory, (path[-1] for path in linked if path[:-1] == rel))

    def _resolve(self, path: str) -> Rel:
        return self._image.resolve(split(path), follow_last=True)

    def _list_image(self, rel: Rel) -> list[str]:
        entry = self._image.lookup(rel)
        return self._image.listdir(rel) if entry and entry.is_dir else []

    def _read(self, path: str) -> bytes:
        entry = self._image.lookup(rel := self._resolve(path))
        if not entry or not stat.S_ISREG(entry.st.st_mode):
            return b""
        with entry.tree.directory(rel[:-1]) as fd, Path(fd_path(fd), rel[-1]).open("rb") as file:
            return file.read(FILE_BYTES_MAX)

    def save(self, top: Path, root: os.stat_result) -> None:
        """Write the files. A directory gets the owner and mode that it has in the image, because it covers that one."""
        files = self._files | {rel[:depth]: None for rel in self._files for depth in range(len(rel))} | {(): None}
        for rel, contents in sorted(files.items()):  # a parent is always a new directory, so no link is followed
            path = top.joinpath(*rel)
            if contents is None:
                path.mkdir()
            elif isinstance(contents, str):
                path.symlink_to(contents)
            else:
                path.write_bytes(contents)
                path.chmod(0o644)
            os.lchown(path, root.st_uid, root.st_gid)
        for rel in sorted((rel for rel in files if files[rel] is None), reverse=True):
            path = top.joinpath(*rel)
            entry = self._image.lookup(rel)
            if entry is None:
                path.chmod(0o755)
                continue
            if not entry.is_dir:
                raise UnsafeLayer(f"/{'/'.join(rel)} is not a directory")
            with entry.tree.directory(rel) as fd:
                on_disk = os.fstat(fd)
                with suppress(OSError):  # most directories have no emulated owner
                    os.setxattr(path, XATTR, os.getxattr(fd_path(fd), XATTR))
            os.chown(path, on_disk.st_uid, on_disk.st_gid)
            path.chmod(stat.S_IMODE(on_disk.st_mode))
