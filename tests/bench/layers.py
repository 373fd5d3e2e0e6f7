"""Images to transfer, as OCI layouts: a large one of this host's own files, and a small one to build on."""

import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

SOURCES = ("/usr/lib/python3", "/usr/lib/python3.11", "/usr/share", "/usr/lib/x86_64-linux-gnu", "/usr/lib", "/usr/bin")
FILE_BYTES_MAX = 8 << 20
GZIP_LEVEL = 6


def write_large(path: Path, layers: int, bytes_total: int) -> tuple[int, int]:
    """Write an image of ``layers`` gzip layers that unpack to ``bytes_total`` or slightly more. Returns its number of
    entries and its compressed size. Raises OSError."""
    files = _files()
    written = [_layer(files, bytes_total // layers) for _ in range(layers)]
    write_layout(path, [data for data, _ in written], ["/bin/true"])
    return sum(count for _, count in written), sum(blob.stat().st_size for blob in (path / "blobs/sha256").iterdir())


def _files() -> Iterator[Path]:
    """Regular files and links of this host, each once, in a fixed order."""
    seen = set()
    for source in SOURCES:
        for directory, subdirectories, names in os.walk(source):
            subdirectories.sort()
            for name in sorted(names):
                file = Path(directory, name)
                st = file.lstat()
                if file not in seen and st.st_size <= FILE_BYTES_MAX and (file.is_symlink() or file.is_file()):
                    seen.add(file)
                    yield file


def _layer(files: Iterator[Path], size: int) -> tuple[bytes, int]:
    buffer = io.BytesIO()
    total = 0
    directories = set[Path]()
    count = 0
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for file in files:
            for directory in reversed(file.parents[:-1]):
                if directory not in directories:
                    directories.add(directory)
                    tar.add(directory.resolve(), str(directory).lstrip("/"), recursive=False, filter=_round_mtime)
                    count += 1
            tar.inodes.clear()  # type: ignore[attr-defined]  # no hard links across layers
            tar.add(file, str(file).lstrip("/"), recursive=False, filter=_round_mtime)
            count += 1
            total += file.lstat().st_size
            if total >= size:
                break
    return buffer.getvalue(), count


def _round_mtime(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Image builders write whole seconds. A fraction would give every entry an extended header."""
    entry.mtime = int(entry.mtime)
    return entry


def write_base(path: Path) -> None:
    """An image of busybox with its shell at /bin/sh."""
    source = Path(shutil.which("busybox") or "busybox").resolve()
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.add(source, "bin/busybox")
        for name in ("sh", "cat", "mkdir", "echo", "cp", "ls"):
            link = tarfile.TarInfo(f"bin/{name}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            tar.addfile(link)
        output = subprocess.run(["ldd", source], capture_output=True, text=True, check=False).stdout
        for library in re.findall(r"(/\S+)\s+\(0x", output):
            tar.add(Path(library).resolve(), library.lstrip("/"))
    write_layout(path, [buffer.getvalue()], ["/bin/sh"])


def write_layout(path: Path, layers: list[bytes], command: list[str]) -> None:
    """An OCI image layout with one image, tagged ``latest``."""
    (path / "blobs/sha256").mkdir(parents=True)
    (path / "oci-layout").write_text('{"imageLayoutVersion":"1.0.0"}')
    kind = "application/vnd.oci.image"
    packed = [_blob(path, gzip.compress(data, GZIP_LEVEL, mtime=0), f"{kind}.layer.v1.tar+gzip") for data in layers]
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Cmd": command, "Env": ["PATH=/bin"]},
        "history": [{"created_by": "bench"} for _ in layers],
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(data).hexdigest()}" for data in layers]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{kind}.manifest.v1+json",
        "config": _blob(path, json.dumps(config).encode(), f"{kind}.config.v1+json"),
        "layers": packed,
    }
    entry = _blob(path, json.dumps(manifest).encode(), f"{kind}.manifest.v1+json")
    entry["annotations"] = {"org.opencontainers.image.ref.name": "latest"}
    (path / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [entry]}))


def _blob(path: Path, data: bytes, media_type: str) -> dict[str, object]:
    digest = hashlib.sha256(data).hexdigest()
    (path / "blobs/sha256" / digest).write_bytes(data)
    return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data)}
