"""Gives the connections of an asyncio server an owner.

If ``asyncio.start_server`` is given a coroutine function, it creates tasks that nothing cancels or waits for. Use it
like this instead::

    async with TaskSet() as connections:
        with closing(await asyncio.start_server(accept_into(connections, serve), host, port)):
            await asyncio.Event().wait()

Do not use ``async with server`` or ``serve_forever`` there. Both wait until all clients have
disconnected, so the TaskSet would never get to close the connections.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from knarr.concurrency.tasks import TaskSet

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]


def accept_into(tasks: TaskSet, serve: Handler) -> Callable[[asyncio.StreamReader, asyncio.StreamWriter], None]:
    """Return a server callback that runs ``serve`` in ``tasks`` for each connection, and then closes the connection."""

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = tasks.start(serve(reader, writer), name=f"connection to {writer.get_extra_info('sockname')}")
        # A finally block would not be enough, because the task may be canceled before it runs.
        task.add_done_callback(lambda _: writer.close())

    return accept
