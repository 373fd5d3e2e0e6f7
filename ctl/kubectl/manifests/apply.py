"""``ctl apply``: creates or updates objects from a file, and keeps fields that the file does not mention."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from knarr.control.api.serialization.documents import Manifest
from knarr.control.client import Client, errors
from knarr.control.commands.apply import apply_one, configuration_of, set_last_applied
from knarr.ctl.client.context import Context
from knarr.ctl.client.field_managers import SERVER_SIDE_MANAGER
from knarr.ctl.client.objects.apply_migration import migrate
from knarr.ctl.client.objects.definitions import NewDefinitions, definitions_first
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.client.objects.resources import apply_namespace
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.kubectl.common.prune import Deletion, prune_objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored

CONFLICT_HINT = """Other managers own these fields. To take them over, use --force-conflicts. To leave them to their
owners, remove them from the file. To share ownership, set them to their current values."""


async def apply(
    context: Context,
    client: Client,
    files: Sequence[str],
    recursive: bool,
    dry_run: str,
    output_format: str,
    validate: str,
    server_side: bool,
    force_conflicts: bool,
    subresource: str,
    selector: str,
    prune: bool,
    everything: bool,
    allowed: Sequence[str],
    force: bool,
    overwrite: bool,
    **deletion: Any,
) -> None:
    """Run ``ctl apply`` on the client side, for the cases that the fast path does not handle."""
    if not files:
        raise CtlError("must specify one of -f and -k")
    if prune and bool(selector) == everything:
        raise CtlError(
            "cannot set --all and --selector at the same time"
            if everything
            else "all resources selected for prune without explicitly passing --all. To prune all resources, pass the "
            "--all flag. If you did not mean to prune all resources, specify a label selector"
        )
    if subresource and not server_side:
        raise CtlError("--subresource can only be specified for --server-side")
    if force and (server_side or dry_run == "server"):
        raise CtlError(f"--force cannot be used with {'--server-side' if server_side else '--dry-run=server'}")
    if force_conflicts and not server_side:
        raise CtlError("--force-conflicts only works with --server-side")
    if everything:
        refuse_with("--all", {"--selector": selector})
    rules = Deletion(**deletion)
    if prune:
        refuse_with("--prune", {"--force": force})
    else:
        warn_ignored("without --prune", {"--all": everything, "--prune-allowlist": allowed})
        warn_ignored("without --prune or --force", {} if force else rules.given_flags())
    warn_ignored("with --server-side", {"--overwrite": server_side and not overwrite})
    namespace = context.current_namespace()
    explicit = context.namespace is not None
    manifests = definitions_first(read_manifests(files, recursive, validate, selector))
    if not manifests:
        raise CtlError("no objects passed to apply")
    applied: list[Any] = []
    definitions = NewDefinitions(client)

    async def apply_manifest(manifest: Manifest) -> tuple[Any, str]:
        apply_namespace(manifest.obj, namespace, explicit)
        await definitions.wait_for_kind(manifest.obj)
        if server_side:
            result = await apply_on_server(
                client, manifest, dry_run, force_conflicts, context.field_manager, subresource
            )
        else:
            try:
                result = await apply_one(
                    client, manifest, dry_run, overwrite=overwrite, warn=partial(cli.echo, err=True)
                )
            except errors.Conflict, errors.Invalid:
                if not force:
                    raise
                result = await _recreate(client, manifest, rules), "configured"
        applied.append(result[0])
        definitions.note(manifest.obj, manifest.obj.metadata.name)
        return result

    await write_each(manifests, apply_manifest, output_format, dry_run)
    if prune:
        await prune_objects(client, applied, selector, allowed, explicit, dry_run, output_format, rules)


async def _recreate(client: Client, manifest: Manifest, rules: Deletion) -> Any:
    """Delete and recreate an object. If the new object is rejected, restore the original."""
    obj = manifest.obj
    try:
        original = await client.get(type(obj), obj.metadata.name, obj.metadata.namespace)
    except errors.NotFound:
        original = None
    await rules.delete(client, obj, waits=True)
    obj.metadata.resourceVersion = ""
    set_last_applied(obj, manifest.document)
    try:
        return await client.create(obj)
    except errors.ApiError as err:
        if original is not None:
            await _restore(client, original, err)
        raise


async def _restore(client: Client, original: Any, cause: errors.ApiError) -> None:
    """Create a deleted object again, as kubectl does. Raises CtlError, which also reports ``cause``."""
    original.metadata.resourceVersion = ""
    try:
        await client.create(original)
    except errors.ApiError as err:
        message = f"the object was deleted, and neither it ({err}) nor its replacement could be created: {cause}"
        raise CtlError(message) from err


async def apply_on_server(
    client: Client, manifest: Manifest, mode: str, force: bool, manager: str | None, subresource: str
) -> tuple[Any, str]:
    """Apply one object with server-side apply, and return the result and the verb to print.

    Raises CtlError for field conflicts with other managers, unless ``force`` is set.
    """
    if mode == "client":
        raise CtlError("--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)")
    obj = manifest.obj
    configuration = configuration_of(obj, manifest.known_fields())
    if not configuration["metadata"]["annotations"]:
        del configuration["metadata"]["annotations"]
    manager = manager or SERVER_SIDE_MANAGER
    dry_run = mode == "server"

    async def send() -> Any:
        name, namespace = obj.metadata.name, obj.metadata.namespace
        return await client.patch(
            type(obj), name, configuration, namespace, "apply", subresource, manager, force, dry_run
        )

    try:
        stored = await send()
    except errors.Conflict as err:
        raise CtlError(f"{err.message}\n{CONFLICT_HINT}") from err
    try:
        if not dry_run and not subresource and await migrate(client, stored, manager):
            stored = await send()
    except errors.ApiError as err:
        cli.echo(f"Warning: the object was applied, but its migration from client-side apply failed: {err}", err=True)
    return stored, "serverside-applied"
