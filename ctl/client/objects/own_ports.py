"""Keeps the host's other accounts away from the ports that ``ctl`` forwards automatically."""

import asyncio

from knarr.concurrency.connections import Handler
from knarr.linux.socket_owner import is_other_account


def for_owner(serve: Handler) -> Handler:
    """Return a connection handler that calls ``serve``, unless the client is another account of the host."""

    async def guarded(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client, server = writer.get_extra_info("peername"), writer.get_extra_info("sockname")
        if client and not await asyncio.to_thread(is_other_account, client, server):
            await serve(reader, writer)

    return guarded
