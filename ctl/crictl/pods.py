"""Commands for pods: pods, inspectp, runp, stopp, rmp."""

from pathlib import Path
from typing import Any

from knarr.concurrency.timeouts import finite_or_none
from knarr.ctl.crictl import options
from knarr.ctl.crictl.client import Cri, cri_command, for_each
from knarr.ctl.crictl.config import load_pod_config
from knarr.ctl.crictl.group import cri
from knarr.ctl.crictl.selection import find_pods
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.lib.printing import formatting
lazy from knarr.protos.cri import runtime_pb2 as pb

COLUMNS = ("POD ID", "CREATED", "STATE", "NAME", "NAMESPACE", "ATTEMPT", "RUNTIME")
STATES = {0: "Ready", 1: "NotReady"}

filters = cli.options(
    options.by_name,
    options.by_namespace,
    options.state("ready", "notready"),
    options.by_label,
    options.latest,
    options.last,
)


@cri_command(cri, "pods")
@options.by_id
@filters
@options.verbose
@options.quiet_ids
@options.no_trunc
@options.output()
async def pods(cri: Cri, form: str, verbose: bool, quiet: bool, no_trunc: bool, **filters: Any) -> None:
    """List pods."""
    options.warn_ignored_list_flags(form, quiet, verbose)
    sandboxes = await find_pods(cri, **filters)
    if form != "table":
        formatting.print_data({"items": [formatting.to_dict(pod) for pod in sandboxes]}, form)
    elif quiet:
        cli.echo("".join(f"{pod.id}\n" for pod in sandboxes), nl=False)
    elif verbose:
        for pod in sandboxes:
            formatting.print_fields(_fields(pod))
            cli.echo()
    else:
        cli.echo(formatting.table([COLUMNS, *(_row(pod, no_trunc) for pod in sandboxes)]), nl=False)


def _row(pod: pb.PodSandbox, full: bool) -> tuple[str, ...]:
    return (
        pod.id if full else formatting.short_id(pod.id),
        formatting.ago(pod.created_at),
        STATES[pod.state],
        pod.metadata.name,
        pod.metadata.namespace,
        str(pod.metadata.attempt),
        pod.runtime_handler or "(default)",
    )


def _fields(pod: pb.PodSandbox | pb.PodSandboxStatus) -> list[tuple[str, object]]:
    return [
        ("ID", pod.id),
        ("Name", pod.metadata.name),
        ("UID", pod.metadata.uid),
        ("Namespace", pod.metadata.namespace),
        ("Attempt", pod.metadata.attempt),
        ("Status", STATES[pod.state]),
        ("Created", formatting.go_time(pod.created_at)),
        ("Labels", pod.labels),
        ("Annotations", pod.annotations),
        ("Runtime", getattr(pod, "runtime_handler", "") or "(default)"),
    ]


@cri_command(cri, "inspectp")
@filters
@options.quiet_info
@options.document()
async def inspectp(
    cri: Cri, form: str, quiet: bool, ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="POD-ID..."), **filters: Any
) -> None:
    """Display the status of one or more pods."""
    options.warn_ignored_filters(ids, filters)
    selected = ids or [pod.id for pod in await find_pods(cri, **filters)]
    if not selected:
        raise CtlError("no pod selected: specify one, or change the filters")
    statuses = []
    for pod_id in selected:
        request = pb.PodSandboxStatusRequest(pod_sandbox_id=pod_id, verbose=not quiet)
        response = await cri.call(
            cri.runtime.PodSandboxStatus(request), f'getting the pod sandbox status of "{pod_id}"'
        )
        if form == "table":
            _print_status(response)
        else:
            status = {
                **formatting.to_dict(response.status),
                "createdAt": formatting.timestamp(response.status.created_at),
            }
            statuses.append({"status": status, **formatting.info_of(response.info)})
    if statuses:
        formatting.print_statuses(statuses, form)


def _print_status(response: pb.PodSandboxStatusResponse) -> None:
    fields = _fields(response.status)
    fields[5] = ("Status", pb.PodSandboxState.Name(response.status.state))
    addresses: list[tuple[str, object]] = [("IP Addresses", response.status.network.ip)]
    addresses += [("Additional IP", extra.ip) for extra in response.status.network.additional_ips]
    formatting.print_fields([*fields[:7], *addresses, *fields[7:9]])
    if response.info:
        formatting.print_fields([("Info", dict(response.info))])


@cri_command(cri, "runp")
@options.runtime_handler
@options.cancel_timeout
async def runp(
    cri: Cri, runtime: str, cancel_timeout: float, config: Path = cli.argument(type=cli.PATH, metavar="POD-CONFIG")
) -> None:
    """Run a new pod from a config (JSON or YAML) and print its id."""
    cli.echo(await run_pod(cri, load_pod_config(config), runtime, cancel_timeout))


async def run_pod(cri: Cri, config: pb.PodSandboxConfig, runtime: str, timeout_s: float = 0.0) -> str:
    """Run a sandbox and return its id. Raises CtlError."""
    request = pb.RunPodSandboxRequest(config=config, runtime_handler=runtime)
    rpc = cri.runtime.RunPodSandbox(request, timeout=finite_or_none(timeout_s or None))
    response: pb.RunPodSandboxResponse = await cri.call(rpc, "running pod sandbox")
    return response.pod_sandbox_id


@cri_command(cri, "stopp")
async def stopp(cri: Cri, ids: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="POD-ID...")) -> None:
    """Stop one or more running pods."""
    for pod_id in ids:
        await _stop(cri, pod_id)
        cli.echo(f"Stopped sandbox {pod_id}")


@cri_command(cri, "rmp")
async def rmp(
    cri: Cri,
    ids: tuple[str, ...] = cli.argument(nargs=-1, metavar="POD-ID..."),
    force: bool = cli.option("-f", "--force", help="Stop running pods first."),
    every: bool = cli.option("-a", "--all", help="Remove all pods."),
) -> None:
    """Remove one or more pods."""
    refuse_with("IDs", {"--all": every and ids})
    selected = [pod.id for pod in await find_pods(cri)] if every else ids
    if not selected and not every:
        raise CtlError("no pod selected: specify one, or use --all")
    await for_each(selected, lambda pod_id: _remove(cri, pod_id, force))


async def _remove(cri: Cri, pod_id: str, force: bool) -> None:
    request = pb.PodSandboxStatusRequest(pod_sandbox_id=pod_id)
    status = (await cri.call(cri.runtime.PodSandboxStatus(request), f'getting sandbox status of pod "{pod_id}"')).status
    if status.state == pb.SANDBOX_READY:
        if not force:
            raise CtlError(f'pod sandbox "{pod_id}" is running, please stop it first')
        await _stop(cri, pod_id)
        cli.echo(f"Stopped sandbox {pod_id}")
    rpc = cri.runtime.RemovePodSandbox(pb.RemovePodSandboxRequest(pod_sandbox_id=pod_id))
    await cri.call(rpc, f'removing the pod sandbox "{pod_id}"')
    cli.echo(f"Removed sandbox {pod_id}")


async def _stop(cri: Cri, pod_id: str) -> None:
    rpc = cri.runtime.StopPodSandbox(pb.StopPodSandboxRequest(pod_sandbox_id=pod_id))
    await cri.call(rpc, f'stopping the pod sandbox "{pod_id}"')
