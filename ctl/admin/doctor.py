"""``ctl doctor``, and the warnings of ``ctl up`` before it starts a cluster."""

from typing import TYPE_CHECKING

from ctl.client.context import Context
from ctl.lib.errors import Failure
from ctl.lib.parsing import cli

if TYPE_CHECKING:
    from ctl.local.state.cluster import LocalCluster


@cli.command()
def doctor(
    context: Context,
    output_format: str = cli.option(
        "-o", "--output", type=cli.choice("text", "json"), default="text", help="Output format."
    ),
) -> None:
    """Check whether this host can run a cluster, and suggest fixes for any problems.

    Changes nothing. Exits with code 1 if a problem prevents a cluster from running. For a user other than root,
    checks the requirements of a rootless cluster.
    """
    from ctl.local.doctor import report
    from ctl.local.doctor.checks import CHECKS
    from ctl.local.doctor.facts import Facts
    from ctl.local.doctor.finding import run_checks

    results = run_checks(CHECKS, Facts(context.layout))
    cli.echo(report.as_json(results) if output_format == "json" else report.as_text(results))
    if not report.is_ready(results):
        raise Failure(1)


def warn(cluster: "LocalCluster") -> None:
    """Print warnings about what will not work in the cluster that is about to start. Runs only the quick checks."""
    from ctl.local.doctor import report
    from ctl.local.doctor.checks import QUICK
    from ctl.local.doctor.facts import Facts
    from ctl.local.doctor.finding import run_checks

    cli.echo(report.warnings(run_checks(QUICK, Facts(cluster.layout, cluster.settings))), nl=False, err=True)
