"""``ctl auth``: shows the user's identity and permissions."""

from collections.abc import Sequence

from knarr.control.api.describers import rbac
from knarr.control.api.kinds import UnknownKind, by_name
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, output
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.output import format_objects, parse_output
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
from knarr.ctl.lib.printing.table import render
from knarr.protos.k8s import authorization_v1_pb2 as pb
from knarr.protos.k8s.authentication_v1_pb2 import SelfSubjectReview


@cluster_command("whoami")
@output()
async def whoami(context: Context, client: Client, output_format: str) -> None:
    """Show your user name and groups, and how you were authenticated."""
    review = await client.create(SelfSubjectReview())
    if output_format:
        return cli.echo(format_objects(parse_output(output_format), [review], as_list=False), nl=False, raw=True)
    user = review.status.userInfo
    rows = [("Username", user.username), *([("UID", user.uid)] if user.uid else [])]
    rows.append(("Groups", f"[{' '.join(user.groups)}]"))
    rows += [(f"Extra: {name}", f"[{' '.join(user.extra[name].items)}]") for name in sorted(user.extra)]
    cli.echo(render(("ATTRIBUTE", "VALUE"), rows), nl=False)


@cluster_command("can-i")
async def can_i(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="VERB TYPE[/NAME]|/PATH"),
    all_namespaces: bool = cli.option("-A", "--all-namespaces", help="Check the action in all namespaces."),
    lists: bool = cli.option("--list", help="List all allowed actions."),
    no_headers: bool = cli.option("--no-headers", help="With --list: do not print column headers."),
    quiet: bool = cli.option("-q", "--quiet", help="Print nothing; exit with 0 for yes, 1 for no."),
    subresource: str = cli.option(
        "--subresource", default="", metavar="NAME", help="Subresource, such as log or scale."
    ),
) -> None:
    """Check whether an action is allowed: 'ctl auth can-i delete pods', 'ctl auth can-i list secrets --as=ann'."""
    namespace = "" if all_namespaces else context.current_namespace()
    if lists:
        if words:
            raise CtlError("list option must be specified with no arguments")
        refuse_with("--list", {"--quiet": quiet, "--all-namespaces": all_namespaces, "--subresource": subresource})
        return await _list(client, namespace, no_headers)
    if len(words) != 2:
        raise CtlError("you must specify two arguments: verb resource or verb resource/resourceName")
    warn_ignored("without --list", {"--no-headers": no_headers})
    if words[1].startswith("/"):
        refuse_with("a non-resource URL", {"--subresource": subresource})
    attributes = _attributes(words[0], words[1], subresource, namespace)
    review = pb.SelfSubjectAccessReview()
    field = "nonResourceAttributes" if isinstance(attributes, pb.NonResourceAttributes) else "resourceAttributes"
    getattr(review.spec, field).CopyFrom(attributes)
    allowed = (await client.create(review)).status.allowed
    if not quiet:
        cli.echo("yes" if allowed else "no")
    if not allowed:
        raise Failure(1)


def _attributes(
    verb: str, target: str, subresource: str, namespace: str
) -> pb.ResourceAttributes | pb.NonResourceAttributes:
    if target.startswith("/"):
        return pb.NonResourceAttributes(path=target, verb=verb)
    word, _, name = target.partition("/")
    attributes = pb.ResourceAttributes(
        verb=verb, resource=word, subresource=subresource, name=name, namespace=namespace
    )
    try:
        kind = by_name(word)
    except UnknownKind:
        if word != "*":
            cli.echo(f"Warning: the server doesn't have a resource type '{word}'\n", err=True)
        return attributes
    attributes.resource = kind.plural
    attributes.group = kind.group
    if not kind.namespaced:
        cli.echo(f"Warning: resource '{kind.plural}' is not namespace scoped" + _in_group(kind.group) + "\n", err=True)
        attributes.namespace = ""
    return attributes


def _in_group(group: str) -> str:
    return f" in group '{group}'" if group else ""


async def _list(client: Client, namespace: str, no_headers: bool) -> None:
    review = await client.create(pb.SelfSubjectRulesReview(spec={"namespace": namespace or "default"}))
    rows = rbac.rows([*review.status.resourceRules, *review.status.nonResourceRules])
    cli.echo(render(() if no_headers else rbac.COLUMNS, rows), nl=False)


auth = cli.Group(
    "Inspect your identity and permissions, or reconcile roles and their bindings.",
    {"can-i": can_i, "whoami": whoami, "reconcile": "knarr.ctl.kubectl.access.reconcile:reconcile"},
)
