"""``ctl cluster-info``: prints the cluster's address."""

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli


@cluster_command("cluster-info")
async def cluster_info(context: Context, client: Client) -> None:
    """Check that the control plane responds, and print its address."""
    await client.version()
    url = client.server if client.is_http else f"{'https' if context.target().tls else 'http'}://{client.server}"
    if context.program.follows_kubeconfig:
        url = context.target().http or url
    cli.echo(f"Kubernetes control plane is running at {url}")
    if not client.is_http and not context.program.follows_kubeconfig:  # 'ctl status' shows ctl's choice of a cluster
        cli.echo("\nTo see all its components, use 'ctl status'.")
