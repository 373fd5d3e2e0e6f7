"""``ctl scale``: sets the number of a workload's replicas."""

import time
from collections.abc import Sequence
from typing import Any, Unpack

from knarr.control.api.kind import label_of
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, dry_run, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import Selection, Target, find_targets, selection
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.flags import expected_version

POLL_S = 0.2
"""The polling interval for ``--timeout``."""


@cluster_command()
@selection
@expected_version
@dry_run
@output()
async def scale(
    context: Context,
    client: Client,
    version: str,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME..."),
    replicas: int = cli.option("--replicas", required=True, metavar="N", help="New number of replicas."),
    current_replicas: int = cli.option(
        "--current-replicas", default=-1, metavar="N", help="Scale only if this is the current number of replicas."
    ),
    timeout: str = cli.option(
        "--timeout",
        default="0s",
        metavar="DURATION",
        help="Maximum time to wait for the replicas. By default, the command does not wait.",
    ),
    **which: Unpack[Selection],
) -> None:
    """Set the number of replicas: 'ctl scale rc kubia --replicas=5'."""
    if replicas < 0:
        raise CtlError("The --replicas=COUNT flag is required, and COUNT must be greater than or equal to 0")
    seconds = parse_duration(timeout)
    targets = await find_targets(context, client, words, by_file_labels=True, **which)
    if not targets:
        raise CtlError("no objects passed to scale")
    for target in targets:
        if "scale" not in target.kind.subresources:
            raise CtlError(f"a {target.kind.singular} cannot be scaled")

    async def scale_one(target: Target) -> tuple[Any, str]:
        if dry_run != "client":
            await _scale(client, target, replicas, current_replicas, version, dry_run == "server")
            await _wait(client, target, replicas, seconds if dry_run == "none" else 0)
        kind = target.kind
        if output_format or dry_run == "client":
            return await client.get(kind.message, target.name, target.namespace), "scaled"
        return kind.message(metadata={"name": target.name}), "scaled"

    await write_each(targets, scale_one, output_format, dry_run)


async def _scale(client: Client, target: Target, replicas: int, current: int, version: str, is_dry: bool) -> None:
    kind = target.kind
    name = target.name
    namespace = target.namespace
    if current < 0 and not version:
        patch = {"spec": {"replicas": replicas}}
        await client.patch(kind.message, name, patch, namespace=namespace, subresource="scale", dry_run=is_dry)
        return
    scale = await client.get_scale(kind.message, name, namespace)
    if current >= 0 and scale.spec.replicas != current:
        raise CtlError(f"Expected replicas to be {current}, was {scale.spec.replicas} ({label_of(kind)} {name})")
    if version and scale.metadata.resourceVersion != version:
        raise CtlError(f"Expected resource version to be {version}, was {scale.metadata.resourceVersion}")
    scale.spec.replicas = replicas
    await client.update_scale(kind.message, scale, is_dry)


async def _wait(client: Client, target: Target, replicas: int, timeout_s: float) -> None:
    """Wait until the workload has scaled, or raise CtlError after ``timeout_s``. A timeout of 0 skips the wait."""
    deadline = time.monotonic() + timeout_s
    while timeout_s:
        scale = await client.get_scale(target.kind.message, target.name, target.namespace)
        if scale.status.replicas == scale.spec.replicas or scale.spec.replicas != replicas:
            return
        if time.monotonic() > deadline:
            raise CtlError(f"timed out waiting for the condition: the number of replicas is {scale.status.replicas}")
        time.sleep(POLL_S)  # noqa: ASYNC251 - there is no event loop
