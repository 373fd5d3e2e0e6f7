"""``ctl exec``: run a command in a container."""

from collections.abc import Sequence

from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.pods import container_of, resolve_pod
from knarr.ctl.lib.console.streams import exec_in
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli


@cluster_command("exec", in_loop=True)
async def exec_(
    context: Context,
    client: Client,
    stdin: bool = cli.option("-i", "--stdin", help="Pass stdin to the command."),
    tty: bool = cli.option("-t", "--tty", help="Allocate a terminal for the command."),
    container: str = cli.option(
        "-c", "--container", default="", help="Container name. Defaults to the pod's default or first container."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Print only the command's output."),
    pod_name: str = cli.argument(metavar="POD|TYPE/NAME"),
    words: Sequence[str] = cli.argument(nargs=-1, metavar="-- COMMAND [ARG...]"),
) -> None:
    """Run a command in a container: 'ctl exec POD -- ls /', 'ctl exec -it POD -- sh'. Exit code: the command's."""
    if not words:
        raise CtlError("you must specify at least one command for the container")
    pod = await resolve_pod(client, pod_name, context.current_namespace(), quiet=quiet)
    if pod.status.phase in ("Succeeded", "Failed"):
        raise CtlError(f"cannot exec into a container in a completed pod; current phase is {pod.status.phase}")
    code = await exec_in(client, pod, container_of(pod, container), list(words), stdin, tty)
    if code:
        cli.echo(f"command terminated with exit code {code}", err=True)
        raise Failure(code)
