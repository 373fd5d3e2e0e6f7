"""Copies new images of one node to the other nodes of its cluster, because a pod may run on any of them."""

from __future__ import annotations

import os

from ctl.errors import CtlError, WordedErrors
from ctl.image.contract import images_at, pb

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path
    from typing import IO

CHUNK_BYTES = 1 << 20


def neighbours(state_dir: Path | str) -> list[str]:
    """The endpoints of the runtimes of the cluster's other nodes, see ``ctl.local.state.nodes``."""
    try:
        names = sorted(os.listdir(f"{state_dir}/nodes"))  # noqa: PTH208 importing pathlib would slow down every command
    except OSError:
        return []
    sockets = [f"{state_dir}/nodes/{name}/run/cri.sock" for name in names]
    return [f"unix://{socket}" for socket in sockets if os.path.exists(socket)]  # noqa: PTH110


async def spread(endpoint: str, others: Sequence[str], names: Sequence[str]) -> None:
    """Copy images from the runtime at ``endpoint`` to ``others``. Raises CtlError."""
    import tempfile

    with tempfile.TemporaryFile() as archive:
        with WordedErrors(endpoint):
            async for chunk in images_at(endpoint).Save(pb.SaveRequest(images=names)):
                archive.write(chunk.data)
        for other in others:
            archive.seek(0)
            if not is_ours(other):
                _hand_over(other, archive)
                continue
            pieces = iter(lambda: archive.read(CHUNK_BYTES), b"")
            with WordedErrors(other):
                await images_at(other).Load(pb.Chunk(data=data) for data in pieces)


def is_ours(endpoint: str) -> bool:
    """Whether a runtime is ours, by the name of its socket."""
    return endpoint.endswith("/cri.sock")


def _hand_over(endpoint: str, archive: IO[bytes]) -> None:
    """Load images into containerd. Raises CtlError."""
    from knarr import containerd

    archive.flush()
    try:
        containerd.load(endpoint, archive)
    except OSError as err:
        raise CtlError(
            f"the node's runtime, {endpoint}, did not get the image: {err}. Push it to a registry from which "
            "that runtime pulls"
        ) from err


async def catch_up(endpoint: str, others: Sequence[str]) -> None:
    """Copy the named images of ``endpoint`` to ``others``, if they lack them or have another image of that name. Raises
    CtlError."""
    ours = await _named(endpoint)
    for other in others:
        theirs = await _named(other)
        if names := [name for name, image in ours.items() if theirs.get(name) not in (image, "")]:
            await spread(endpoint, [other], names)


async def _named(endpoint: str) -> dict[str, str]:
    """The images' ids by name; without ids for another runtime than ours."""
    if not is_ours(endpoint):
        from knarr import containerd

        try:
            names = containerd.images(endpoint)
        except OSError as err:
            raise CtlError(f"cannot list the images of {endpoint}: {err}") from err
        return dict.fromkeys(
            [*names, *(name.removeprefix("docker.io/").removeprefix("library/") for name in names)], ""
        )
    with WordedErrors(endpoint):
        listed = (await images_at(endpoint).List(pb.ListRequest())).images
    return {name: image.id for image in listed if not image.artifact_type for name in image.repo_tags}
