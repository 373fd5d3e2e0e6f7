"""Creates the objects that the subcommands of ``ctl create`` build."""

from collections.abc import Callable, Sequence
from itertools import zip_longest
from typing import Any

from knarr.ctl.client.command import dry_run, output, save_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.definitions import NewDefinitions
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.client.objects.output import dry_run_note, echo_objects, parse_output
from knarr.ctl.client.objects.resources import apply_namespace
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import implied_validation
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.control.commands.apply import set_last_applied


def generator(name: str) -> Callable[[Callable[..., Any]], cli.Command]:
    """Register a function that builds an object from flags as a command that creates that object."""

    def decorate(function: Callable[..., Any]) -> cli.Command:
        def command(
            context: Context, dry_run: str, output_format: str, saves: bool, validate: str | None, **flags: Any
        ) -> None:
            with KindDiscovery(context):
                create_objects(context, [function(**flags)], dry_run, output_format, saves)

        command.__doc__ = function.__doc__
        command.__dict__["parameters"] = cli.parameters_of(function)
        return cli.Command(dry_run(output()(save_config(implied_validation(command)))), name)

    return decorate


def create_objects(
    context: Context,
    objects: Sequence[Any],
    mode: str,
    output_format: str,
    saves: bool = False,
    documents: Sequence[dict[str, Any]] = (),
) -> None:
    """Create the objects and print each result. If any is rejected, continue with the rest and then raise Failure.

    Args:
        mode: the value of ``--dry-run``.
        saves: whether ``--save-config`` was given.
        documents: the original JSON of the objects, if they were read from files.
    """
    if saves:
        for obj, document in zip_longest(objects, documents):
            if mode != "client":
                apply_namespace(obj, context.current_namespace(), context.namespace is not None)
            set_last_applied(obj, document)
    run_blocking(
        _show(context, objects, output_format) if mode == "client" else _create(context, objects, mode, output_format)
    )


async def _show(context: Context, objects: Sequence[Any], output_format: str) -> None:
    for obj in objects:
        if context.namespace is not None:
            apply_namespace(obj, context.namespace, explicit=True)
    text = echo_objects(parse_output(output_format), objects, "created", dry_run_note("client"))
    cli.echo(text, nl=False, raw=True)


async def _create(context: Context, objects: Sequence[Any], mode: str, output_format: str) -> None:
    namespace = context.current_namespace()
    explicit = context.namespace is not None

    async def create_one(obj: Any) -> tuple[Any, str]:
        apply_namespace(obj, namespace, explicit)
        obj.metadata.ClearField("resourceVersion")  # as kubectl does, so that the output of get can be created again
        await definitions.wait_for_kind(obj)
        created = await client.create(obj, dry_run=mode == "server")
        definitions.note(obj, obj.metadata.name)
        return created, "created"

    async with context.client(blocking=True) as client:
        definitions = NewDefinitions(client)
        await write_each(objects, create_one, output_format, mode)
