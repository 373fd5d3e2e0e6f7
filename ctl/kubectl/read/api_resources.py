"""``ctl api-resources`` and ``ctl api-versions``: the kinds that the server serves."""

from collections.abc import Sequence

from knarr.control.api.custom.definitions import priority
from knarr.control.api.kinds import KNOWN, VERBS, UnknownKind, verbs_of
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.protos.knarr.cluster_pb2 import Resource

HEADER = ("NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND")


def _verbs(resource: Resource) -> list[str]:
    """Return the verbs that a resource supports. Unknown kinds are assumed to be custom resources."""
    try:
        return verbs_of(KNOWN.by_kind(resource.type.api_version, resource.type.kind))
    except UnknownKind:
        return VERBS


def _group(resource: Resource) -> str:
    return str(resource.type.api_version.rpartition("/")[0])


@cluster_command("api-resources")
async def api_resources(
    context: Context,
    client: Client,
    namespaced: bool | None = cli.option(
        "--namespaced",
        type=bool,
        default=None,
        flag_value="true",
        metavar="BOOL",
        help="List only namespaced resources if true, or only cluster-scoped resources if false.",
    ),
    group: str | None = cli.option(
        "--api-group", default=None, metavar="GROUP", help="List only resources of this API group."
    ),
    verbs: Sequence[str] = cli.option(
        "--verbs",
        multiple=True,
        commas=True,
        metavar="VERB,...",
        help="List only resources that have all of these verbs.",
    ),
    categories: Sequence[str] = cli.option(
        "--categories",
        multiple=True,
        commas=True,
        metavar="NAME,...",
        help="List only resources of all these categories.",
    ),
    order: str | None = cli.option(
        "--sort-by", type=cli.choice("name", "kind"), help="Sort by name or kind instead of by API group."
    ),
    output_format: str | None = cli.option(
        "-o",
        "--output",
        type=cli.choice("wide", "name"),
        help="Output format. The wide format adds verbs and categories.",
    ),
    no_headers: bool = cli.option("--no-headers", help="Do not print column headers."),
) -> None:
    """List the API resources that the server supports, with their short names."""
    preferred: dict[tuple[str, str], Resource] = {}
    for resource in sorted(await client.resources(), key=lambda item: priority(item.type.api_version.split("/")[-1])):
        preferred.setdefault((_group(resource), resource.plural), resource)
    needed = {*verbs} - {""}
    members = {*categories} - {""}
    resources = [
        resource
        for resource in preferred.values()
        if (namespaced is None or resource.namespaced == namespaced)
        and (group is None or _group(resource) == group)
        and needed <= {*_verbs(resource)}
        and members <= {*resource.categories}
    ]
    resources.sort(key=lambda resource: (_group(resource), resource.plural))
    if order:
        resources.sort(key=lambda resource: resource.plural if order == "name" else resource.type.kind)
    if output_format == "name":
        for resource in resources:
            cli.echo(f"{resource.plural}.{_group(resource)}" if _group(resource) else resource.plural)
        return
    wide = output_format == "wide"
    rows = [
        (
            resource.plural,
            ",".join(resource.short_names),
            resource.type.api_version,
            str(resource.namespaced).lower(),
            resource.type.kind,
            *([",".join(_verbs(resource)), ",".join(resource.categories)] if wide else []),
        )
        for resource in resources
    ]
    header = (*HEADER, "VERBS", "CATEGORIES") if wide else HEADER
    cli.echo(render(() if no_headers else header, rows), nl=False)


@cluster_command("api-versions")
async def api_versions(context: Context, client: Client) -> None:
    """List the API versions that the server supports, as GROUP/VERSION."""
    for version in sorted({resource.type.api_version for resource in await client.resources()}):
        cli.echo(version)
