"""``ctl container ps``, ``port`` and ``inspect``: list containers, their published ports, and their details."""

import json
from datetime import datetime
from typing import Any

from ctl.container.engine import Client, path_of
from ctl.container.errors import DaemonError
from ctl.container.group import engine_command, names_of, show_documents
from ctl.container.prompts import parse_filters
from ctl.cri.show import ago, human_size
from ctl.parsing import cli
from ctl.parsing.flags import warn_ignored
from ctl.printing import rows

COMMAND_CHARACTERS = 20
COLUMNS = {
    "ID": "CONTAINER ID",
    "Image": "IMAGE",
    "Command": "COMMAND",
    "RunningFor": "CREATED",
    "Status": "STATUS",
    "Ports": "PORTS",
    "Names": "NAMES",
}
FILTERS = (
    *("id", "name", "label", "status", "ancestor", "exited", "before", "since", "volume", "network", "publish"),
    *("expose", "health", "is-task"),
)
OMITTED: dict[str, dict[str, Any]] = {
    "Config": {"StopSignal": "", **dict.fromkeys(("ExposedPorts", "Healthcheck", "OnBuild", "StopTimeout"))},
    "HostConfig": dict.fromkeys(("Init", "Mounts", "Sysctls", "Tmpfs")),
    "State": {"Health": None},
}
"""The fields that the API omits when they are unset. A template may still refer to them."""


@engine_command("ps", is_listing=True)
@cli.option("-a", "--all", "every", is_flag=True, help="Show all containers, not only running ones.")
@cli.option("-q", "--quiet", is_flag=True, help="Show only IDs.")
@cli.option("-f", "--filter", "filters", multiple=True, metavar="KEY=VALUE", help=f"{', '.join(FILTERS)}; repeatable.")
@cli.option("--format", "form", default="", metavar="TEMPLATE", help="table, json, or a Go template.")
@cli.option("-n", "--last", type=int, default=-1, metavar="N", help="Show the N newest containers of any state.")
@cli.option("-l", "--latest", is_flag=True, help="Show the newest container of any state.")
@cli.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
@cli.option("-s", "--size", "sizes", is_flag=True, help="Show file sizes.")
def ps(client: Client, filters: tuple[str, ...], form: str, sizes: bool, **given: Any) -> None:
    """List containers, newest first."""
    parsed = parse_filters(filters, FILTERS)
    warn_ignored("with --quiet", {"--format": form and given["quiet"]})
    last = 1 if given["latest"] else given["last"]
    every = given["every"] or last >= 0 or "exited" in parsed
    containers = client.get("/containers/json", all=every, size=sizes or "Size" in form, filters=parsed)
    records = [row_of(container, given["no_trunc"]) for container in (containers[:last] if last >= 0 else containers)]
    columns = {**COLUMNS, "Size": "SIZE"} if sizes else COLUMNS
    cli.echo(rows.format_rows(records, "{{.ID}}" if given["quiet"] else form, columns), nl=False)


def row_of(container: dict[str, Any], full: bool = False) -> dict[str, Any]:
    """Pure, except for the clock: the row of a listed container, with docker's field names."""
    command, mounts = container["Command"], container["Mounts"] or []
    if not full and len(command) > COMMAND_CHARACTERS:
        command = command[: COMMAND_CHARACTERS - 1] + "…"
    size = human_size(container.get("SizeRw") or 0, 3)
    if container.get("SizeRootFs"):
        size += f" (virtual {human_size(container['SizeRootFs'], 3)})"
    return {
        "ID": container["Id"] if full else container["Id"][:12],
        "Image": container["Image"],
        "Command": json.dumps(command, ensure_ascii=False),
        "CreatedAt": f"{datetime.fromtimestamp(container['Created']).astimezone():%Y-%m-%d %H:%M:%S %z %Z}",
        "RunningFor": ago(container["Created"] * 10**9),
        "Ports": ports_text(container["Ports"] or []),
        "State": container["State"],
        "Status": container["Status"],
        "Size": size,
        "Names": name_of(container),
        "Labels": ",".join(f"{key}={value}" for key, value in sorted((container["Labels"] or {}).items())),
        "Mounts": ",".join(mount.get("Name") or mount["Source"] for mount in mounts if mount["Type"] != "tmpfs"),
        "LocalVolumes": str(sum(mount["Type"] == "volume" for mount in mounts)),
        "Networks": ",".join(container["NetworkSettings"]["Networks"] or ()),
        "Platform": None,
    }


def name_of(container: dict[str, Any]) -> str:
    """Pure: the name of a listed container. Its other names are those of links to it."""
    return str(min(container["Names"], key=lambda name: name.count("/"))[1:])


def ports_text(ports: list[dict[str, Any]]) -> str:
    """Pure: ``0.0.0.0:8080->8080/tcp, 9000/tcp``."""
    ports = sorted(ports, key=lambda p: (not p.get("PublicPort"), p["Type"], p["PrivatePort"], p.get("IP", "")))
    return ", ".join(
        (f"{_address(p['IP'], p['PublicPort'])}->" if p.get("PublicPort") else "") + f"{p['PrivatePort']}/{p['Type']}"
        for p in ports
    )


def _address(ip: str, number: int | str) -> str:
    return f"[{ip}]:{number}" if ":" in ip else f"{ip}:{number}"


@engine_command("port")
@cli.argument("name", metavar="CONTAINER")
@cli.argument("inside", default="", metavar="[PORT[/PROTO]]")
def port(client: Client, name: str, inside: str) -> None:
    """List a container's port mappings, or the mapping of one port."""
    ports = client.get(f"{path_of(name)}/json")["NetworkSettings"]["Ports"] or {}
    requested = inside if "/" in inside or not inside else f"{inside}/tcp"
    if requested and not ports.get(requested):
        raise DaemonError(f"No public port '{requested}' published for {name}")
    for key in [requested] if requested else ports:
        for binding in ports[key] or ():
            address = _address(binding["HostIp"], binding["HostPort"])
            cli.echo(address if requested else f"{key} -> {address}")


@engine_command("inspect")
@names_of
@cli.option("-f", "--format", "form", default="", metavar="TEMPLATE", help="json, or a Go template.")
@cli.option("-s", "--size", "sizes", is_flag=True, help="Include file sizes.")
def inspect(client: Client, names: tuple[str, ...], form: str, sizes: bool) -> None:
    """Display details of containers as docker's JSON. The Knarr field identifies the pod and the CRI container."""

    def fetch(name: str) -> Any:
        document = client.get(f"{path_of(name)}/json", size=sizes)
        for part, fields in OMITTED.items():
            document[part] |= {field: value for field, value in fields.items() if field not in document[part]}
        return document

    show_documents(names, fetch, form, "Error")
