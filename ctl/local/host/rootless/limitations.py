"""Tells the user what a new cluster cannot do without root or without namespaces."""

from knarr.ctl.lib.console.details import shows_details
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host.rootless import cgroup, id_mapping
from knarr.ctl.local.host.rootless.namespaces import read_record
from knarr.ctl.local.state.isolation import current_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.linux.host_access import SHIFT


def print_limitations(layout: Layout, emulates_ids: bool = True) -> None:
    """Print the limitations of a cluster that lacks root or namespaces, and how to lift them."""
    if note := current_isolation().limitations:
        cli.echo(f"note: {note} 'ctl doctor' has the fix.", err=True)
        return
    if not layout.rootless.exists():
        return
    record = read_record(layout)
    if not shows_details():
        users = "the users of containers are emulated" if emulates_ids else "all containers share one user ID"
        limitations = [] if record.ranges else [users]
        if not record.has_cgroup:
            limitations.append("CPU limits are not enforced")
        if limitations:
            cli.echo(f"note: Without root, {' and '.join(limitations)}. 'ctl doctor' has the fix.", err=True)
        return
    lines = ["This cluster runs without root, in its own network (docs/operate/rootless.md)."]
    lines.append(
        f"Load balancers are published on localhost. If this host reserves a port for root, it is shifted by {SHIFT}, "
        f"so port 80 is published as {SHIFT + 80}."
    )
    if not record.ranges:
        lines.append(f"On this host, all containers and their files have one user ID. For more, {id_mapping.remedy()}.")
    if not record.ranges and emulates_ids:
        lines.append(
            "knarr emulates the users of containers, which slows down file access and does not confine hostile code. "
            "With 'ctl up --no-id-emulation', changes of users and owners fail instead."
        )
    if not record.has_cgroup:
        lines.append(f"Limits are best effort: memory is monitored, CPU is not limited. For cgroups, {cgroup.REMEDY}.")
    cli.echo("\n".join(f"note: {line}" for line in lines), err=True)
