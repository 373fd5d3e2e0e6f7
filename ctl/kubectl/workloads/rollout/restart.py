"""``ctl rollout restart``, ``pause`` and ``resume``."""

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Unpack

from knarr.control.api.kind import Kind
from knarr.control.client import Client
from knarr.control.commands.messages import Refusal
from knarr.control.commands.restart import restart_patch
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.targets import Selection
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.kubectl.workloads.rollout.common import TEMPLATED, find_workloads, write_options
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli

if TYPE_CHECKING:
    from knarr.ctl.kubectl.workloads.rollout.common import Workload
    from knarr.protos.k8s import apps_v1_pb2 as apps


async def _patch_each(
    client: Client,
    targets: Sequence[tuple[Kind, Any]],
    patch_of: Callable[[Any], dict[str, Any]],
    done: str,
    dry_run: str,
    output_format: str,
) -> None:
    """Send each object the patch that ``patch_of`` returns for it. ``patch_of`` may raise CtlError instead."""

    async def patch_one(pair: tuple[Kind, Any]) -> tuple[Any, str]:
        kind, obj = pair
        patch = patch_of(obj)
        if dry_run == "client":
            return obj, done
        name, namespace = obj.metadata.name, obj.metadata.namespace
        return await client.patch(kind.message, name, patch, namespace, dry_run=dry_run == "server"), done

    await write_each(targets, patch_one, output_format, dry_run)


@cluster_command()
@write_options
async def restart(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE [NAME...]"),
    **which: Unpack[Selection],
) -> None:
    """Restart the pods of workloads with a rolling update. A TYPE without names selects all in the namespace."""
    now = time.time()

    def patch_of(obj: Workload) -> dict[str, Any]:
        try:
            return restart_patch(obj.metadata.name, getattr(obj.spec, "paused", False), now)
        except Refusal as err:
            raise CtlError(str(err)) from err

    targets = await find_workloads(context, client, words, TEMPLATED, **which)
    await _patch_each(client, targets, patch_of, "restarted", dry_run, output_format)


@cluster_command()
@write_options
async def pause(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    **which: Unpack[Selection],
) -> None:
    """Pause a rollout. Changes to the pod template take effect after 'ctl rollout resume'."""

    def patch_of(obj: apps.Deployment) -> dict[str, Any]:
        if obj.spec.paused:
            raise CtlError(f'deployments.apps "{obj.metadata.name}" is already paused')
        return {"spec": {"paused": True}}

    targets = await find_workloads(context, client, words, ["Deployment"], **which)
    await _patch_each(client, targets, patch_of, "paused", dry_run, output_format)


@cluster_command()
@write_options
async def resume(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    **which: Unpack[Selection],
) -> None:
    """Resume a paused rollout."""

    def patch_of(obj: apps.Deployment) -> dict[str, Any]:
        if not obj.spec.paused:
            raise CtlError(f'deployments.apps "{obj.metadata.name}" is not paused')
        return {"spec": {"paused": None}}

    targets = await find_workloads(context, client, words, ["Deployment"], **which)
    await _patch_each(client, targets, patch_of, "resumed", dry_run, output_format)
