"""``ctl autoscale``: scales a workload automatically by the resource usage of its pods."""

from collections.abc import Sequence

from knarr.control.client import Client
from knarr.control.commands.apply import set_last_applied
from knarr.ctl.client.command import cluster_command, dry_run, filenames, output, save_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.generators import autoscaler
from knarr.ctl.client.objects.output import dry_run_note, echo_objects, parse_output
from knarr.ctl.client.objects.resources import apply_namespace, one_object
from knarr.ctl.client.objects.targets import requests_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


@cluster_command()
@filenames
@save_config
@dry_run
@output()
async def autoscale(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    files: Sequence[str],
    recursive: bool,
    saves: bool,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    least: int | None = cli.option("--min", metavar="N", help="Minimum number of replicas; default 1."),
    max_replicas: int = cli.option("--max", required=True, metavar="N", help="Maximum number of replicas."),
    cpu: str = cli.option(
        "--cpu",
        default="",
        metavar="TARGET",
        help="Target CPU usage per pod: a percentage of the request (default 80%), or an amount such as 500m.",
    ),
    cpu_percent: int | None = cli.option("--cpu-percent", metavar="N", help="Same as --cpu=N%."),
    memory: str = cli.option(
        "--memory",
        default="",
        metavar="TARGET",
        help="Target memory usage per pod: a percentage of the request, or an amount such as 200Mi.",
    ),
    name: str = cli.option("--name", default="", help="Name of the autoscaler. Defaults to the workload's name."),
) -> None:
    """Create an autoscaler for a workload: 'ctl autoscale deployment kubia --min=2 --max=5 --cpu=80%'."""
    if cpu and cpu_percent is not None:
        raise CtlError("--cpu-percent and --cpu are mutually exclusive")
    requests = requests_of(context, words, files, recursive)
    [(kind, target), *others] = [(request.kind, name) for request in requests for name in request.names] or [
        one_object(words)
    ]
    if others:
        raise CtlError("specify exactly one object, as TYPE NAME or TYPE/NAME")
    if "scale" not in kind.subresources:
        raise CtlError(f"a {kind.singular} cannot be scaled")
    namespace = requests[0].within(context.current_namespace())
    await client.get_scale(kind.message, target, namespace)
    targets = {"cpu": cpu or (f"{cpu_percent}%" if cpu_percent is not None else ""), "memory": memory}
    scaler = autoscaler(kind, target, name or target, least, max_replicas, targets)
    apply_namespace(scaler, namespace, False)
    if saves:
        set_last_applied(scaler)
    stored = scaler if dry_run == "client" else await client.create(scaler, dry_run=dry_run == "server")
    cli.echo(echo_objects(parse_output(output_format), [stored], "autoscaled", dry_run_note(dry_run)), nl=False)
