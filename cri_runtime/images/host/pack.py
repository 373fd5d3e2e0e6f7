"""Create an image from program names: plan the layout, write the layer, add the image."""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.errors import HostProgramError
from knarr.cri_runtime.images.host import certificates
from knarr.cri_runtime.images.host.layout import Directory, Layout, Link, Text, entries_of, newest_time
from knarr.cri_runtime.images.host.libraries import CACHE, PATH_VARIABLE, Libraries
from knarr.cri_runtime.images.host.programs import (
    DEFAULT_PATH,
    Program,
    applets_of,
    find_program,
    interpreter_of,
    is_python,
    query_python,
)
from knarr.cri_runtime.images.host.python import MANYLINUX_LIBRARIES, add_python
from knarr.cri_runtime.images.layers.writer import LayerWriter, WrittenLayer
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import HistoryEntry, ImageConfig, Platform
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.formats.rfc3339 import format_time
from knarr.trees.pack import pack as pack_entries

_DLOPENED = {"libc.so.6": ("libnss_files.so.2", "libnss_dns.so.2", "libgcc_s.so.1")}
"""Maps a library to the libraries that it loads with dlopen() at run time."""
_TERMINFO = tuple(
    f"{directory}/terminfo/{name[0]}/{name}"
    for directory in ("/lib", "/usr/share")
    for name in ("xterm", "xterm-256color", "linux", "vt100", "screen", "dumb")
)
_DATA = {
    "libtinfo": _TERMINFO,
    "python": _TERMINFO,  # python-build-standalone links ncurses statically
    "libssl": ("/etc/ssl/certs/ca-certificates.crt",),
    "libgnutls": ("/etc/ssl/certs/ca-certificates.crt",),
    "node": ("/usr/share/nodejs/cjs-module-lexer", "/usr/share/nodejs/undici", "/usr/share/nodejs/acorn"),
}
"""Maps the name prefix of a library or program to the data files that it needs. Missing files are skipped."""
_SHELL = "/bin/sh"
_COMPANIONS = (_SHELL, "/bin/tar")
"""Programs that are added to every image, because ``exec`` and ``system()`` need a shell and ``ctl cp`` needs tar."""
_STANDARD_BIN = DEFAULT_PATH.split(":")
_PASSWD = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/nonexistent:/bin/false\n"
_GROUP = b"root:x:0:\nnogroup:x:65534:\n"
_NSSWITCH = b"passwd: files\ngroup: files\nhosts: files dns\n"


@dataclass(frozen=True)
class Plan:
    """The files to pack, the programs that were found, and the variables that they need."""

    layout: Layout
    programs: tuple[Program, ...]
    variables: Mapping[str, str]


def plan_image(
    programs: Sequence[str], include: Sequence[str] = (), search: str = "", environment: Mapping[str, str] | None = None
) -> Plan:
    """Find everything that the programs load. Only reads the host. Raises HostProgramError.

    A shell and tar are included if the host has them. Of the caller's ``environment``, only LD_LIBRARY_PATH,
    SSL_CERT_FILE and SSL_CERT_DIR are used.
    """
    if not programs and not include:
        raise HostProgramError("specify a program to pack, for example python3")
    paths = [find_program(name, search) for name in programs]
    packer = _Packer(search, environment or {})
    for program in paths:
        packer.add_program(program)
    packer.add_objects([path for path in _COMPANIONS if os.path.exists(path)])  # noqa: PTH110
    for path in include:
        packer.include(path)
    for program in paths:
        if program.name == "busybox":
            packer.add_applets(program)
    packer.finish()
    return Plan(packer.layout, tuple(paths), packer.variables())


class _Packer:
    def __init__(self, search: str, environment: Mapping[str, str]) -> None:
        self.layout = Layout()
        library_path = environment.get(PATH_VARIABLE, "")
        self._libraries = Libraries(library_path=library_path)
        self._search = search
        self._query_environment = {"PATH": search or DEFAULT_PATH, PATH_VARIABLE: library_path}
        self._callers_store = certificates.store_of_environment(environment)
        self._trust_stores: set[certificates.TrustStore] = set()
        self._objects: set[str] = set()
        self._scripts: set[str] = set()
        for path in ("/dev", "/proc", "/sys", "/run", "/var", "/etc"):
            self.layout.put(path, Directory())
        self.layout.put("/tmp", Directory(0o1777))

    def add_program(self, program: Program) -> None:
        """Add a program with everything that it loads.

        Add a link in /usr/local/bin if the program is not in a standard directory, or if its file has another name, as
        for the "python" of a venv.
        """
        path = program.path
        if is_python(program):
            home = query_python(program, self._query_environment)
            path = home.program
            modules = [*add_python(self.layout, home, self._libraries)]
            self.add_objects([path, *modules], strict=False, optional=MANYLINUX_LIBRARIES, program=path)
            self._add_trust_store(home.trust_store)
            alias = Path(path).with_name("python3")  # which scripts and virtual environments name
            if alias.exists() and alias.samefile(path):
                self.layout.add(str(alias))
        self.add_objects([path])
        self._add_data(program.name)
        if os.path.dirname(path) not in _STANDARD_BIN or os.path.basename(path) != program.name:  # noqa: PTH119, PTH120
            self.layout.put(f"/usr/local/bin/{program.name}", Link(path))

    def add_applets(self, busybox: Program) -> None:
        """Add a link for each BusyBox applet, unless the image already has a file with that name."""
        real = Path(busybox.path).resolve()
        for name in applets_of(busybox, self._query_environment):
            self.layout.put(str(real.with_name(name)), Link(real.name))

    def add_objects(
        self, paths: Sequence[str], strict: bool = True, optional: Sequence[str] = (), program: str = ""
    ) -> None:
        """Add files and their shared libraries to the image, plus any ``optional`` libraries that are installed.

        If ``strict`` is set, a missing library raises HostProgramError. If the files are plugins, ``program`` is the
        executable that loads them.
        """
        for path in paths:
            real = self.layout.add(path)
            if self._libraries.elf(real) is None:
                self._add_interpreter(real)
        closure = self._libraries.closure(paths, (*_DLOPENED["libc.so.6"], *optional), program)
        if closure.missing and strict:
            name, needed_by = closure.missing[0]
            raise HostProgramError(
                f"{needed_by} needs the library {name}, which is not on this host: "
                f"install it, or add its directory to {PATH_VARIABLE}"
            )
        for path in sorted(closure.paths - self._objects):
            name = path.rpartition("/")[2]
            self.layout.add(path)
            self._add_data(name)
            if name.startswith("libcrypto."):
                self._add_trust_store(certificates.store_of_library(path))
        self._objects |= closure.paths
        if closure.used_cache:
            self.layout.add(str(CACHE))

    def include(self, path: str) -> None:
        """Add a file or directory that the user has chosen, with the libraries of the programs in it."""
        if not path.startswith("/"):
            raise HostProgramError(f'"{path}": a path to include must be absolute')
        real = self.layout.add(path)
        files = [*self.layout.add_tree(path)] if os.path.isdir(real) else [real]  # noqa: PTH112
        objects = [file for file in files if self._libraries.elf(file) is not None]
        if objects:
            self.add_objects(objects, strict=False)

    def finish(self) -> None:
        """Add the files that programs expect on every system."""
        self.layout.put("/etc/passwd", Text(_PASSWD))
        self.layout.put("/etc/group", Text(_GROUP))
        self.layout.put("/etc/nsswitch.conf", Text(_NSSWITCH))
        self.layout.put("/root", Directory(0o700))
        self.layout.put("/var/tmp", Directory(0o1777))

    def variables(self) -> dict[str, str]:
        """Return the environment variables that the image needs.

        Unused directories are dropped from LD_LIBRARY_PATH.
        """
        used = {path.rpartition("/")[0] for path in self._objects}
        variables = {PATH_VARIABLE: ":".join(entry for entry in self._libraries.library_path if entry in used)}
        if self._trust_stores:
            variables[certificates.FILE_VARIABLE] = self._callers_store.file
            variables[certificates.DIRECTORY_VARIABLE] = self._callers_store.directories
        return {name: value for name, value in variables.items() if value}

    def _add_trust_store(self, default: certificates.TrustStore) -> None:
        """Add OpenSSL's default CA certificates, and the certificates in SSL_CERT_FILE and SSL_CERT_DIR."""
        for store in (default, self._callers_store):
            if store not in self._trust_stores:
                self._trust_stores.add(store)
                for path in store.paths():
                    self.layout.add(path)

    def _add_interpreter(self, script: str) -> None:
        words = interpreter_of(script)
        if not words or script in self._scripts:
            return
        self._scripts.add(script)
        self.add_objects([words[0]])
        command = next((w for w in words[1:] if not w.startswith("-") and "=" not in w), None)
        if os.path.basename(words[0]) == "env" and command:  # noqa: PTH119
            self.add_program(find_program(command, self._search))
        elif is_python(Program(os.path.basename(words[0]), words[0])):  # noqa: PTH119
            self.add_program(Program(os.path.basename(words[0]), words[0]))  # noqa: PTH119

    def _add_data(self, name: str) -> None:
        for prefix, paths in _DATA.items():
            if not name.startswith(prefix):
                continue
            for path in paths:
                if os.path.isdir(path):  # noqa: PTH112
                    for _ in self.layout.add_tree(path):
                        pass
                elif os.path.exists(path):  # noqa: PTH110
                    self.layout.add(path)


async def from_host(
    store: ImageStore,
    programs: Sequence[str],
    tag: str,
    include: Sequence[str] = (),
    search: str = "",
    report: Callable[[str], None] = lambda text: None,
    environment: Mapping[str, str] | None = None,
) -> Image:
    """Create an image from programs of this host and add it as ``tag``. The same host gives the same image.

    The first program is the image's command. Raises HostProgramError, InvalidReference, OSError.
    """
    name = str(normalize(tag))
    plan = await asyncio.to_thread(plan_image, programs, include, search, environment)
    report(f"packing {len(plan.layout.nodes)} files")
    async with store.holding():
        layer, newest = await in_thread(_write_layer, store, plan.layout)
        return await store.add_config(_config(plan, layer.diff_id, newest), [layer.descriptor], [name])


def _write_layer(store: ImageStore, layout: Layout) -> tuple[WrittenLayer, int]:
    with LayerWriter(store.blobs, is_reproducible=False) as writer:
        return writer.commit(pack_entries(entries_of(layout))), newest_time(layout)


def _config(plan: Plan, diff_id: Digest, newest: int) -> ImageConfig:
    created = format_time(newest)
    names = " ".join(program.name for program in plan.programs)
    host = Platform.host()
    variables = [f"{name}={value}" for name, value in plan.variables.items()]
    command = plan.programs[0].name if plan.programs else _SHELL
    return ImageConfig(
        os=host.os,
        architecture=host.architecture,
        created=created,
        env=(f"PATH={DEFAULT_PATH}", *variables),
        cmd=(command,),
        diff_ids=(diff_id,),
        history=(HistoryEntry(created, f"from-host {names}".strip()),),
    )
