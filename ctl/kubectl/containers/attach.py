"""``ctl attach``: connects to the streams of a container's main process."""

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.pods import container_of, resolve_pod
from knarr.ctl.lib.console.streams import attach_to
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli


@cluster_command(in_loop=True)
async def attach(
    context: Context,
    client: Client,
    pod_name: str = cli.argument(metavar="POD|TYPE/NAME"),
    stdin: bool = cli.option("-i", "--stdin", help="Pass stdin to the command."),
    tty: bool = cli.option("-t", "--tty", help="Allocate a TTY."),
    container: str = cli.option(
        "-c", "--container", default="", help="Container name. Defaults to the pod's default or first container."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Print only the container's output."),
) -> None:
    """Attach to the output of a running container, and with -i to its input."""
    pod = await resolve_pod(client, pod_name, context.current_namespace(), quiet=quiet)
    code = await attach_to(client, pod, container_of(pod, container), stdin, tty)
    if code:
        raise Failure(code)
