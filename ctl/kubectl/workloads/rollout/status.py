"""``ctl rollout status``: shows the progress of a rollout, and waits until it is complete."""

import time
from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any
lazy import asyncio

from knarr.control.api.kind import Kind
from knarr.control.client import Client, errors
from knarr.ctl.client.command import resolve_files, run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import selection
from knarr.ctl.kubectl.common.rollout_status import progress
from knarr.ctl.kubectl.workloads.rollout.common import TEMPLATED, find_workloads, revision_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.rpc.blocking_client import run_blocking

if TYPE_CHECKING:
    from knarr.ctl.kubectl.workloads.rollout.common import Workload


@cli.command()
@selection
def status(
    context: Context,
    files: Sequence[str],
    kustomization: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    watch: bool = cli.option(
        "-w", "--watch/--no-watch", default=True, help="Wait until the rollout is complete (default)."
    ),
    timeout: str = cli.option(
        "--timeout", default="0s", metavar="DURATION", help="Maximum time to wait, or 0 for no limit."
    ),
    revision: int = cli.option(
        "--revision", default=0, metavar="N", help="Fail unless a Deployment is at this revision."
    ),
    **which: Any,
) -> None:
    """Show the status of a rollout, and wait until it completes."""
    seconds = parse_duration(timeout)

    async def read() -> list[tuple[Kind, Any]]:
        async with context.client(blocking=True) as client:
            sources = resolve_files(files, kustomization)
            return await find_workloads(context, client, words, TEMPLATED, files=sources, **which)

    workloads = run_blocking(read())
    deadline = time.monotonic() + seconds if seconds else None
    for _, obj in workloads:
        text, is_complete = progress_of_revision(obj, revision)
        cli.echo(text)
        if watch and not is_complete:  # only waiting needs an event loop, which takes long to load
            run_in_loop(context, partial(_wait, obj=obj, revision=revision, text=text, deadline=deadline))


def progress_of_revision(obj: Workload, revision: int) -> tuple[str, bool]:
    """Return a rollout's status message, and whether the rollout is complete.

    Raises CtlError if a Deployment is not at ``revision``. As in kubectl, other workloads ignore the revision.
    """
    if revision and obj.DESCRIPTOR.name == "Deployment" and revision_of(obj) != revision:
        raise CtlError(f"desired revision ({revision}) is different from the running revision ({revision_of(obj)})")
    return progress(obj)


async def _wait(client: Client, obj: Workload, revision: int, text: str, deadline: float | None) -> None:
    """Print a rollout's progress until it completes. Raises CtlError at the monotonic time ``deadline``."""
    try:
        async with asyncio.timeout(None if deadline is None else deadline - time.monotonic()):
            await _follow(client, obj, revision, text)
    except TimeoutError:
        raise CtlError("timed out waiting for the condition") from None


async def _follow(client: Client, obj: Workload, revision: int, text: str) -> None:
    """Print each new status message until the rollout completes. ``text`` is the last message printed."""
    version = obj.metadata.resourceVersion
    fields = f"metadata.name={obj.metadata.name}"
    while True:
        events = client.watch(type(obj), obj.metadata.namespace, field_selector=fields, resource_version=version)
        try:
            async with aclosing(events) as changes:
                async for change in changes:
                    version = change.resource_version or version
                    if change.type == "DELETED":
                        raise CtlError("object has been deleted")
                    if change.type == "BOOKMARK":
                        continue
                    before, (text, is_complete) = text, progress_of_revision(change.object, revision)
                    if text != before:
                        cli.echo(text)
                    if is_complete:
                        return
        except errors.Expired:
            version = ""
