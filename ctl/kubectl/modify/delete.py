"""``ctl delete``: deletes objects by name, selector or file, and waits until they are gone."""

import math
import sys
import time
from collections.abc import Sequence
from typing import Any, Unpack

from knarr.control.client import Client, errors
from knarr.control.commands.messages import FORCE_WARNING, format_deleted, format_name
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.deletion import wait_until_gone
from knarr.ctl.client.objects.output import dry_run_note
from knarr.ctl.client.objects.targets import Selection, Target, find_targets
from knarr.ctl.kubectl.fastpath.client import split
from knarr.ctl.kubectl.fastpath.delete import grace_s
from knarr.ctl.lib.errors import CtlError, Failure, explain
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
lazy from knarr.ctl.kubectl.common.raw import send_raw
lazy from knarr.ctl.local.membership.controlplane import control_planes_among, remove_lost_member


async def delete(
    context: Context,
    client: Client,
    resources: Sequence[str],
    dry_run: str,
    output_format: str,
    grace_period: int,
    now: bool,
    force: bool,
    wait: bool,
    timeout: str,
    cascade: str,
    ignore_not_found: bool,
    interactive: bool,
    raw: str,
    **which: Unpack[Selection],
) -> None:
    """Run ``ctl delete`` on the client side, for the cases that the fast path does not handle."""
    if raw:
        selectors = {"--selector": which["selector"], "--field-selector": which["field_selector"]}
        refuse_with("--raw", {"TYPE or NAME": resources, **selectors, "--all": which["everything"]})
        refuse_with("--raw", {"--dry-run": dry_run != "none", "--output": output_format, "--interactive": interactive})
        refuse_with("--raw", {"--cascade": cascade != "background", "--grace-period": grace_period >= 0})
        warn_ignored("with --raw", {"--now": now, "--force": force, "--ignore-not-found": ignore_not_found})
        warn_ignored("with --raw", {"--timeout": timeout != "0s", "--all-namespaces": which["all_namespaces"]})
        return send_raw(context, "DELETE", raw, which["files"])
    if output_format not in ("", "name"):
        raise CtlError(f"unexpected -o output mode: {output_format}; only '-o name' is supported")
    if which["everything"] and any(names for _, names in split(resources)):
        raise CtlError("name cannot be provided when a selector is specified")
    grace = grace_s(grace_period, now, force)
    timeout_s = parse_duration(timeout)
    if force or not wait:
        warn_ignored("with --force or --wait=false", {"--timeout": timeout_s})
    targets = await find_targets(context, client, resources, by_file_labels=True, **which)
    ignore_not_found |= which["everything"]
    if not targets:
        cli.echo("No resources found", err=True)
        return
    if interactive and dry_run == "none" and not _confirm(targets):
        return
    if force:
        cli.echo(FORCE_WARNING, err=True)
    if dry_run == "client":
        for target in targets:
            _print_deleted(target, force, dry_run, output_format)
        return
    control_planes = _control_planes(context, targets, force) if dry_run == "none" else []
    done, failed = await _delete(client, targets, grace, cascade, force, ignore_not_found, dry_run, output_format)
    for name in control_planes:
        cli.echo(remove_lost_member(context.layout, name), err=output_format == "name")
    if wait and not force and dry_run == "none":
        await _wait(client, done, timeout_s)
    if failed and not control_planes:  # a control plane's Node object may already be deleted
        raise Failure(1)


def _confirm(targets: Sequence[Target]) -> bool:
    """List the objects, and ask whether to delete them."""
    cli.echo(f"You are about to delete the following {len(targets)} resource(s):")
    for target in targets:
        cli.echo(format_name(target.kind, target.name))
    cli.echo("Do you want to continue? (y/N): ", nl=False)
    if sys.stdin.readline().strip().lower() in ("y", "yes"):
        return True
    cli.echo("deletion is cancelled")
    return False


def _control_planes(context: Context, targets: Sequence[Target], force: bool) -> list[str]:
    """Return the names of the control plane nodes among ``targets``.

    Raises CtlError if such a node is still running, unless ``force`` is set.
    """
    nodes = [target.name for target in targets if target.kind.plural == "nodes"]
    if not nodes or not context.is_own_cluster():
        return []
    return control_planes_among(context.layout, nodes, force)


async def _delete(
    client: Client,
    targets: Sequence[Target],
    grace: int | None,
    cascade: str,
    force: bool,
    ignore_not_found: bool,
    dry_run: str,
    output_format: str,
) -> tuple[list[tuple[Target, Any]], bool]:
    """Delete all targets. Returns the deleted ones with the server's responses, and whether any failed."""
    done = []
    failed = False
    for target in targets:
        try:
            response = await client.delete(
                target.kind.message,
                target.name,
                namespace=target.namespace,
                grace_period_seconds=grace,
                propagation=cascade.capitalize(),
                dry_run=dry_run == "server",
            )
        except errors.Unavailable:
            raise
        except errors.ApiError as err:
            if not (ignore_not_found and isinstance(err, errors.NotFound)):
                failed = True
                cli.echo(explain(err) or str(err), err=True)
            continue
        done.append((target, response))
        _print_deleted(target, force, dry_run, output_format)
    return done, failed


def _print_deleted(target: Target, force: bool, dry_run: str, output_format: str) -> None:
    cli.echo(format_deleted(target.kind, target.name, force, output_format == "name", dry_run_note(dry_run)))


async def _wait(client: Client, done: Sequence[tuple[Target, Any]], timeout_s: float) -> None:
    """Wait until the deleted objects are gone. Raises CtlError after ``timeout_s``, where 0 means no limit."""
    deadline = time.monotonic() + timeout_s if timeout_s else math.inf
    for target, response in done:
        try:
            await wait_until_gone(client, target, response.metadata.uid, deadline)
        except TimeoutError as err:
            message = f"timed out waiting for the deletion after {timeout_s:g} s; it continues"
            raise CtlError(f"{message} ({format_name(target.kind, target.name)}: {err})") from None
