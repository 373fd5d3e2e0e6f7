"""``ctl container ps`` and ``port``: list containers, and their published ports."""

import json
import re
import time
from datetime import datetime
from itertools import compress
from typing import Any

from ctl.container.containers import Container, choose
from ctl.container.errors import DaemonError
from ctl.container.group import container_command
from ctl.container.node import Node
from ctl.container.pausing import is_frozen
from ctl.container.spec import command_line, shown_command
from ctl.container.state import ports_text, since, state_of, status_text
from ctl.cri.show import human_duration, human_size
from ctl.errors import fail
from ctl.image.contract import pb as images_pb
from ctl.parsing import cli
from ctl.printing import rows
from knarr.rpc.calls import CallFailed, failure_of

COMMAND_CHARACTERS = 20
UP = ("running", "paused", "restarting")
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
    *(
        "id",
        "name",
        "label",
        "status",
        "ancestor",
        "exited",
        "before",
        "since",
        "volume",
        "network",
        "publish",
        "expose",
    ),
    *("health", "is-task"),
)
STATES = ("created", "running", "paused", "restarting", "removing", "exited", "dead")


@container_command("ps", is_listing=True)
@cli.option("-a", "--all", "every", is_flag=True, help="Show all containers, not only running ones.")
@cli.option("-q", "--quiet", is_flag=True, help="Show only IDs.")
@cli.option("-f", "--filter", "filters", multiple=True, metavar="KEY=VALUE", help=f"{', '.join(FILTERS)}; repeatable.")
@cli.option("--format", "form", default="", metavar="TEMPLATE", help="table, json, or a Go template.")
@cli.option("-n", "--last", type=int, default=-1, metavar="N", help="Show the N newest containers of any state.")
@cli.option("-l", "--latest", is_flag=True, help="Show the newest container of any state.")
@cli.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
@cli.option("-s", "--size", "sizes", is_flag=True, help="Show file sizes.")
async def ps(
    node: Node,
    every: bool,
    quiet: bool,
    filters: tuple[str, ...],
    form: str,
    last: int,
    latest: bool,
    no_trunc: bool,
    sizes: bool,
) -> None:
    """List containers, newest first."""
    wanted = parse_filters(filters)
    last = 1 if latest else last
    every = every or last >= 0 or bool({"status", "exited"} & wanted.keys())
    containers = [c for c in await node.tidy() if every or c.is_running or c.spec.restart]
    described = [await describe(node, container, no_trunc, sizes or "Size" in form) for container in containers]
    up = [every or row["State"] in UP for row in described]
    containers, described = [*compress(containers, up)], [*compress(described, up)]
    bounds = await _bounds(node, wanted)
    chosen = [
        row for container, row in zip(containers, described, strict=True) if matches(container, row, wanted, bounds)
    ]
    chosen = chosen[:last] if last >= 0 else chosen
    cli.echo(shown(chosen, form, quiet, sizes), nl=False)


def shown(described: list[dict[str, Any]], form: str, quiet: bool, sizes: bool) -> str:
    """Pure: ids, JSON lines, a template's text, or the table."""
    if quiet:
        return "".join(f"{row['ID']}\n" for row in described)
    return rows.shown([_public(row) for row in described], form, {**COLUMNS, "Size": "SIZE"} if sizes else COLUMNS)


def _public(row: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in row.items() if not name.startswith("_")}


async def describe(node: Node, container: Container, full: bool, sized: bool = False) -> dict[str, Any]:
    """A container's row, with docker's names for the fields."""
    spec = container.spec
    status, info = await node.status(container) if container.cri_id else (None, {})
    state = state_of(container, status, container.is_running and is_frozen(info.get("cgroup", "")))
    command = shown_command(command_line(spec, await image_config(node, spec.image_id)))
    if not full and len(command) > COMMAND_CHARACTERS:
        command = command[: COMMAND_CHARACTERS - 1] + "…"
    return {
        "ID": spec.id if full else spec.id[:12],
        "Image": spec.image,
        "Command": json.dumps(command, ensure_ascii=False),
        "CreatedAt": f"{datetime.fromtimestamp(spec.created_ns // 10**9).astimezone():%Y-%m-%d %H:%M:%S %z %Z}",
        "RunningFor": f"{human_duration(since(spec.created_ns))} ago",
        "Ports": ports_text(spec, container.is_running),
        "State": state,
        "Status": status_text(state, status),
        "Size": await _sizes(node, container) if sized else "0B",
        "Names": spec.name,
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(spec.labels.items())),
        "Mounts": ",".join(mount.name or mount.source for mount in spec.mounts if mount.kind != "tmpfs"),
        "LocalVolumes": str(sum(mount.kind == "volume" for mount in spec.mounts)),
        "Networks": spec.network,
        "Platform": None,
        "_status": status,
    }


async def image_config(node: Node, image_id: str) -> dict[str, Any]:
    """The config of the OCI image; empty when the image is gone."""
    try:
        answer = await node.images.Inspect(images_pb.InspectRequest(image=image_id))
    except Exception as err:
        failure = failure_of(err)
        if failure is None or failure.code != "NOT_FOUND":
            raise
        return {}
    config: dict[str, Any] = json.loads(answer.config).get("config") or {}
    return config


async def _sizes(node: Node, container: Container) -> str:
    """``5B (virtual 4.63MB)``: its own layer, and that with the image."""
    own = await written_bytes(node, container)
    try:
        image = (await node.images.Inspect(images_pb.InspectRequest(image=container.spec.image_id))).image.size_bytes
    except CallFailed:  # it is gone
        image = 0
    return f"{human_size(own, 3)} (virtual {human_size(own + image, 3)})"


async def written_bytes(node: Node, container: Container) -> int:
    """How much a container has written to its own layer."""
    from protos.cri import runtime_pb2 as pb

    if not container.cri_id:
        return 0
    stats = (await node.cri.ContainerStats(pb.ContainerStatsRequest(container_id=container.cri_id))).stats
    return int(stats.writable_layer.used_bytes.value)


def parse_filters(texts: tuple[str, ...]) -> dict[str, list[str]]:
    """Pure: the values of each key. Raises CtlError for an unknown key."""
    filters: dict[str, list[str]] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if key not in FILTERS or not equals:
            fail(f"invalid filter '{text}': KEY=VALUE is expected, KEY one of {', '.join(FILTERS)}")
        if key == "status" and value not in STATES:
            fail(f"invalid filter '{text}': a status is one of {', '.join(STATES)}")
        filters.setdefault(key, []).append(value)
    return filters


async def _bounds(node: Node, wanted: dict[str, list[str]]) -> tuple[int, int]:
    """(created after, created before) in nanoseconds."""
    names = [name for key in ("since", "before") for name in wanted.get(key, ())]
    if not names:
        return 0, time.time_ns()
    containers = await node.containers()
    after = [choose(containers, name).spec.created_ns for name in wanted.get("since", ())]
    before = [choose(containers, name).spec.created_ns for name in wanted.get("before", ())]
    return max(after, default=0), min(before, default=time.time_ns())


def matches(container: Container, row: dict[str, Any], wanted: dict[str, list[str]], bounds: tuple[int, int]) -> bool:
    """Pure: whether a container meets the filters: of each key one value has to match, of labels all."""
    spec = container.spec
    status = row["_status"]
    labels = {f"{key}={value}" for key, value in spec.labels.items()} | set(spec.labels)
    code = str(status.exit_code) if status is not None and row["State"] == "exited" else None
    ports = {text for port in spec.ports for text in (str(port.host_port), f"{port.host_port}/{port.protocol}")}
    exposed = {*spec.exposed, *(port.inside for port in spec.ports)}
    volumes = {word for mount in spec.mounts for word in (mount.name, mount.source, mount.target)}
    images = {spec.image, f"{spec.image}:latest", spec.image_id, spec.image_id.removeprefix("sha256:")[:12]}
    tests = {
        "id": lambda value: spec.id.startswith(value),
        "name": lambda value: re.search(value.replace("^/", "^"), spec.name) is not None,
        "status": lambda value: row["State"] == value,
        "ancestor": lambda value: value in images,
        "exited": lambda value: value == code,
        "volume": lambda value: value in volumes,
        "network": lambda value: value == spec.network,
        "publish": lambda value: value in ports,
        "expose": lambda value: (value if "/" in value else f"{value}/tcp") in exposed,
        "health": lambda value: value == "none",  # there are no health checks
        "is-task": lambda value: value.lower() in ("false", "0"),  # there is no swarm
    }
    return (
        bounds[0] < spec.created_ns < bounds[1]
        and all(label in labels for label in wanted.get("label", ()))
        and all(any(test(value) for value in wanted[key]) for key, test in tests.items() if key in wanted)
    )


@container_command("port")
@cli.argument("name", metavar="CONTAINER")
@cli.argument("inside", default="", metavar="[PORT[/PROTO]]")
async def port(node: Node, name: str, inside: str) -> None:
    """List the ports that are published, or where one is."""
    container = await node.find(name)
    wanted = inside if "/" in inside or not inside else f"{inside}/tcp"
    ports = [p for p in container.spec.ports if container.is_running and wanted in ("", p.inside)]
    if wanted and not ports:
        raise DaemonError(f"No public port '{wanted}' published for {name}")
    for published in ports:
        where = f"{published.host_ip or '0.0.0.0'}:{published.host_port}"
        cli.echo(where if wanted else f"{published.inside} -> {where}")
