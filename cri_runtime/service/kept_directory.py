"""The exchange of messages at the start of the BuildDirectory RPC, which updates a cached build context."""

from collections.abc import AsyncIterator
from io import BytesIO
from typing import IO

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.context_cache import CachedContext
from knarr.cri_runtime.build.context_changes import ContextChanges
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.protos.knarr import images_pb2 as pb
from knarr.trees.tar_reader import chunks_of


async def send_listing(call: grpc.aio.ServicerContext, kept: CachedContext | None) -> bool:
    """Send the client the file list from its previous build, and return whether such a list was stored."""
    listing = await in_thread(kept.listing) if kept else None
    for chunk in chunks_of(BytesIO(listing or b"")):
        await call.write(pb.Progress(status="listing", listing=chunk))
    await call.write(pb.Progress(status="listing"))
    return listing is not None


async def receive_changes(
    requests: AsyncIterator[pb.BuildRequest], spool: IO[bytes], is_update: bool
) -> ContextChanges:
    """Receive the client's changes, and write their archive to ``spool``. Raises ImageInputError, OSError."""
    removed = BytesIO()
    listing = bytearray()
    async for request in requests:
        if request.HasField("context_bytes"):
            paths = removed.getvalue().split(b"\0")[:-1] if is_update else None
            return ContextChanges(spool, paths, listing, request.context_bytes)
        if data := request.context:
            await in_thread(spool.write, data)
        removed.write(request.removed)
        listing += request.listing
    raise ImageInputError("the client has stopped sending its files")
