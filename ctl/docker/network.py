"""``ctl container network``: docker's commands for networks."""

from ipaddress import ip_network
from typing import Any

from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import preference, with_prune_filters
from knarr.ctl.docker.command import engine_command, for_each, show_documents, with_template
from knarr.ctl.docker.flags import parse_pairs
from knarr.ctl.docker.prompts import confirm, parse_filters
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import docker_format
from knarr.ctl.lib.printing.docker_structs import decode_time

COLUMNS = {"ID": "NETWORK ID", "Name": "NAME", "Driver": "DRIVER", "Scope": "SCOPE"}
FILTERS = ("dangling", "driver", "id", "label", "name", "scope", "type")
PRUNE_FILTERS = ("label", "label!", "until")
FILTER_HELP, PRUNE_FILTER_HELP = (f"Filter by {', '.join(names)}; repeatable." for names in (FILTERS, PRUNE_FILTERS))
Texts = tuple[str, ...]


@engine_command("create")
@cli.option("--aux-address", "reserved", multiple=True, metavar="NAME=IP", help="Reserve this address.")
@cli.option("--internal", is_flag=True, help="Block external access, except to and from the host.")
@cli.option("--ipv6", is_flag=True, help="Also assign IPv6 addresses to containers.")
@cli.option("--attachable", is_flag=True, help="No effect: containers can always be connected.")
@cli.option("--label", "labels", multiple=True, metavar="NAME[=VALUE]", help="Set a label.")
@cli.option("-d", "--driver", default="bridge", metavar="bridge", help="Network driver; only 'bridge' is supported.")
@cli.option("-o", "--opt", "options", multiple=True, metavar="KEY=VALUE", help="An option of Docker's bridge driver.")
def create(
    client: Client,
    name: str = cli.argument(metavar="NETWORK"),
    subnets: Texts = cli.option(
        "--subnet", multiple=True, commas=True, metavar="CIDR", help="Subnet of the network; default: a free range."
    ),
    ranges: Texts = cli.option(
        "--ip-range", multiple=True, commas=True, metavar="CIDR", help="Allocate addresses only from this range."
    ),
    gateways: Texts = cli.option(
        "--gateway", multiple=True, commas=True, metavar="IP", help="The host's address in the subnet."
    ),
    **options: Any,
) -> None:
    """Create a network, and print its id."""
    request = {
        "Name": name,
        "Driver": options["driver"],
        "IPAM": {"Config": pools(subnets, ranges, gateways, parse_pairs(options["reserved"], "--aux-address"))},
        "Internal": options["internal"],
        "EnableIPv6": options["ipv6"],
        "Attachable": options["attachable"],
        "Labels": parse_pairs(options["labels"], "--label"),
        "Options": parse_pairs(options["options"], "--opt"),
    }
    created = client.create("/networks/create", request)
    if created.get("Warning"):
        cli.echo(f"WARNING: {created['Warning']}", err=True)
    cli.echo(created["Id"])


def pools(subnets: Texts, ranges: Texts, gateways: Texts, reserved: dict[str, str]) -> list[dict[str, Any]]:
    """Build the IPAM configuration by assigning each IP range and address to its subnet. Raises CtlError."""
    by_subnet: dict[str, dict[str, Any]] = {subnet: {"Subnet": subnet} for subnet in subnets}

    def pool_of(text: str, flag: str) -> dict[str, Any]:
        try:
            first = ip_network(text, strict=False)[0]
            return next(pool for subnet, pool in by_subnet.items() if first in ip_network(subnet, strict=False))
        except ValueError, StopIteration:
            fail(f"no matching subnet for {flag} {text}: add a --subnet that contains it")

    for text in ranges:
        pool_of(text, "--ip-range")["IPRange"] = text
    for text in gateways:
        pool_of(text, "--gateway")["Gateway"] = text
    for name, text in reserved.items():
        pool_of(text, "--aux-address").setdefault("AuxiliaryAddresses", {})[name] = text
    return list(by_subnet.values())


@engine_command("ls", is_listing=True)
def ls(
    client: Client,
    quiet: bool = cli.option("-q", "--quiet", help="Show only IDs."),
    no_trunc: bool = cli.option("--no-trunc", help="Do not truncate IDs."),
    filters: Texts = cli.option("-f", "--filter", multiple=True, metavar="KEY=VALUE", help=FILTER_HELP),
    form: str = cli.option(
        "--format", default="", metavar="TEMPLATE", help="Output format: table, json, or a Go template."
    ),
) -> None:
    """List networks."""
    records = [
        {
            "ID": item["Id"] if no_trunc else item["Id"][:12],
            **{name: item[name] for name in ("Name", "Driver", "Scope")},
            "CreatedAt": str(decode_time(item["Created"])),
            "IPv4": str(item.get("EnableIPv4", True)).lower(),
            "IPv6": str(item["EnableIPv6"]).lower(),
            "Internal": str(item["Internal"]).lower(),
            "Labels": docker_format.LabelText(item["Labels"]),
        }
        for item in client.list_networks(filters=parse_filters(filters, FILTERS))
    ]
    records.sort(key=lambda row: row["Name"])
    form = form or ("{{.ID}}" if quiet else preference("networksFormat"))
    cli.echo(docker_format.format_rows(records, form, COLUMNS), nl=False)


@engine_command("inspect")
@with_template
def inspect(
    client: Client,
    form: str,
    names: Texts = cli.argument(nargs=-1, required=True, metavar="NETWORK..."),
) -> None:
    """Display details of networks and their running containers, as docker's JSON."""
    show_documents(names, lambda name: (client.get(f"/networks/{name}"), "Network"), form)


@engine_command("connect")
@cli.option("--ip", default="", metavar="IP", help="IPv4 address; the network needs a --subnet.")
@cli.option("--ip6", default="", metavar="IP", help="IPv6 address.")
@cli.option(
    "--gw-priority",
    "priority",
    type=int,
    default=0,
    metavar="N",
    help="Gateway priority. The network with the highest priority provides the default route.",
)
def connect(
    client: Client,
    name: str = cli.argument(metavar="NETWORK"),
    container: str = cli.argument(metavar="CONTAINER"),
    aliases: Texts = cli.option(
        "--alias", multiple=True, commas=True, metavar="NAME", help="Add a network alias for the container."
    ),
    links: Texts = cli.option(
        "--link", multiple=True, metavar="CONTAINER:ALIAS", help="Add an alias for another container."
    ),
    **options: Any,
) -> None:
    """Connect a running or stopped container to a network."""
    addresses = {"IPv4Address": options["ip"], "IPv6Address": options["ip6"]}
    endpoint = {"Aliases": aliases, "Links": links, "IPAMConfig": addresses, "GwPriority": options["priority"]}
    client.post(f"/networks/{name}/connect", {"Container": container, "EndpointConfig": endpoint})


@engine_command("disconnect")
@cli.Implied("-f", "--force", is_flag=True, help="Accepted for compatibility; a disconnect never needs force.")
def disconnect(
    client: Client,
    force: bool,
    name: str = cli.argument(metavar="NETWORK"),
    container: str = cli.argument(metavar="CONTAINER"),
) -> None:
    """Disconnect a container from a network."""
    client.post(f"/networks/{name}/disconnect", {"Container": container, "Force": force})


@engine_command("rm")
def rm(
    client: Client,
    names: Texts = cli.argument(nargs=-1, required=True, metavar="NETWORK..."),
    force: bool = cli.option("-f", "--force", help="Ignore missing networks."),
) -> None:
    """Remove networks that have no running container."""

    def remove(name: str) -> None:
        try:
            client.delete(f"/networks/{name}")
            cli.echo(name)
        except DaemonError as err:
            if not (force and err.status == 404):
                raise

    for_each(names, remove)


@engine_command("prune")
def prune(
    client: Client,
    filters: Texts = cli.option("--filter", multiple=True, metavar="KEY=VALUE", help=PRUNE_FILTER_HELP),
    force: bool = cli.option("-f", "--force", help="Do not ask for confirmation."),
) -> None:
    """Remove all networks that have no running container."""
    parsed = parse_filters(with_prune_filters(filters), PRUNE_FILTERS)
    if not (force or confirm("This will remove all custom networks not used by at least one container.")):
        return
    if removed := client.prune("networks", filters=parsed)["NetworksDeleted"]:
        cli.echo("Deleted Networks:\n" + "\n".join(removed) + "\n")
