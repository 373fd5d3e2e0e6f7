"""``ctl apply``: changes objects to match a file, and keeps fields that the file does not mention."""

from collections.abc import Sequence
from typing import Any

from control.answers.applying import LAST_APPLIED, applied_text, apply_one, apply_patch, manifest_of, remember
from control.api.encode import to_json
from control.api.selectors import parse_labels
from control.client import Client, errors
from ctl.connecting.context import Context
from ctl.errors import CtlError
from ctl.objects.manifests import place, read_objects
from ctl.verbs.pruning import Deletion, pruned
from ctl.verbs.writing import write_each

__all__ = ["LAST_APPLIED", "applied_text", "apply", "apply_one", "apply_patch", "manifest_of"]

YIELD = """Others own these fields. Take them over with --force-conflicts; or take them out of the file to leave them to
their owners; or have the value there that they have now, and own them together."""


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
    """Do what ``ctl.quick.apply`` leaves to this function."""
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
    rules = Deletion(**deletion)
    namespace, explicit = context.current_namespace(), context.namespace is not None
    chosen = parse_labels(selector)
    objects = [obj for obj in read_objects(files, recursive, validate) if chosen.matches(obj.metadata.labels)]
    if not objects:
        raise CtlError("no objects passed to apply")
    applied: list[Any] = []

    async def one(obj: Any) -> tuple[Any, str]:
        place(obj, namespace, explicit)
        if server_side:
            done = await apply_on_server(client, obj, dry_run, force_conflicts, context.field_manager, subresource)
        else:
            try:
                done = await apply_one(client, obj, dry_run)
            except (errors.Conflict, errors.Invalid):
                if not force:
                    raise
                done = await _recreate(client, obj, rules), "configured"
        applied.append(done[0])
        return done

    await write_each(objects, one, output_format, dry_run)
    if prune:
        await pruned(client, applied, selector, allowed, explicit, dry_run, output_format, rules)


async def _recreate(client: Client, obj: Any, rules: Deletion) -> Any:
    """Replace an object by a new one. Returns that."""
    await rules.delete(client, obj, waits=True)
    obj.metadata.resourceVersion = ""
    remember(obj)
    return await client.create(obj)


async def apply_on_server(
    client: Client, obj: Any, mode: str, force: bool, manager: str | None, subresource: str
) -> tuple[Any, str]:
    """Apply one object with server-side apply; returns the result and what was done. Raises CtlError if others own
    fields of it, unless ``force`` takes them over."""
    if mode == "client":
        raise CtlError("--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)")
    try:
        stored = await client.patch(
            type(obj),
            obj.metadata.name,
            to_json(obj) if subresource else manifest_of(obj),
            namespace=obj.metadata.namespace,
            patch_type="apply",
            subresource=subresource,
            field_manager=manager or "ctl",
            force=force,
            dry_run=mode == "server",
        )
    except errors.Conflict as err:
        raise CtlError(f"{err.message}\n{YIELD}") from err
    return stored, "serverside-applied"
