"""Tags locally built images by their content, and removes them once they are unused.

A tag such as ``web:latest`` can be moved by any build, even from another checkout. ``ctl dev`` therefore builds with a
temporary "draft" tag, ``web:dev-OWNER``, where OWNER identifies the project. It then "pins" the image by renaming that
tag to ``web:dev-OWNER-ID``. A pinned tag never moves, and shows later runs which images they may remove.

A running process may not have deployed its images yet. It protects them by holding an abstract Unix socket, which
disappears when the process exits.
"""

import json
import re
import socket
import threading
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from knarr.containers.image_names import familiar, split_name
from knarr.containers.image_replication import CHUNK_BYTES, is_knarr_runtime, replicate_images
from knarr.ctl.client.context import Context
from knarr.ctl.client.images.client import images_at, pb
from knarr.ctl.lib.errors import CtlError, RpcErrorTranslator, fail
from knarr.rpc.blocking_client import CallFailed, run_blocking

if TYPE_CHECKING:
    from knarr.control.api.serialization.documents import Document
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

ID_LENGTH = 12
_NO_IMAGE = ("NOT_FOUND", "INVALID_ARGUMENT", "DATA_LOSS")
"""The gRPC status codes that are treated as "image not found". A corrupt image can then be rebuilt."""
_PINNED = re.compile(rf".*:dev-(?P<owner>[0-9a-f]{{8}})-[0-9a-f]{{{ID_LENGTH}}}")


class Image(NamedTuple):
    """An image in the node's store. ``user`` is the image's default user, or an empty string for root."""

    id: str
    user: str
    name: str = ""
    is_local: bool = False
    """Whether the image was built or loaded locally and has no registry digest."""


def draft_name(image: str, owner: str) -> str:
    """Return the temporary, project-specific tag to use while building ``image``."""
    return f"{split_name(image)[0]}:dev-{owner}"


class Images:
    """The node's image store."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._endpoint = context.ensure_runtime()
        self._built: dict[str, str] = {}
        self._replaced: set[str] = set()
        self._owner = ""
        self._lock = threading.Lock()

    @contextmanager
    def protected(self, owner: str) -> Iterator[None]:
        """Keep other processes from removing the images of ``owner`` during the block."""
        self._owner = owner
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as marker:
            with suppress(OSError):  # the same project runs in another cluster
                marker.bind(_address(owner))
            yield

    def find(self, name: str) -> Image | None:
        """Return the named image, or None if it does not exist. Raises CtlError if the lookup fails."""
        if (response := inspect_image(self._endpoint, name)) is None:
            return None
        user = (json.loads(response.config).get("config") or {}).get("User") or ""
        return Image(response.image.id, user, name, not response.image.repo_digests)

    def load(self, archive: Path, draft: str, name: str) -> None:
        """Load the image ``draft`` from an archive into the local nodes, and tag it as ``name``.

        Raises CtlError, OSError.
        """
        with archive.open("rb") as file:
            chunks = (pb.Chunk(data=data) for data in iter(partial(file.read, CHUNK_BYTES), b""))
            _call(self._endpoint, lambda stub: stub.Load, chunks)
        _call(self._endpoint, lambda stub: stub.Tag, pb.TagRequest(source=draft, target=name))
        if neighbors := self._context.neighbors():
            with RpcErrorTranslator(self._endpoint):
                run_blocking(replicate_images(self._endpoint, neighbors, [draft, name]))

    def pin(self, draft: str) -> Image:
        """Replace a temporary build tag with a tag that contains the image ID. Raises CtlError, OSError."""
        image = self.find(draft) or fail(f"the image {draft} was removed after its build")
        name = f"{draft}-{image.id.partition(':')[2][:ID_LENGTH]}"
        for endpoint in (self._endpoint, *self._context.neighbors()):
            if is_knarr_runtime(endpoint) or endpoint == self._endpoint:
                _call(endpoint, lambda stub: stub.Tag, pb.TagRequest(source=image.id, target=name))
                _call(endpoint, lambda stub: stub.Remove, pb.RemoveRequest(image=draft, untag=True))
            else:
                with RpcErrorTranslator(self._endpoint):
                    run_blocking(replicate_images(self._endpoint, [endpoint], [name]))
        return image._replace(name=name)

    def last_pinned(self, draft: str) -> str:
        """Return the ID-based tag of the newest image built as ``draft``, or an empty string. Raises CtlError."""
        images = _call(self._endpoint, lambda stub: stub.List, pb.ListRequest()).images
        names = ((image.created_s, familiar(name)) for image in images for name in image.repo_tags)
        prefix = f"{familiar(draft)}-"
        candidates = [(created_s, name) for created_s, name in names if name.startswith(prefix)]
        _, newest = max(candidates, default=(0, ""))
        return newest

    def remove_pinned(self, used: Collection[str], deleted_owner: str = "") -> None:
        """Remove the tags of old ``ctl dev`` builds, unless they are in ``used`` or belong to another running process.

        An image is deleted with its last tag. The tags of the project ``deleted_owner`` are removed even if containers
        still use the images.
        """
        kept = {familiar(name.partition("@")[0]) for name in used}
        for endpoint in (self._endpoint, *filter(is_knarr_runtime, self._context.neighbors())):
            with suppress(CtlError):
                images = _call(endpoint, lambda stub: stub.List, pb.ListRequest()).images
                names = [name for image in images if image.id not in used for name in image.repo_tags]
                for match in filter(None, map(_PINNED.fullmatch, names)):
                    name, owner = match[0], match["owner"]
                    if familiar(name) not in kept and (owner == self._owner or not _is_protected(owner)):
                        with suppress(CtlError):
                            _call(
                                endpoint,
                                lambda stub: stub.Remove,
                                pb.RemoveRequest(image=name, force=owner == deleted_owner),
                            )

    def record_build(self, name: str) -> None:
        """Remember that this process built the image ``name``. Any thread may call it."""
        if image := self.find(name):
            with self._lock:
                self._replaced.add(self._built.get(name, image.id))
                self._built[name] = image.id
                self._replaced -= {*self._built.values()}

    def prune(self) -> None:
        """Remove this process's superseded builds, unless they have another tag or a container uses them."""
        if self._replaced:
            for endpoint in (self._endpoint, *self._context.neighbors()):
                with suppress(CtlError):
                    _call(endpoint, lambda stub: stub.Prune, pb.PruneRequest(images=sorted(self._replaced)))
        with self._lock, suppress(CtlError):  # the next call tries again
            self._replaced = set(filter(self.find, self._replaced))


def inspect_image(endpoint: str, name: str) -> pb.InspectResponse | None:
    """Return an image's details, or None if it does not exist. Raises CtlError if the lookup fails."""
    try:
        response = _call(endpoint, lambda stub: stub.Inspect, pb.InspectRequest(image=name))
    except CtlError as err:
        if isinstance(err.__cause__, CallFailed) and err.__cause__.code in _NO_IMAGE:
            return None
        raise
    return response


def image_config(endpoint: str, name: str) -> Document:
    """Return an image's OCI configuration, or an empty dict if the image is missing."""
    response = inspect_image(endpoint, name)
    return json.loads(response.config) if response else {}


def _address(owner: str) -> str:
    # An abstract socket disappears with its process, so a killed loop leaves no image protected.
    return f"\0knarr-dev-images-{owner}"


def _is_protected(owner: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        return probe.connect_ex(_address(owner)) == 0


def _call[T, Request](
    endpoint: str, method: Callable[[ImagesStub], Callable[[Request], Awaitable[T]]], request: Request
) -> T:
    with RpcErrorTranslator(endpoint), images_at(endpoint) as images:
        return run_blocking(_result(method(images)(request)))


async def _result[T](call: Awaitable[T]) -> T:
    return await call
