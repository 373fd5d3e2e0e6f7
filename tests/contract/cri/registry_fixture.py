"""A knarr registry that both runtimes pull from, and a client that pushes to it."""

import asyncio
import gzip
import hashlib
import io
import json
import os
import queue
import tarfile
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from knarr.cri_runtime.registry.serve import running

OCI = "application/vnd.oci.image"


@contextmanager
def registry(root: Path) -> Iterator[str]:
    """A running registry's address."""
    started: queue.SimpleQueue[Any] = queue.SimpleQueue()

    async def serve() -> None:
        over = asyncio.Event()
        async with running(root, "127.0.0.1:0") as address:
            started.put((address, asyncio.get_running_loop(), over))
            await over.wait()

    thread = threading.Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    address, loop, over = started.get(timeout=60)
    try:
        yield address
    finally:
        loop.call_soon_threadsafe(over.set)
        thread.join()


def push(registry: str, name: str, layer: bytes, config: dict[str, Any] | None = None, tag: str = "v1") -> str:
    """Push a single-layer image as any client would, and return its manifest's digest."""

    def blob(data: bytes, kind: str) -> dict[str, Any]:
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        start = urllib.request.Request(f"http://{registry}/v2/{name}/blobs/uploads/", method="POST")
        url = urllib.request.urlopen(start).headers["Location"]
        url = f"{url if '://' in url else f'http://{registry}{url}'}{'&' if '?' in url else '?'}digest={digest}"
        headers = {"Content-Type": "application/octet-stream"}
        urllib.request.urlopen(urllib.request.Request(url, data, headers, method="PUT"))
        return {"mediaType": f"{OCI}.{kind}", "digest": digest, "size": len(data)}

    described = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": config or {},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{OCI}.manifest.v1+json",
        "config": blob(json.dumps(described).encode(), "config.v1+json"),
        "layers": [blob(gzip.compress(layer, 1, mtime=0), "layer.v1.tar+gzip")],
    }
    body = json.dumps(manifest).encode()
    headers = {"Content-Type": f"{OCI}.manifest.v1+json"}
    url = f"http://{registry}/v2/{name}/manifests/{tag}"
    urllib.request.urlopen(urllib.request.Request(url, body, headers, method="PUT"))
    return f"sha256:{hashlib.sha256(body).hexdigest()}"


def layer_with(text: str) -> bytes:
    """A layer of one file."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        member = tarfile.TarInfo("file")
        member.size = len(text)
        tar.addfile(member, io.BytesIO(text.encode()))
    return out.getvalue()
