"""The ``ctl cri`` commands for containers: ps, inspect, create, start, run, stop, rm and update."""

from pathlib import Path
from typing import Any

from knarr.concurrency.timeouts import finite_or_none
from knarr.ctl.crictl import options
from knarr.ctl.crictl.client import Cri, cri_command, for_each
from knarr.ctl.crictl.config import SIGNAL_PREFIX, load_container_config, load_pod_config
from knarr.ctl.crictl.group import cri
from knarr.ctl.crictl.images import credentials, pull_image
from knarr.ctl.crictl.pods import run_pod
from knarr.ctl.crictl.selection import find_containers, id_of_image, namespace_of, pod_name_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
from knarr.ctl.lib.printing import formatting
lazy from knarr.protos.cri import runtime_pb2 as pb

COLUMNS = ("CONTAINER", "IMAGE", "CREATED", "STATE", "NAME", "ATTEMPT", "POD ID", "POD", "NAMESPACE")
STATES = ("Created", "Running", "Exited", "Unknown")

filters = cli.options(
    options.by_name,
    options.by_namespace,
    options.by_pod,
    options.by_image,
    options.state("created", "running", "exited", "unknown"),
    options.by_label,
    options.latest,
    options.last,
    cli.option("-a", "--all", "every", is_flag=True, help="Show all containers, not only running ones."),
)


@cri_command(cri, "ps")
@options.by_id
@filters
@options.verbose
@options.quiet_ids
@options.no_trunc
@options.output()
async def ps(
    cri: Cri,
    form: str,
    verbose: bool,
    quiet: bool,
    no_trunc: bool,
    resolve: bool = cli.option("-r", "--resolve-image-path", help="Show image path instead of image id."),
    **filters: Any,
) -> None:
    """List containers."""
    options.warn_ignored_list_flags(form, quiet, verbose)
    containers = await find_containers(cri, **filters)
    if form != "table":
        formatting.print_data({"containers": [formatting.to_dict(container) for container in containers]}, form)
    elif quiet:
        cli.echo("".join(f"{container.id}\n" for container in containers), nl=False)
    elif verbose:
        for container in containers:
            formatting.print_fields(_fields(container))
            cli.echo()
    else:
        images = {c.image.image: await _repo_tag(cri, c.image.image) for c in containers} if resolve else {}
        rows = [_row(container, no_trunc, images) for container in containers]
        cli.echo(formatting.table([COLUMNS, *rows]), nl=False)


async def _repo_tag(cri: Cri, image: str) -> str:
    request = pb.ImageStatusRequest(image=pb.ImageSpec(image=image))
    tags = (await cri.call(cri.images.ImageStatus(request), f'image status for "{image}"')).image.repo_tags
    return tags[0] if tags else image


def _row(container: pb.Container, full: bool, images: dict[str, str]) -> tuple[str, ...]:
    def truncate(text: str) -> str:
        return text if full else formatting.short_id(text)

    image = images.get(container.image.image, container.image.image)
    return (
        truncate(container.id),
        truncate(image) if image.startswith("sha256:") else image,
        formatting.ago(container.created_at),
        STATES[container.state],
        container.metadata.name,
        str(container.metadata.attempt),
        truncate(container.pod_sandbox_id),
        pod_name_of(container),
        namespace_of(container),
    )


def _fields(container: pb.Container) -> list[tuple[str, object]]:
    return [
        ("ID", container.id),
        ("PodID", container.pod_sandbox_id),
        ("Namespace", namespace_of(container)),
        ("Name", container.metadata.name),
        ("Attempt", container.metadata.attempt),
        ("State", STATES[container.state]),
        ("Image", container.image.image),
        ("Created", formatting.ago(container.created_at)),
        ("Labels", container.labels),
        ("Annotations", container.annotations),
    ]


@cri_command(cri, "inspect")
@filters
@options.quiet_info
@options.document()
async def inspect(
    cri: Cri,
    form: str,
    quiet: bool,
    ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="CONTAINER-ID..."),
    **filters: Any,
) -> None:
    """Display the status of one or more containers."""
    options.warn_ignored_filters(ids, filters)
    selected = ids or [container.id for container in await find_containers(cri, **filters)]
    if not selected:
        raise CtlError("no container selected: specify one, or change the filters")
    statuses = []
    for container_id in selected:
        response = await status_of(cri, container_id, verbose=not quiet)
        if form == "table":
            _print_status(response)
        else:
            statuses.append({"status": _status_dict(response.status), **formatting.info_of(response.info)})
    if statuses:
        formatting.print_statuses(statuses, form)


async def status_of(cri: Cri, container_id: str, verbose: bool = False) -> pb.ContainerStatusResponse:
    """Fetch a container's status from the runtime. Raises CtlError."""
    request = pb.ContainerStatusRequest(container_id=container_id, verbose=verbose)
    response: pb.ContainerStatusResponse = await cri.call(
        cri.runtime.ContainerStatus(request), f'getting the status of container "{container_id}"'
    )
    return response


def _status_dict(status: pb.ContainerStatus) -> dict[str, Any]:
    times = {
        "createdAt": formatting.timestamp(status.created_at),
        "startedAt": formatting.timestamp(status.started_at),
        "finishedAt": formatting.timestamp(status.finished_at),
    }
    data = formatting.to_dict(status)
    return {**data, **times, "stopSignal": data["stopSignal"].removeprefix(SIGNAL_PREFIX)}


def _print_status(response: pb.ContainerStatusResponse) -> None:
    status = response.status
    fields: list[tuple[str, object]] = [
        ("ID", status.id),
        ("Name", status.metadata.name),
        *([("Attempt", status.metadata.attempt)] if status.metadata.attempt else []),
        ("State", pb.ContainerState.Name(status.state)),
        ("Created", formatting.ago(status.created_at)),
    ]
    if status.started_at:
        fields.append(("Started", formatting.ago(status.started_at)))
    if status.finished_at:
        fields += [("Finished", formatting.ago(status.finished_at)), ("Exit Code", status.exit_code)]
    fields += [("Labels", status.labels), ("Annotations", status.annotations)]
    formatting.print_fields([*fields, *([("Info", dict(response.info))] if response.info else [])])


pull_flags = cli.options(
    cli.option("--no-pull", is_flag=True, help="Do not pull the image."),
    cli.option("--with-pull", is_flag=True, help="Pull the image first."),
    options.registry_credentials,
    options.pull_timeout,
    options.cancel_timeout,
)


@cri_command(cri, "create")
@pull_flags
async def create(
    cri: Cri,
    pod_id: str = cli.argument(metavar="POD"),
    config: Path = cli.argument(type=cli.PATH, metavar="CONTAINER-CONFIG"),
    pod_config: Path = cli.argument(type=cli.PATH, metavar="POD-CONFIG"),
    **pulling: Any,
) -> None:
    """Create a new container in a pod and print its ID. Pulls the image if crictl.yaml enables that."""
    pull = _should_pull(pulling, default=cri.settings.pull_image_on_create)
    if not pull:
        warn_ignored("without --with-pull", {f"--{name}": pulling[name] for name in ("creds", "auth", "username")})
    cli.echo(await _create(cri, pod_id, config, load_pod_config(pod_config), pull=pull, **pulling))


def _should_pull(flags: dict[str, Any], default: bool) -> bool:
    """Pop ``no_pull`` and ``with_pull`` from ``flags``, and return whether to pull. Raises CtlError if both are set."""
    no_pull = flags.pop("no_pull")
    with_pull = flags.pop("with_pull")
    if no_pull and with_pull:
        raise CtlError("conflict: no-pull and with-pull are both set")
    return with_pull or (default and not no_pull)


async def _create(
    cri: Cri,
    pod_id: str,
    config: Path,
    pod_config: pb.PodSandboxConfig,
    pull: bool,
    pull_timeout: float,
    cancel_timeout: float,
    **auth: str,
) -> str:
    container = load_container_config(config)
    if pull:
        await pull_image(cri, container.image.image, credentials(**auth), pod_config, timeout_s=pull_timeout)
    request = pb.CreateContainerRequest(pod_sandbox_id=pod_id, config=container, sandbox_config=pod_config)
    rpc = cri.runtime.CreateContainer(request, timeout=finite_or_none(cancel_timeout or None))
    response: pb.CreateContainerResponse = await cri.call(rpc, "creating container")
    return response.container_id


@cri_command(cri, "start")
async def start(
    cri: Cri, ids: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="CONTAINER-ID...")
) -> None:
    """Start one or more created containers."""
    for container_id in ids:
        await _start(cri, container_id)
        cli.echo(container_id)


async def _start(cri: Cri, container_id: str) -> None:
    rpc = cri.runtime.StartContainer(pb.StartContainerRequest(container_id=container_id))
    await cri.call(rpc, f'starting the container "{container_id}"')


@cri_command(cri, "run")
@options.runtime_handler
@pull_flags
async def run(
    cri: Cri,
    runtime: str,
    config: Path = cli.argument(type=cli.PATH, metavar="CONTAINER-CONFIG"),
    pod_config: Path = cli.argument(type=cli.PATH, metavar="POD-CONFIG"),
    **pulling: Any,
) -> None:
    """Run a new container inside a new pod and print the container's id.

    A missing image is pulled first, unless --no-pull or crictl.yaml disables that.
    """
    sandbox = load_pod_config(pod_config)
    image = load_container_config(config).image.image  # before anything starts
    forced = pulling["with_pull"]
    allowed = not cri.settings.disable_pull_on_run
    pull = _should_pull(pulling, default=allowed) and (forced or not await id_of_image(cri, image))
    pod_id = await run_pod(cri, sandbox, runtime, pulling["cancel_timeout"])
    container_id = await _create(cri, pod_id, config, sandbox, pull=pull, **pulling)
    await _start(cri, container_id)
    cli.echo(container_id)


@cri_command(cri, "stop")
async def stop(
    cri: Cri,
    ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="CONTAINER-ID..."),
    timeout: int = cli.option(
        "-t", "--timeout", default=0, metavar="SECONDS", help="Seconds to wait before killing the container."
    ),
    every: bool = cli.option("-a", "--all", help="Stop all running containers."),
) -> None:
    """Stop one or more running containers."""
    refuse_with("IDs", {"--all": every and ids})
    selected = [container.id for container in await find_containers(cri)] if every else ids
    if not selected and not every:
        raise CtlError("no container selected: specify one, or use --all")
    await for_each(selected, lambda container_id: _stop(cri, container_id, timeout))


async def _stop(cri: Cri, container_id: str, timeout_s: int) -> None:
    request = pb.StopContainerRequest(container_id=container_id, timeout=timeout_s)
    await cri.call(cri.runtime.StopContainer(request), f'stopping the container "{container_id}"')
    cli.echo(container_id)


@cri_command(cri, "rm")
async def rm(
    cri: Cri,
    ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="CONTAINER-ID..."),
    force: bool = cli.option("-f", "--force", help="Stop running containers first."),
    keep_logs: bool = cli.option("-k", "--keep-logs", help="Keep the log file and its rotations."),
    every: bool = cli.option("-a", "--all", help="Remove all containers."),
) -> None:
    """Remove one or more containers."""
    refuse_with("IDs", {"--all": every and ids})
    selected = [container.id for container in await find_containers(cri, every=True)] if every else ids
    if not selected and not every:
        raise CtlError("no container selected: specify one, or use --all")
    await for_each(selected, lambda container_id: _remove(cri, container_id, force, keep_logs))


async def _remove(cri: Cri, container_id: str, force: bool, keep_logs: bool) -> None:
    status = (await status_of(cri, container_id)).status
    if status.state == pb.CONTAINER_RUNNING:
        if not force:
            raise CtlError(f'container "{container_id}" is running, please stop it first')
        stopping = cri.runtime.StopContainer(pb.StopContainerRequest(container_id=container_id))
        await cri.call(stopping, f'stopping the container "{container_id}"')
    rpc = cri.runtime.RemoveContainer(pb.RemoveContainerRequest(container_id=container_id))
    await cri.call(rpc, f'removing container "{container_id}"')
    if status.log_path and not keep_logs:
        _remove_logs(Path(status.log_path))
    cli.echo(container_id)


def _remove_logs(log: Path) -> None:
    """Remove a container's log file and its rotated copies, as crictl does."""
    for path in [log, *log.parent.glob(f"{log.name}.*")]:
        path.unlink(missing_ok=True)


@cri_command(cri, "update")
@cli.option("--cpu-period", type=int, default=0, metavar="USEC", help="CPU CFS period; 0: the system's default.")
@cli.option("--cpu-quota", type=int, default=0, metavar="USEC", help="CPU time allowed in a period.")
@cli.option("--oom-score-adj", type=int, default=0, help="OOM score adjustment; 0: unchanged.")
@cli.option("--cpuset-cpus", default="", metavar="CPUS", help="CPUs to use.")
@cli.option("--cpuset-mems", default="", metavar="NODES", help="Memory nodes to use.")
async def update(
    cri: Cri,
    ids: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="CONTAINER-ID..."),
    cpu_share: int = cli.option("--cpu-share", default=0, help="CPU shares, relative to other containers."),
    memory: int = cli.option("--memory", default=0, metavar="BYTES", help="Memory limit."),
    **limits: Any,
) -> None:
    """Change the resource limits of one or more running containers."""
    resources = pb.LinuxContainerResources(cpu_shares=cpu_share, memory_limit_in_bytes=memory, **limits)
    for container_id in ids:
        request = pb.UpdateContainerResourcesRequest(container_id=container_id, linux=resources)
        rpc = cri.runtime.UpdateContainerResources(request)
        await cri.call(rpc, f'updating container resources for "{container_id}"')
        cli.echo(container_id)
