"""The ``ctl cri`` commands for the runtime itself, such as ``version``, ``info`` and ``events``."""

import asyncio

lazy import grpc

from knarr.ctl.crictl import options
from knarr.ctl.crictl.client import Cri, cri_command
from knarr.ctl.crictl.group import cri
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing import formatting
lazy from knarr.protos.cri import runtime_pb2 as pb

WATCH_S = 0.5


@cri_command(cri, "version")
async def version(cri: Cri) -> None:
    """Display runtime version information."""
    response = await cri.call(cri.runtime.Version(pb.VersionRequest(version="v1")), "getting the runtime version")
    for key, value in (
        ("Version", response.version),
        ("RuntimeName", response.runtime_name),
        ("RuntimeVersion", response.runtime_version),
        ("RuntimeApiVersion", response.runtime_api_version),
    ):
        cli.echo(f"{key}:  {value}")


@cri_command(cri, "info")
@options.quiet_info
@options.document(formats=("json", "yaml", "go-template"))
async def info(cri: Cri, quiet: bool, form: str) -> None:
    """Display information of the container runtime."""
    response = await cri.call(cri.runtime.Status(pb.StatusRequest(verbose=not quiet)), "getting the status of runtime")
    handlers = [formatting.fields_set(handler) for handler in response.runtime_handlers]
    data = {"status": formatting.to_dict(response.status), "runtimeHandlers": handlers}
    if response.HasField("features"):
        data["features"] = formatting.fields_set(response.features)
    formatting.print_data({**data, **formatting.info_of(response.info)}, form, sort=True)


@cri_command(cri, "runtime-config")
@options.output(formats=("json", "yaml", "table"))
async def runtime_config(cri: Cri, form: str) -> None:
    """Retrieve the container runtime configuration."""
    response = await cri.call(cri.runtime.RuntimeConfig(pb.RuntimeConfigRequest()), "getting the runtime config")
    if form == "table":
        cli.echo(f"cgroup driver:   {pb.CgroupDriver.Name(response.linux.cgroup_driver)}")
    else:
        formatting.print_data(formatting.to_dict(response), form)


@cri_command(cri, "update-runtime-config")
async def update_runtime_config(
    cri: Cri,
    pod_cidr: str = cli.option("-p", "--pod-cidr", required=True, metavar="CIDR", help="Range of pod addresses."),
) -> None:
    """Update the runtime configuration."""
    config = pb.RuntimeConfig(network_config=pb.NetworkConfig(pod_cidr=pod_cidr))
    rpc = cri.runtime.UpdateRuntimeConfig(pb.UpdateRuntimeConfigRequest(runtime_config=config))
    await cri.call(rpc, "updating the runtime config")


@cri_command(cri, "metricdescs")
@options.output(default="json", formats=("json", "yaml"))
async def metricdescs(cri: Cri, form: str) -> None:
    """List the descriptors of the metrics that metricsp lists."""
    rpc = cri.runtime.ListMetricDescriptors(pb.ListMetricDescriptorsRequest())
    formatting.print_data(formatting.to_dict(await cri.call(rpc, "listing metric descriptors")), form)


@cri_command(cri, "metricsp")
@options.watch
@options.output(default="json", formats=("json", "yaml"))
async def metricsp(cri: Cri, watch: bool, form: str) -> None:
    """List pod metrics."""
    while True:
        rpc = cri.runtime.ListPodSandboxMetrics(pb.ListPodSandboxMetricsRequest())
        formatting.print_data(formatting.to_dict(await cri.call(rpc, "listing pod metrics")), form)
        if not watch:
            return
        await asyncio.sleep(WATCH_S)


@cri_command(cri, "events")
@options.document(formats=("json", "yaml", "go-template"))
async def events(cri: Cri, form: str) -> None:
    """Stream the events of containers, until Ctrl-C."""
    try:
        async for event in cri.runtime.GetContainerEvents(pb.GetEventsRequest()):
            formatting.print_data(formatting.to_dict(event), form)
    except grpc.aio.AioRpcError as err:
        raise cri.failure(err, "streaming container events") from err


@cri_command(cri, "checkpoint")
async def checkpoint(
    cri: Cri,
    ids: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="CONTAINER-ID..."),
    export: str = cli.option("-e", "--export", default="", metavar="FILE", help="Archive file to write."),
) -> None:
    """Checkpoint one or more running containers."""
    for container_id in ids:
        rpc = cri.runtime.CheckpointContainer(pb.CheckpointContainerRequest(container_id=container_id, location=export))
        await cri.call(rpc, f'checkpointing the container "{container_id}"')
        cli.echo(container_id)
