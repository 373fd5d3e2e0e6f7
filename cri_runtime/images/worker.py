"""A process that unpacks layers: ``python -m knarr.cri_runtime.images.worker``, started by ``storage/worker_pool.py``.

It is a process rather than a thread for isolation: a canceled pull can kill it at once, a layer that exhausts its
memory does not take the daemon with it, and it releases all its memory on exit.

Its standard input is a socket, with one JSON message per line in both directions. It receives a job, and responds with
the fields of ``unpack.Usage`` and the diff ID, or with an error. During a job it may request the lower layers
with ``{"need": true}``, and then waits for their paths, which arrive once they are unpacked. It also reports its
position in the blob with ``{"read_bytes": N}``, which needs no response. It exits when the socket closes or its parent
dies.
"""

import json
import os
import signal
import socket
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, BinaryIO, TextIO, cast

from knarr.cri_runtime.images.content.growing import GrowingBlob
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import AHEAD, LayerReader
from knarr.cri_runtime.images.layers.unpack import Limits, unpack
from knarr.cri_runtime.images.progress import ReportingReader
from knarr.cri_runtime.linux.process import prctl
from knarr.linux import ptrace_mode
from knarr.linux.constants import PR_SET_PDEATHSIG

THREAD_BYTES_MIN = 32 << 20
"""The minimum blob size for decompressing in a separate thread.

Such a large layer usually finishes last, when the other CPU cores are idle.
"""


def main() -> None:
    """Serve until the socket closes."""
    prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # else it would keep writing into a store that a new parent has opened
    if os.getppid() != int(sys.argv[1]):
        return
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent handles Ctrl-C and stops this process
    os.umask(0)
    if ptrace_mode.is_requested():
        ptrace_mode.enter()
    with socket.socket(fileno=0) as channel, channel.makefile("r") as lines:
        for line in lines:
            _send(channel, _run_job(json.loads(line), channel, lines))


def _run_job(job: dict[str, Any], channel: socket.socket, lines: TextIO) -> dict[str, Any]:
    def below() -> Sequence[Path]:
        if not job["has_lowers"]:
            return []
        _send(channel, {"need": True})
        if not (line := lines.readline()):
            raise UnsafeLayer("the layer is no longer needed")
        return [Path(path) for path in json.loads(line)["lowers"]]

    def on_read(read_bytes: int) -> None:
        _send(channel, {"read_bytes": read_bytes})

    try:
        path = Path(job["blob"])
        ahead = AHEAD if job["partial"] or path.stat().st_size >= THREAD_BYTES_MIN else 0
        file = cast(BinaryIO, GrowingBlob(Path(job["partial"]), path)) if job["partial"] else path.open("rb")
        with ReportingReader(file, on_read) as blob, LayerReader(blob, ahead) as reader:
            # Other workers and the decompression already use the other cores, so a helper is not worth its memory.
            usage = unpack(reader, Path(job["target"]), below, Limits(**job["limits"]), may_start_helper=False)
            return {**asdict(usage), "diff_id": reader.diff_id()}
    except UnsafeLayer as err:
        return {"unsafe": str(err)}
    except OSError as err:
        return {"errno": err.errno, "text": err.strerror or str(err), "path": os.fsdecode(err.filename or "")}


def _send(channel: socket.socket, message: dict[str, Any]) -> None:
    channel.sendall(json.dumps(message).encode() + b"\n")


if __name__ == "__main__":
    main()
