"""``ctl create token``: creates a token with which a program can use the HTTP API as a service account."""

from collections.abc import Sequence

from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import format_objects, parse_output
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.flags import output
from knarr.protos.k8s.authentication_v1_pb2 import TokenRequest
from knarr.rpc.blocking_client import run_blocking

BOUND = ("Pod", "Secret", "Node")
"""The kinds of objects to which a token can be bound."""


@cli.command("token")
@output()
def token(
    context: Context,
    output_format: str,
    name: str = cli.argument(),
    audiences: Sequence[str] = cli.option(
        "--audience", multiple=True, metavar="NAME", help="Audience of the token; default: this cluster."
    ),
    duration: str = cli.option(
        "--duration", default="0", metavar="TIME", help="Lifetime of the token, such as 10m or 24h; default 1h."
    ),
    kind: str | None = cli.option(
        "--bound-object-kind", type=cli.choice(*BOUND), help="Bind the token to an object of this kind."
    ),
    bound: str = cli.option("--bound-object-name", default="", metavar="NAME", help="Name of the bound object."),
    uid: str = cli.option(
        "--bound-object-uid",
        default="",
        metavar="UID",
        help="UID of the bound object. Defaults to the object's current UID.",
    ),
) -> None:
    """Request a service account token: 'ctl create token default'."""
    request = TokenRequest()
    request.spec.audiences.extend(audiences)
    if lifetime_s := int(parse_duration(duration)):
        request.spec.expirationSeconds = lifetime_s
    if bool(kind) != bool(bound):
        raise CtlError("--bound-object-kind and --bound-object-name must be used together")
    if kind:
        reference = request.spec.boundObjectRef
        reference.apiVersion = "v1"
        reference.kind = kind
        reference.name = bound
        reference.uid = uid
    run_blocking(_print(context, name, request, output_format))


async def _print(context: Context, name: str, request: TokenRequest, output_format: str) -> None:
    async with context.client(blocking=True) as client:
        issued = await client.create_token(context.current_namespace(), name, request)
        if output_format:
            return cli.echo(format_objects(parse_output(output_format), [issued], as_list=False), nl=False, raw=True)
        cli.echo(issued.status.token)
