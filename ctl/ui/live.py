"""Shows a live overview of the cluster in the terminal, for ``ctl ui --text``."""

import asyncio
import contextlib
import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping
from typing import Any

from knarr.concurrency.tasks import background, race
from knarr.control.client import Client, errors
from knarr.control.client.informer import Informer
from knarr.ctl.lib.console.keys import is_interactive, reading_keys
from knarr.ctl.lib.parsing import cli
from knarr.ctl.ui.text import Objects, draw
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apps_v1_pb2 import ReplicaSet
from knarr.protos.k8s.batch_v1_pb2 import CronJob, Job
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice

PAUSE_S = 0.25
"""The shortest time between two redraws, since a large cluster changes all the time."""

ENTER, LEAVE = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"
"""The escape sequences that enter and leave the terminal's alternate screen, hiding the cursor in between."""


async def show(client: Client, namespace: str, published: Callable[[], Mapping[str, str]]) -> None:
    """Draw the cluster until the user quits, or once if the output is not a terminal. Raises Forbidden.

    ``published`` returns a mapping from cluster addresses to their forwarded addresses on the host.
    """
    namespaces = {core.Node: "", core.Pod: namespace, core.Service: namespace, EndpointSlice: namespace}
    for kind, scope in namespaces.items():
        await client.list(kind, scope, limit=1)  # an informer would retry forever
    for owner in (Job, CronJob, ReplicaSet):
        with contextlib.suppress(errors.Forbidden):
            await client.list(owner, namespace, limit=1)
            namespaces[owner] = namespace
    informers: list[Informer[Any]] = [Informer(client, kind, scope) for kind, scope in namespaces.items()]
    changed = asyncio.Event()
    async with background(*(informer.run() for informer in informers)):
        for informer in informers:
            await informer.synced()
            informer.add_handler(lambda old, new: changed.set())

        def render(width: int, colors: bool) -> list[str]:
            lists: dict[type, Any] = dict(zip(namespaces, (informer.list() for informer in informers), strict=True))
            nodes, pods, services, slices, *_ = lists.values()
            return draw(Objects(nodes, pods, services, slices, published(), time.time(), lists), width, colors)

        if is_interactive():
            await race(_wait_for_quit(), _follow(render, changed, "q"))
        elif sys.stdout.isatty():
            await _follow(render, changed, "Ctrl-C")
        else:
            cli.echo("\n".join(render(100, False)))


async def _wait_for_quit() -> None:
    loop = asyncio.get_running_loop()
    pressed = asyncio.Event()

    def on_key(key: str) -> None:
        if key.lower() == "q" and not pressed.is_set():
            loop.call_soon_threadsafe(pressed.set)

    with reading_keys(on_key, on_resume=lambda: None):
        await pressed.wait()


async def _follow(render: Callable[[int, bool], list[str]], changed: asyncio.Event, quit_key: str) -> None:
    cli.echo(ENTER, nl=False, raw=True)
    try:
        while True:
            changed.clear()
            width, height = shutil.get_terminal_size()
            rows = render(width, "NO_COLOR" not in os.environ)
            if len(rows) > height - 1:
                rows = [*rows[: height - 2], f"... {len(rows) - height + 2} more lines: make the window taller"]
            text = "".join(f"{row}\x1b[K\n" for row in rows)
            cli.echo(f"\x1b[H{text}Press {quit_key} to quit.\x1b[J", nl=False, raw=True)
            await asyncio.sleep(PAUSE_S)
            with contextlib.suppress(TimeoutError):  # the size of the window may change, too
                async with asyncio.timeout(2.0):
                    await changed.wait()
    finally:
        cli.echo(LEAVE, nl=False, raw=True)
