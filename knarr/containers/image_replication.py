"""Replicates a node's new images to the other nodes on this host, because a pod may run on any of them.

These functions make blocking calls (``rpc/blocking_client.py``), so a server must run them in a thread.
"""

import os
lazy import tempfile

from knarr.protos.knarr import images_plain_pb2
from knarr.rpc.blocking_client import CallFailed, Service
from knarr.rpc.lite_protobuf import load_protos
lazy from knarr.containers import containerd

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path
    from typing import IO, Any

CHUNK_BYTES = 1 << 20
IMAGES: Any = load_protos(images_plain_pb2)
"""The message classes of ``knarr.images.v1``, in a lightweight form that loads quickly."""


def replica_endpoints(state_dir: Path | str, run_dir: Path | str) -> list[str]:
    """Return the endpoints of the runtimes that should receive copies of the first node's images.

    These are the other nodes' runtimes (``ctl/local/state/nodes.py``), plus containerd if the cluster uses it.
    """
    nodes = f"{state_dir}/nodes"
    external = f"{run_dir}/node.sock"
    names = sorted(os.listdir(nodes)) if os.access(nodes, os.R_OK) else []  # noqa: PTH208 - pathlib loads slowly
    sockets = [*filter(os.path.exists, (f"{nodes}/{name}/run/cri.sock" for name in names))]
    sockets += [os.readlink(external)] if os.path.islink(external) else []  # noqa: PTH114, PTH115
    return [f"unix://{socket}" for socket in sockets]


def is_knarr_runtime(endpoint: str) -> bool:
    """Whether a runtime is knarr's, judging by the name of its socket."""
    return endpoint.endswith("/cri.sock")


async def replicate_images(endpoint: str, others: Sequence[str], names: Sequence[str]) -> None:
    """Copy images from the runtime at ``endpoint`` to ``others``.

    Raises CallFailed if they cannot be read, and OSError if one of ``others`` fails to load them.
    """
    with tempfile.TemporaryFile() as archive:
        with Service(endpoint, IMAGES.services["Images"]) as source:
            async for chunk in source.Save(IMAGES.SaveRequest(images=names)):
                archive.write(chunk.data)
        for other in others:
            archive.seek(0)
            try:
                await load_archive(other, archive)
            except (CallFailed, OSError) as err:
                cause = err.details if isinstance(err, CallFailed) else err
                raise OSError(
                    f"cannot load the image into the node's runtime at {other}: {cause}. Push it to a registry from "
                    "which that runtime pulls"
                ) from err


async def load_archive(endpoint: str, archive: IO[bytes]) -> None:
    """Load the images of an archive into a runtime. Raises CallFailed, OSError."""
    if not is_knarr_runtime(endpoint):
        containerd.load(endpoint, archive)
        return
    with Service(endpoint, IMAGES.services["Images"]) as target:
        await target.Load(IMAGES.Chunk(data=data) for data in iter(lambda: archive.read(CHUNK_BYTES), b""))
