"""``ctl run``: runs an image with a ReplicationController, or as one pod."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from knarr.control.client import Client
from knarr.ctl.client.command import dry_run, output, run_in_loop, save_config
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.generators import (
    check_name,
    container,
    parse_pair,
    parse_pairs,
    pod,
    replication_controller,
    service,
)
from knarr.ctl.client.objects.resources import apply_namespace
from knarr.ctl.kubectl.common.local_patch import apply_patch
from knarr.ctl.kubectl.create.common import create_objects
from knarr.ctl.lib.errors import CtlError, Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import warn_ignored
lazy from knarr.concurrency.tasks import shielded
lazy from knarr.ctl.kubectl.containers.attach_session import attach_or_print_log
lazy from knarr.ctl.lib.console.streams import wait_until_running

if TYPE_CHECKING:
    from knarr.protos.k8s import core_v1_pb2 as core


def override_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--overrides`` and ``--override-type``."""
    kind = cli.option(
        "--override-type", type=cli.choice("merge", "strategic", "json"), default="merge", show_default=True
    )
    return cli.option("--overrides", default="", metavar="JSON", help="Patch for the generated object.")(kind(function))


@cli.command()
@override_options
@save_config
@dry_run
@output()
def run(
    context: Context,
    overrides: str,
    override_type: str,
    dry_run: str,
    output_format: str,
    saves: bool,
    name: str = cli.argument(),
    arguments: Sequence[str] = cli.argument(nargs=-1, metavar="[-- ARGUMENT...]"),
    image: str = cli.option("--image", required=True, metavar="IMAGE", help="Image to run."),
    port: int | None = cli.option("--port", metavar="N", help="Port that the container exposes."),
    replicas: int | None = cli.option("--replicas", metavar="N", help="Number of replicas; default 1."),
    generator: str | None = cli.option("--generator", type=cli.choice("run/v1", "run-pod/v1"), hidden=True),
    restart: str = cli.option(
        "--restart", type=cli.choice("Always", "OnFailure", "Never"), default="Always", show_default=True
    ),
    env: Sequence[str] = cli.option(
        "--env", multiple=True, metavar="KEY=VALUE", help="Environment variable, as NAME=VALUE; repeatable."
    ),
    labels: Sequence[str] = cli.option(
        "-l", "--labels", multiple=True, metavar="KEY=VALUE", help="Labels of the pods; default run=NAME."
    ),
    as_command: bool = cli.option(
        "--command", help="Use the arguments as the command, instead of the image's entrypoint."
    ),
    pull_policy: str | None = cli.option("--image-pull-policy", type=cli.choice("Always", "IfNotPresent", "Never")),
    interactive: bool = cli.option("-i", "--stdin", help="Keep stdin open, and attach to the container."),
    leaves_stdin_open: bool = cli.option("--leave-stdin-open", help="With -i: keep stdin open after the first attach."),
    tty: bool = cli.option("-t", "--tty", help="Allocate a terminal for the container."),
    remove: bool = cli.option("--rm", help="With -i: delete the pod afterwards, and exit with its code."),
    attach: bool | None = cli.option(
        "--attach/--no-attach", default=None, help="Attach to the container when it runs (default with -i)."
    ),
    annotations: Sequence[str] = cli.option(
        "--annotations", multiple=True, metavar="KEY=VALUE", help="Annotation of the object; repeatable."
    ),
    privileged: bool = cli.option("--privileged", help="Run the container in privileged mode."),
    exposes: bool = cli.option("--expose", help="Also create a service for --port."),
    quiet: bool = cli.option("-q", "--quiet", help="Print only the container's output."),
) -> None:
    """Run IMAGE as a ReplicationController with --replicas pods, or as a single pod with --restart=Never, OnFailure or
    -i. Under the name kubectl, a single pod is the default. Arguments after -- are passed to the container."""
    attaches = interactive if attach is None else attach
    is_replicated = generator == "run/v1" if generator else context.program.runs_replicas or replicas is not None
    single = not is_replicated or restart != "Always" or interactive or tty or attaches
    replicas = 1 if replicas is None else replicas
    check_name(name, "pod" if single else "replicationcontroller")
    variables = dict(parse_pair(text, "--env") for text in env)
    main_container = container(name, image, port, variables, arguments, as_command, pull_policy or "", interactive, tty)
    if leaves_stdin_open:
        main_container.ClearField("stdinOnce")
    if privileged:
        main_container.securityContext.privileged = True
    if exposes and port is None:
        raise CtlError("--port must be set when exposing a service")
    if remove and not attaches:
        raise CtlError("--rm should only be used for attached containers")
    pod_labels = parse_pairs(labels, "--labels")
    if single and replicas != 1:
        raise CtlError("--replicas needs --restart=Always and no terminal: otherwise a single pod is created")
    obj: Any = (
        pod(name, main_container, restart, pod_labels)
        if single
        else replication_controller(name, main_container, replicas, pod_labels)
    )
    obj.metadata.annotations.update(dict(parse_pair(text, "--annotations") for text in annotations))
    if overrides:
        obj = apply_patch(obj, overrides, override_type)
    if exposes:
        exposed = service(obj, name, labels=pod_labels)
        if not pod_labels:
            exposed.metadata.labels.clear()
        create_objects(context, [exposed], dry_run, output_format, saves)
    if attaches and dry_run == "none":
        warn_ignored("for attached containers", {"--output": output_format, "--save-config": saves})
        apply_namespace(obj, context.current_namespace(), context.namespace is not None)
        run_in_loop(context, lambda client: _create_and_attach(client, obj, interactive, tty, remove, quiet))
    else:
        create_objects(context, [obj], dry_run, output_format, saves)


async def _create_and_attach(client: Client, obj: core.Pod, stdin: bool, tty: bool, remove: bool, quiet: bool) -> None:
    stored: core.Pod | None = None

    async def create() -> core.Pod:
        nonlocal stored
        stored = await client.create(obj)
        return stored

    try:
        # With --rm, an interrupt must wait for the response, so that the pod can be deleted.
        created = await (shielded(create()) if remove else create())
        running = await wait_until_running(client, created)
        container = running.spec.containers[0]
        code = await attach_or_print_log(client, running, container.name, stdin, tty, stays=container.tty)
    finally:
        if remove and stored is not None:
            await client.delete(type(stored), stored.metadata.name, namespace=stored.metadata.namespace)
            if not quiet:
                cli.echo(f'pod "{stored.metadata.name}" deleted')
    if code:
        raise Failure(code)
