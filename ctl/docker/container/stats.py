"""``ctl container stats`` and ``top``: show the resource usage of containers, and their processes."""

import time
from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from knarr.ctl.client.engine.api import Client, path_of
from knarr.ctl.client.engine.container_rows import name_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import preference
from knarr.ctl.docker.command import engine_command
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.docker_format import format_rows, table
from knarr.formats.units import human_size

if TYPE_CHECKING:
    from knarr.containers.docker_responses import Stats

CLEAR_SCREEN = "\033[2J\033[H"
SAMPLE_S = 0.5
COLUMNS = {
    "ID": "CONTAINER ID",
    "Name": "NAME",
    "CPUPerc": "CPU %",
    "MemUsage": "MEM USAGE / LIMIT",
    "MemPerc": "MEM %",
    "NetIO": "NET I/O",
    "BlockIO": "BLOCK I/O",
    "PIDs": "PIDS",
}
UNKNOWN = "-- / --"


@engine_command("stats")
def stats(
    client: Client,
    names: tuple[str, ...] = cli.argument(nargs=-1, metavar="[CONTAINER...]"),
    every: bool = cli.option("-a", "--all", help="Show all containers, not only running ones."),
    no_stream: bool = cli.option("--no-stream", help="Print once, and exit."),
    no_trunc: bool = cli.option("--no-trunc", help="Do not truncate IDs."),
    form: str = cli.option("--format", default="", metavar="TEMPLATE", help="Output format: json, or a Go template."),
) -> None:
    """Display a live stream of container resource usage."""
    print_stats(client, names, every, no_stream, no_trunc, form)


def print_stats(
    client: Client,
    names: Sequence[str],
    every: bool,
    no_stream: bool,
    no_trunc: bool,
    form: str,
    labels: Sequence[str] = (),
) -> None:
    """Print the usage of the named containers, or else of those that have the ``labels``."""
    form = form or preference("statsFormat")
    now = _samples(client, names, every, labels)
    while True:
        time.sleep(SAMPLE_S)
        before, now = now, _samples(client, names, every, labels)
        rows = [usage_row(before.get(name, sample), sample, no_trunc) for name, sample in now.items()]
        cli.echo("" if no_stream else CLEAR_SCREEN, nl=False, raw=True)
        cli.echo(format_rows(rows, form, COLUMNS), nl=False)
        if no_stream:
            return


def _samples(client: Client, names: Sequence[str], every: bool, labels: Sequence[str]) -> dict[str, Stats]:
    if names:
        selected = [
            (info["Id"], info["Name"][1:]) for info in (client.inspect_container(path_of(name)) for name in names)
        ]
    else:
        listed = client.list_containers(all=every, filters={"label": labels} if labels else None)
        selected = [(container["Id"], name_of(container)) for container in listed]
    samples: dict[str, Stats] = {}
    for id_, name in selected:
        try:
            samples[id_] = {**client.stats(f"/containers/{id_}"), "id": id_, "name": name}
        except DaemonError as err:
            if err.status != 404:  # 404: it has just been removed
                raise
    return samples


def usage_row(before: Stats, now: Stats, full: bool = False) -> dict[str, str]:
    """Compute a container's ``docker stats`` row from two consecutive samples."""
    shown_id = now["id"] if full else now["id"][:12]
    memory = now["memory_stats"]
    row = dict.fromkeys(COLUMNS, "--") | dict.fromkeys(("MemUsage", "NetIO", "BlockIO"), UNKNOWN)
    row |= {"ID": shown_id, "Container": shown_id, "Name": now["name"]}
    if not memory.get("limit"):  # it is not running
        return row
    details = memory.get("stats") or {}
    used = max(memory["usage"] - details.get("total_inactive_file", details.get("inactive_file", 0)), 0)
    elapsed_s = (datetime.fromisoformat(now["read"]) - datetime.fromisoformat(before["read"])).total_seconds()
    cpu_ns = now["cpu_stats"]["cpu_usage"]["total_usage"] - before["cpu_stats"]["cpu_usage"]["total_usage"]
    networks = (now.get("networks") or {}).values()
    blocks = now["blkio_stats"].get("io_service_bytes_recursive") or []
    traffic = sum(device["rx_bytes"] for device in networks), sum(device["tx_bytes"] for device in networks)
    disk = [sum(entry["value"] for entry in blocks if entry["op"].lower() == op) for op in ("read", "write")]
    return row | {
        "CPUPerc": f"{max(cpu_ns, 0) / elapsed_s / 1e7 if elapsed_s > 0 else 0:.2f}%",
        "MemUsage": f"{human_size(used, binary=True)} / {human_size(memory['limit'], binary=True)}",
        "MemPerc": f"{100 * used / memory['limit']:.2f}%",
        "NetIO": " / ".join(human_size(size, 3) for size in traffic),
        "BlockIO": " / ".join(human_size(size, 3) for size in disk),
        "PIDs": str(now["pids_stats"].get("current", 0)),
    }


@engine_command("top", options_first=True)
def top(
    client: Client,
    name: str = cli.argument(metavar="CONTAINER"),
    options: tuple[str, ...] = cli.argument(nargs=-1, metavar="[PS OPTIONS]"),
) -> None:
    """Show a container's processes with their host PIDs. Options are passed to the host's ps."""
    response = client.list_processes(path_of(name), ps_args=" ".join(options))
    cli.echo(table([response["Titles"], *(response["Processes"] or ())]), nl=False)
