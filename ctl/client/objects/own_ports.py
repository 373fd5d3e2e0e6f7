"""Prevents the host's other users from connecting to the ports that ``ctl`` forwards automatically."""

import asyncio

from knarr.concurrency.connections import Handler
from knarr.linux.socket_owner import is_other_account


def for_owner(serve: Handler) -> Handler:
    """Wrap the connection handler ``serve`` so that it refuses connections from the host's other users."""

    async def guarded(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client, server = writer.get_extra_info("peername"), writer.get_extra_info("sockname")
        if client and not await asyncio.to_thread(is_other_account, client, server):
            await serve(reader, writer)

    return guarded
