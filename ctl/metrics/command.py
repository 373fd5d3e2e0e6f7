"""``ctl metrics``: prints the metrics of this host's components, or configurations for Prometheus and Grafana."""

import json
from urllib.error import URLError
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.local.host.clients import store_tls
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.metrics.targets import scrape_config, targets
lazy from knarr.ctl.metrics.dashboard import dashboard

TIMEOUT_S = 10.0


@cli.command()
def metrics(
    context: Context,
    component: str = cli.argument(default=""),
    prometheus: bool = cli.option("--prometheus", help="Print a Prometheus configuration that scrapes all components."),
    grafana: bool = cli.option("--grafana", help="Print a Grafana dashboard for these metrics."),
) -> None:
    """Print the metrics of all components of this host, or of one, in Prometheus' text format."""
    if component:
        refuse_with("a component", {"--prometheus": prometheus, "--grafana": grafana})
    if grafana:
        refuse_with("--grafana", {"--prometheus": prometheus})
        return cli.echo(json.dumps(dashboard(), indent=2))
    layout = context.layout
    endpoints = [*targets(components(LocalCluster.load(layout)))]
    if prometheus:
        return cli.echo(scrape_config(endpoints, layout.admin_tls(), store_tls(layout)), nl=False)
    selected = [target for target in endpoints if component in ("", target.component)]
    if not selected:
        raise CtlError(
            f"no component {component!r} has metrics: use one of {', '.join({e.component: 0 for e in endpoints})}"
        )
    failed = False
    for target in selected:
        tls = (store_tls(layout) if target.job == "store" else layout.admin_tls()).client_context(("http/1.1",))
        cli.echo(f"# {target.component}: {target.url}")
        try:
            direct = build_opener(ProxyHandler({}), HTTPSHandler(context=tls))  # a proxy cannot reach this host
            with direct.open(target.url, timeout=TIMEOUT_S) as response:
                cli.echo(response.read().decode())
        except (URLError, TimeoutError) as err:
            cli.echo(f"{target.component} does not respond: {err}", err=True)
            failed = True
    if failed:
        raise Failure(1)
    return None
