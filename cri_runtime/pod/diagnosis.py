"""Inspect a container's files to help explain why it failed.

The results cover files hidden by mounts, the program being executed, and files mentioned in error messages. They use
the field names of ``InspectResponse`` in protos/knarr/node.proto. The container need not be running, because only image
layers and mount sources are read. Path lookups cannot escape these directories.
"""

import os
import stat
import struct
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice, takewhile
from pathlib import Path
from typing import Any

from knarr.cri_runtime.pod import confined_programs, file_errors
from knarr.cri_runtime.pod.users import exists_in_layers, open_in_layers
from knarr.cri_runtime.shim.init import candidate_paths
from knarr.cri_runtime.shim.spec import Mount, Spec
from knarr.cri_runtime.syscalls.files import OWNED, RECORDED
from knarr.linux import host_profiles, owner_records
from knarr.linux.constants import O_PATH, RESOLVE_IN_ROOT, RESOLVE_NO_MAGICLINKS
from knarr.linux.id_swap import IdSwap
from knarr.linux.paths import Held, openat2
from knarr.linux.privileges import PRIVILEGES

ENTRIES_MAX = 200
"""The maximum number of directory entries to check when looking for files that a volume hides."""
HEADER_BYTES = 4096
SCRIPT_BYTES = 64 << 10
PT_INTERP = 3
SHELLS = ("sh", "bash", "ash", "dash", "zsh")


def diagnose(spec: Spec) -> dict[str, Any]:
    """Collect diagnostic data about a container's files, or return an empty dict if they cannot be read."""
    try:
        hidden = [{"mount_path": mount["target"], "names": _hidden_names(spec, mount)} for mount in spec["mounts"]]
        facts: dict[str, Any] = {
            "hidden_files": [entry for entry in hidden if entry["names"]],
            "program": _program(spec),
        }
        sources = [_describe_source(mount) for mount in spec["mounts"] if "lower" not in mount]
        errors = file_errors.explain(spec, partial(_stat, spec))
        if "bind_user" in spec:
            facts |= {"bind_user": spec["bind_user"], "keeps_id": "swapped_ids" in spec}
        if spec.get("cgroup_mounts") == []:
            facts["lacks_cgroups"] = True
        if confined := _confined_programs(spec, facts["program"]):
            facts["confined_programs"] = confined
        return {**facts, **errors, "mount_sources": sources, "user": spec["process"]["uid"]}
    except OSError:
        return {}


def _confined_programs(spec: Spec, program: dict[str, Any]) -> list[dict[str, Any]]:
    """List the container's programs that a host AppArmor profile confines."""
    # The host's profiles do not attach if the container has its own profile.
    profiles = [] if spec["process"].get("apparmor") else host_profiles.read_enforced()
    if not profiles:
        return []
    script = b""
    if program.get("format") == "script" and (fd := _open(spec, program["path"])) >= 0:
        with Held(fd):
            script = _read_header(fd, SCRIPT_BYTES) if stat.S_ISREG(os.fstat(fd).st_mode) else b""
    return confined_programs.find(spec, script.decode(errors="replace"), profiles, partial(_real_program_path, spec))


def _real_program_path(spec: Spec, path: str) -> str:
    """Resolve symlinks in a container path. Return "" unless the result is an executable file."""
    if (fd := _open(spec, path)) < 0:
        return ""
    with Held(fd):
        mode = os.fstat(fd).st_mode
        on_node = Path(f"/proc/self/fd/{fd}").readlink()
    if not stat.S_ISREG(mode) or not mode & 0o111:
        return ""
    for layer in map(Path.resolve, _layers(spec)):
        if on_node.is_relative_to(layer):
            return _printable(f"/{on_node.relative_to(layer)}")
    return path  # it is in a mount


def _describe_source(mount: Mount) -> dict[str, Any]:
    is_empty = False
    with suppress(OSError), os.scandir(mount["source"]) as entries:
        is_empty = not any(entries)
    return {"mount_path": mount["target"], "is_directory": Path(mount["source"]).is_dir(), "is_empty": is_empty}


def _hidden_names(spec: Spec, mount: Mount) -> list[str]:
    """Return the names of the image's files that a mount hides from the container."""
    if "lower" in mount or not Path(mount["source"]).is_dir():
        return []
    layers = _layers(spec)
    target = mount["target"]
    names = set[str]()
    for layer in layers:
        with (
            suppress(OSError),
            Held(os.open(layer, O_PATH | os.O_CLOEXEC)) as root,
            Held(_open_beneath(root, target, os.O_RDONLY | os.O_DIRECTORY)) as directory,
            os.scandir(directory) as entries,
        ):
            names.update(entry.name for entry in islice(entries, ENTRIES_MAX))
    paths = {name: f"{target}/{name}" for name in sorted(names)[:ENTRIES_MAX] if name.isprintable()}
    return [name for name, path in paths.items() if exists_in_layers(layers, path) and not _exists(spec, path)]


def _program(spec: Spec) -> dict[str, Any]:
    process = spec["process"]
    name = process["args"][0]
    on_path = candidate_paths(process)
    for candidate in (*on_path, *([] if "/" in name else [name, f"/{name}"])):
        path = os.path.normpath(os.path.join(process["cwd"], candidate))  # noqa: PTH118 - a path in the container
        if (fd := _open(spec, path)) >= 0:
            with Held(fd):
                facts = _describe_file(spec, fd) | _describe_arguments(spec)
            return {
                "name": _printable(name),
                "path": _printable(path),
                "is_outside_path": candidate not in on_path,
            } | facts
    return {"name": _printable(name)}


def _describe_arguments(spec: Spec) -> dict[str, Any]:
    program, *arguments = spec["process"]["args"]
    if arguments and Path(arguments[0]).name == Path(program).name:
        return {"is_repeated": True}
    options = list(takewhile(lambda word: word.startswith("-"), arguments))
    if Path(program).name not in SHELLS or options == arguments or any(word.endswith("c") for word in options):
        return {}
    path = os.path.normpath(Path(spec["process"]["cwd"], arguments[len(options)]))
    if (fd := _open(spec, path)) < 0:
        return {}
    with Held(fd):
        is_crlf = stat.S_ISREG(os.fstat(fd).st_mode) and b"\r\n" in _read_header(fd)
    return {"crlf_script": _printable(path)} if is_crlf else {}


def _read_header(fd: int, size_bytes: int = HEADER_BYTES) -> bytes:
    with Path(f"/proc/self/fd/{fd}").open("rb") as file:
        return file.read(size_bytes)


def _describe_file(spec: Spec, fd: int) -> dict[str, Any]:
    mode = os.fstat(fd).st_mode
    if not stat.S_ISREG(mode):
        return {}
    header = _read_header(fd)
    format_ = ""
    interpreter = b""
    if header.startswith(b"#!"):  # the kernel ends the name at a space or a tab, but not at a carriage return
        format_ = "script"
        interpreter = header[2:].partition(b"\n")[0].replace(b"\t", b" ").strip(b" ").split(b" ")[0]
    elif header.startswith(b"\x7fELF"):
        format_ = "elf"
        interpreter = next(_elf_interpreters(header), b"")
    path = interpreter.partition(b"\0")[0].decode(errors="replace")
    missing = path if path.startswith("/") and not _exists(spec, path) else ""
    return {"is_executable": bool(mode & 0o111), "format": format_, "missing_interpreter": missing}


def _elf_interpreters(header: bytes) -> Iterator[bytes]:
    """Yield the dynamic loader's path from the start of a little-endian 64-bit ELF file. Source: elf(5)."""
    if header[4:6] != b"\x02\x01":
        return
    with suppress(struct.error, OverflowError):
        table, entry_size, entries = struct.unpack_from("<Q14xHH", header, 32)
        for index in range(entries):
            type_, offset, size = struct.unpack_from("<I4xQ16xQ", header, table + index * entry_size)
            if type_ == PT_INTERP and offset + size <= len(header):
                yield header[offset : offset + size]


def _printable(text: str) -> str:
    return text.encode(errors="replace").decode()


def _layers(spec: Spec) -> list[Path]:
    return [Path(layer) for layer in spec["lower"]]


def _stat(spec: Spec, path: str) -> os.stat_result | None:
    if (fd := _open(spec, path)) < 0:
        return None
    with Held(fd):
        info = os.fstat(fd)
        record = owner_records.read(owner_records.fd_path(fd), info) if "emulation" in spec else None
    owner = IdSwap(*spec.get("swapped_ids", ()))(info.st_uid, info.st_gid)
    if record and not record.is_open:
        owner = record.owner
    elif PRIVILEGES.has_one_id and not info.st_uid and (record or not _has_owners(spec, path)):
        owner = spec["process"]["uid"], spec["process"]["gid"]
    return os.stat_result((*info[: stat.ST_UID], *owner, *info[stat.ST_SIZE :]))


def _has_owners(spec: Spec, path: str) -> bool:
    """Return whether ``path`` is in the container's root file system, or on another mount that keeps all owners.

    On such a mount, a file of root that has no emulated owner belongs to root. On other mounts, that file would appear
    to belong to the user who accesses it.
    """
    kinds = spec["emulation"]["mounts"] if "emulation" in spec else {}
    targets = [target for target in kinds if f"{path}/".startswith(f"{target.rstrip('/')}/")]
    return bool(targets) and kinds[max(targets, key=len)] in (RECORDED, OWNED)


def _exists(spec: Spec, path: str) -> bool:
    fd = _open(spec, path)
    if fd >= 0:
        os.close(fd)
    return fd >= 0


def _open(spec: Spec, path: str) -> int:
    """A descriptor (O_PATH) of the file that the container sees at an absolute path, or -1."""
    mounts = [mount for mount in spec["mounts"] if f"{path}/".startswith(f"{mount['target'].rstrip('/')}/")]
    if not mounts:
        return open_in_layers(_layers(spec), path)
    mount = max(mounts, key=lambda mount: len(mount["target"]))
    below = path.removeprefix(mount["target"]).lstrip("/")
    if "lower" in mount:
        return open_in_layers([Path(layer) for layer in mount["lower"]], f"{mount['sub_path']}/{below}")
    if not below:
        return os.open(mount["source"], O_PATH | os.O_CLOEXEC)
    with suppress(OSError), Held(os.open(mount["source"], O_PATH | os.O_CLOEXEC)) as root:
        return _open_beneath(root, below, O_PATH)
    return -1


def _open_beneath(root: int, path: str, flags: int) -> int:
    return openat2(root, path, flags, resolve=RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS)
