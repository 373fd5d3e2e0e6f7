"""A tiny image built from the host's own programs, in the format of ``docker save``, which every runtime can load."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

REFERENCE = "localhost/bench:1"
PROGRAMS = ("sleep", "true")
DIRECTORIES = ("dev", "etc", "proc", "sys", "tmp")
EMPTY = ("etc/hostname", "etc/hosts", "etc/resolv.conf")
"""The mount points that typical images contain, so that no runtime has to create them."""


def write_image(path: Path) -> None:
    """Write the image to ``path``: /bin/sleep, /bin/true and their libraries. Its default command sleeps."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for name in DIRECTORIES:
            entry = tarfile.TarInfo(name)
            entry.type = tarfile.DIRTYPE
            entry.mode = 0o755
            tar.addfile(entry)
        for name in EMPTY:
            tar.addfile(tarfile.TarInfo(name))
        for name, source in sorted(_files().items()):
            tar.add(source.resolve(), arcname=name)
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[_machine()],
        "os": "linux",
        "config": {"Cmd": ["/bin/sleep", "infinity"], "Env": ["PATH=/bin"], "User": "0"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getvalue()).hexdigest()}"]},
    }
    text = json.dumps(config).encode()
    name = f"{hashlib.sha256(text).hexdigest()}.json"
    manifest = [{"Config": name, "RepoTags": [REFERENCE], "Layers": ["layer.tar"]}]
    with tarfile.open(path, "w") as tar:
        for member, data in (
            (name, text),
            ("layer.tar", layer.getvalue()),
            ("manifest.json", json.dumps(manifest).encode()),
        ):
            info = tarfile.TarInfo(member)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))


def unpack(image: Path, root: Path) -> None:
    """Unpack the image's only layer into a root directory."""
    with tarfile.open(image) as tar:
        layer = tar.extractfile("layer.tar")
        with tarfile.open(fileobj=layer) as inner:
            inner.extraction_filter = lambda entry, path: entry
            inner.extractall(root)


def _files() -> dict[str, Path]:
    """Map paths in the image to files on the host."""
    files: dict[str, Path] = {}
    for program in PROGRAMS:
        source = shutil.which(program)
        assert source is not None, program
        files[f"bin/{program}"] = Path(source)
        output = subprocess.run(["ldd", source], capture_output=True, text=True, check=True).stdout
        for library in re.findall(r"(/\S+)\s+\(0x", output):
            files[library.lstrip("/")] = Path(library)
    return files


def _machine() -> str:
    import platform

    return platform.machine()
