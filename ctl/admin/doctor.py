"""Implements ``ctl doctor``, and the checks that ``ctl up`` runs before it starts a cluster."""

import sys
from typing import TYPE_CHECKING

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli
lazy from knarr.ctl.local.doctor import report
lazy from knarr.ctl.local.doctor.cgroups import session
lazy from knarr.ctl.local.doctor.checks import AT_STARTUP, OF_NAMESPACES, REPORTED, examine, is_obstacle
lazy from knarr.ctl.local.doctor.facts import Facts
lazy from knarr.ctl.local.doctor.finding import Check, Level, run_checks
lazy from knarr.ctl.local.host.rootless.apparmor import profile_text
lazy from knarr.ctl.local.host.rootless.isolation import alternative
lazy from knarr.ctl.local.state.errors import LocalClusterError

if TYPE_CHECKING:
    from knarr.ctl.local.state.cluster import LocalCluster


@cli.command()
def doctor(
    context: Context,
    output_format: str = cli.option(
        "-o", "--output", type=cli.choice("text", "json"), default="text", help="Output format."
    ),
    verbose: bool = cli.option("--verbose", help="In a terminal, also list the checks that found no problem."),
    apparmor_profile: bool = cli.option(
        "--apparmor-profile",
        help="Only print an AppArmor profile that allows knarr to create user namespaces, as on Ubuntu 24.04.",
    ),
) -> None:
    """Check whether this host can run a cluster, and suggest fixes for any problems.

    Changes nothing. Exits with code 1 if a problem prevents a cluster from running. For a user other than root,
    checks the requirements of a rootless cluster.
    """
    if apparmor_profile:
        cli.echo(profile_text(), nl=False)
        return
    results = examine(REPORTED, context.layout)
    if output_format == "json":
        cli.echo(report.as_json(results))
    elif sys.stdout.isatty():
        cli.inform(report.as_list(results, verbose))
    else:
        cli.echo(report.as_text(results))
    if not report.is_ready(results):
        raise Failure(1)


def check_host(cluster: LocalCluster, starts_node: bool) -> None:
    """Print warnings about what will not work in the cluster that is about to start.

    Raises LocalClusterError if the node is to be started, and could not run containers. A node that is already running,
    or whose pods use an external runtime, only gets warnings.
    """
    skipped = () if cluster.settings.isolation.needs_privileges else OF_NAMESPACES
    results = examine([check for check in AT_STARTUP if check.name not in skipped], cluster.layout, cluster.settings)
    obstacles = list(filter(is_obstacle, results))
    if obstacles and starts_node and not cluster.settings.runtime:
        lines = [report.obstacles(obstacles), "To start the cluster anyway, set KNARR_CHECK_HOST=no."]
        lines += [alternative()] if any(result.check == "place-rights" for result in obstacles) else []
        raise LocalClusterError("\n".join(lines))
    cli.echo(report.warnings(results), nl=False, err=True)


def note_logout(cluster: LocalCluster) -> None:
    """Print a note with the remedy if the cluster will stop when its user logs out."""
    for _, finding in run_checks([Check("", session)], Facts(cluster.layout, cluster.settings)):
        if finding.level is Level.NOTE and not finding.is_skipped:
            cli.echo(f"note: {finding.text}. To keep it running: {finding.remedy}", err=True)
