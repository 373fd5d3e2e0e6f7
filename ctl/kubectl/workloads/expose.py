"""``ctl expose``: creates a service for the pods of a controller, pod or service."""

from collections.abc import Sequence

from knarr.containers.leniencies import WARNING, Leniency
from knarr.control.client import Client
from knarr.control.commands.apply import set_last_applied
from knarr.ctl.client.command import cluster_command, dry_run, filenames, output, save_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.generators import SERVICE_TYPES, parse_pairs, service
from knarr.ctl.client.objects.manifests import read_objects
from knarr.ctl.client.objects.output import dry_run_note, echo_objects, parse_output
from knarr.ctl.client.objects.resources import apply_namespace, one_object
from knarr.ctl.kubectl.common.local_patch import apply_patch
from knarr.ctl.kubectl.workloads.run import override_options
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


@cluster_command()
@override_options
@filenames
@save_config
@dry_run
@output()
async def expose(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    overrides: str,
    override_type: str,
    files: Sequence[str],
    recursive: bool,
    saves: bool,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE NAME"),
    name: str = cli.option("--name", default="", help="Name of the service. Defaults to the exposed object's name."),
    type_: str | None = cli.option(
        "--type", type=cli.choice(*SERVICE_TYPES), help="Type of the service; default ClusterIP."
    ),
    ports: Sequence[int] = cli.option(
        "--port",
        type=int,
        multiple=True,
        commas=True,
        metavar="N",
        help="Port of the service. Defaults to the exposed object's ports.",
    ),
    target_port: str = cli.option(
        "--target-port",
        default="",
        metavar="PORT",
        help="Port of the pods, by number or name. Defaults to the service's port.",
    ),
    protocol: str | None = cli.option(
        "--protocol", type=cli.choice("TCP", "UDP", "SCTP"), help="Protocol; default TCP."
    ),
    selector: str = cli.option(
        "--selector",
        default="",
        metavar="KEY=VALUE,...",
        help="Label selector of the pods. Defaults to the exposed object's selector.",
    ),
    labels: Sequence[str] = cli.option(
        "-l",
        "--labels",
        multiple=True,
        metavar="KEY=VALUE",
        help="Labels of the service. Defaults to the exposed object's labels.",
    ),
    cluster_ip: str = cli.option(
        "--cluster-ip", default="", metavar="IP", help="Cluster IP, or None for a headless service."
    ),
    external_ip: str = cli.option(
        "--external-ip", default="", metavar="IP", help="Additional service address that is routed to a node."
    ),
    load_balancer_ip: str = cli.option(
        "--load-balancer-ip", default="", metavar="IP", help="Address of the load balancer."
    ),
    session_affinity: str | None = cli.option(
        "--session-affinity",
        type=cli.choice("None", "ClientIP"),
        help="Use ClientIP to send all connections from a client to the same pod.",
    ),
) -> None:
    """Expose an object as a new service: 'ctl expose rc kubia --type=LoadBalancer --name=kubia-http'."""
    namespace = context.current_namespace()
    if files:
        obj, *others = read_objects(files, recursive)
        if others or words:
            raise CtlError("specify exactly one object, as TYPE NAME, TYPE/NAME or a file with one object")
        namespace = apply_namespace(obj, namespace, context.namespace is not None).metadata.namespace or namespace
        object_name = obj.metadata.name
    else:
        kind, object_name = one_object(words)
        obj = await client.get(kind.message, object_name, namespace=namespace if kind.namespaced else "")
    if obj.DESCRIPTOR.name == "StatefulSet":
        cli.echo(WARNING + Leniency.EXPOSE.describe(f"statefulset/{object_name}"), err=True)
    new_service = service(
        obj,
        name or object_name,
        type_ or "",
        ports,
        target_port,
        protocol or "",
        parse_pairs([selector], "--selector") if selector else None,
        parse_pairs(labels, "--labels") or None,
        is_headless=cluster_ip == "None",
    )
    fields = {"clusterIP": cluster_ip, "loadBalancerIP": load_balancer_ip, "sessionAffinity": session_affinity}
    for field, value in fields.items():
        if value:
            setattr(new_service.spec, field, value)
    if external_ip:
        new_service.spec.externalIPs.append(external_ip)
    if overrides:
        new_service = apply_patch(new_service, overrides, override_type)
    if saves:
        set_last_applied(new_service)
    if dry_run != "client" or context.namespace is not None:
        apply_namespace(new_service, namespace, context.namespace is not None)
    stored = new_service if dry_run == "client" else await client.create(new_service, dry_run=dry_run == "server")
    cli.echo(echo_objects(parse_output(output_format), [stored], "exposed", dry_run_note(dry_run)), nl=False)
