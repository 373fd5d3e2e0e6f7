"""Images for the kubelet's tests, made of the host's programs without a runtime or a builder."""

import hashlib
import io
import json
import os
import re
import subprocess
import tarfile
from pathlib import Path


def write_image(archive: Path, name: str, programs: dict[str, str], files: dict[str, bytes], config: dict) -> None:
    """Write a docker archive. ``programs``: the host's file for each name in /bin. ``files`` are executable, too."""
    blob = _layer(programs, files)
    image = {
        "architecture": "amd64" if os.uname().machine == "x86_64" else "arm64",
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(blob).hexdigest()}"]},
        "history": [{"created_by": "test"}],
    }
    text = json.dumps(image).encode()
    config_name = f"{hashlib.sha256(text).hexdigest()}.json"
    manifest = [{"Config": config_name, "RepoTags": [name], "Layers": ["layer.tar"]}]
    with tarfile.open(archive, "w") as tar:
        _add_files(tar, {config_name: text, "layer.tar": blob, "manifest.json": json.dumps(manifest).encode()})


def _layer(programs: dict[str, str], files: dict[str, bytes]) -> bytes:
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for name in ("tmp", "etc", "dev", "proc", "sys"):
            directory = tarfile.TarInfo(name)
            directory.type = tarfile.DIRTYPE
            directory.mode = 0o1777 if name == "tmp" else 0o755
            tar.addfile(directory)
        _add_files(tar, files)
        for name, path in programs.items():
            tar.add(Path(path).resolve(), f"bin/{name}")
        for library in sorted({library for path in set(programs.values()) for library in _libraries_of(path)}):
            tar.add(library.resolve(), str(library).lstrip("/"))
    return layer.getvalue()


def _add_files(tar: tarfile.TarFile, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        info = tarfile.TarInfo(name)
        info.size = len(content)
        info.mode = 0o755
        tar.addfile(info, io.BytesIO(content))


def _libraries_of(program: str) -> set[Path]:
    ldd = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    return {Path(path) for path in re.findall(r"(/\S+) \(0x", ldd)}
