"""``ctl top``: shows the CPU and memory usage that the nodes measure."""

from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Any, NamedTuple, Self

from knarr.control.api import meta
from knarr.control.api.errors import Forbidden, NotFound
from knarr.control.api.formats.quantity import ceil_value, milli
from knarr.control.client import Client
from knarr.control.client.resource_usage import get_usage, list_usage
from knarr.ctl.client.command import all_namespaces, cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import refuse_with
from knarr.ctl.lib.printing.table import render
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.metrics_v1_pb2 import NodeMetrics, PodMetrics

UNKNOWN = "<unknown>"


class Usage(NamedTuple):
    """Resource usage, with CPU in millicores and memory in bytes."""

    cpu: int = 0
    memory: int = 0

    @classmethod
    def of(cls, resources: Mapping[str, Any]) -> Self:
        """Read the CPU and memory amounts from a ResourceList."""
        return cls(milli(resources["cpu"].string or 0), ceil_value(resources["memory"].string or 0))

    def cells(self) -> tuple[str, str]:
        """The table cells, in kubectl's units."""
        return f"{self.cpu}m", f"{self.memory >> 20}Mi"


Row = tuple[tuple[str, ...], Usage]
"""A table row, made of its name columns and its resource usage."""

sort_by = cli.option("--sort-by", type=cli.choice("cpu", "memory"), help="Sort by cpu or memory.")
no_headers = cli.option("--no-headers", is_flag=True, help="Do not print column headers.")
selector = cli.option("-l", "--selector", "labels", default="", metavar="LABELS", help="Label selector.")


async def _list_metrics[MetricsT: (NodeMetrics, PodMetrics)](call: Awaitable[list[MetricsT]]) -> list[MetricsT]:
    """Await a request that lists metrics, and return its items. Raises CtlError if the cluster has no metrics API."""
    try:
        return await call
    except NotFound:
        raise CtlError("Metrics API not available") from None


async def _get_metrics[MetricsT: (NodeMetrics, PodMetrics)](
    client: Client, metrics: type[MetricsT], subject: type[Any], name: str, namespace: str = ""
) -> MetricsT:
    """Fetch the metrics of a pod or node.

    Raises NotFound if the object does not exist, and CtlError if it has no metrics.
    """
    try:
        return await get_usage(client, metrics, name, namespace)
    except NotFound:
        with suppress(NotFound, Forbidden):
            await client.get(subject, name, namespace=namespace)
            raise CtlError(f"metrics not available for {subject.__name__.lower()} {name}") from None
        raise


async def _report_unmeasured(
    client: Client, metrics: Sequence[PodMetrics], namespace: str, labels: str, fields: str
) -> None:
    """Raise CtlError if there are pods but no metrics, and warn of running pods whose node reports none."""
    try:
        pods = (await client.list(core.Pod, namespace, label_selector=labels, field_selector=fields)).items
    except Forbidden:
        if metrics:
            return
        raise
    measured = {(item.metadata.namespace, item.metadata.name) for item in metrics}
    unmeasured = (pod for pod in pods if (pod.metadata.namespace, pod.metadata.name) not in measured)
    silent = {pod.spec.nodeName for pod in unmeasured if pod.status.phase == "Running"}
    if silent:
        with suppress(Forbidden):
            silent -= {item.metadata.name for item in await list_usage(client, NodeMetrics)}
    names = ", ".join(sorted(silent)[:3])
    if len(silent) > 3:
        names += ", ..."
    message = f"metrics not available for pods on {names}" if silent else "metrics not available yet"
    if pods and not metrics:
        raise CtlError(message)
    if silent:
        cli.echo(f"Warning: {message}", err=True)


def sort_rows(rows: Sequence[Row], by: str | None) -> list[Row]:
    """Sort rows by descending CPU or memory usage, or by name if ``by`` is None."""
    rows = sorted(rows)
    return sorted(rows, key=lambda row: -attrgetter(by)(row[1])) if by else rows


@cluster_command()
@all_namespaces
@selector
@sort_by
@no_headers
async def pods(
    context: Context,
    client: Client,
    all_namespaces: bool,
    labels: str,
    sort_by: str | None,
    no_headers: bool,
    name: str = cli.argument(default=""),
    containers: bool = cli.option("--containers", help="Show usage per container."),
    sums: bool = cli.option("--sum", help="Show the sum in the last line."),
    fields: str = cli.option("--field-selector", default="", metavar="FIELDS", help="Field selector of the pods."),
) -> None:
    """Display the CPU and memory usage of pods."""
    namespace = "" if all_namespaces else context.current_namespace()
    if name:
        refuse_with("a name", {"--selector": labels, "--field-selector": fields, "--all-namespaces": all_namespaces})
        metrics = [await _get_metrics(client, PodMetrics, core.Pod, name, namespace)]
    else:
        metrics = await _list_metrics(list_usage(client, PodMetrics, namespace, labels))
        if fields:  # the metrics API supports field selectors only for metadata, so filter by listing the pods
            pods = await client.list(core.Pod, namespace, label_selector=labels, field_selector=fields)
            selected = {meta.key(pod) for pod in pods.items}
            metrics = [item for item in metrics if meta.key(item) in selected]
        await _report_unmeasured(client, metrics, namespace, labels, fields)
    if not metrics:
        cli.echo("No resources found" + ("" if all_namespaces else f" in {namespace} namespace."), err=True)
        return
    first = 0 if all_namespaces else 1
    rows = [row for pod in metrics for row in _rows(pod, containers)]
    names = ("NAMESPACE", "POD" if containers else "NAME", *(["NAME"] if containers else []))[first:]
    cells = [(*key[first:], *used.cells()) for key, used in sort_rows(rows, sort_by)]
    if sums:
        total = Usage(sum(used.cpu for _, used in rows), sum(used.memory for _, used in rows))
        blank = [""] * len(names)
        cells += [(*blank, "________", "________"), (*blank, *total.cells())]
    _show((*names, "CPU(cores)", "MEMORY(bytes)"), cells, no_headers)


def _rows(pod: PodMetrics, by_container: bool) -> list[Row]:
    key = (pod.metadata.namespace, pod.metadata.name)
    used = {container.name: Usage.of(container.usage) for container in pod.containers}
    if by_container:
        return [((*key, name), usage) for name, usage in used.items()]
    return [(key, Usage(sum(usage.cpu for usage in used.values()), sum(usage.memory for usage in used.values())))]


@cluster_command()
@selector
@sort_by
@no_headers
async def nodes(
    context: Context,
    client: Client,
    labels: str,
    sort_by: str | None,
    no_headers: bool,
    name: str = cli.argument(default=""),
    show_capacity: bool = cli.option("--show-capacity", help="Show percentages of capacity instead of allocatable."),
) -> None:
    """Display the CPU and memory usage of nodes, also as a percentage of allocatable."""
    if name:
        refuse_with("a name", {"--selector": labels})
        metrics = [await _get_metrics(client, NodeMetrics, core.Node, name)]
    else:
        metrics = await _list_metrics(list_usage(client, NodeMetrics, labels=labels))
    if not metrics:
        raise CtlError("metrics not available yet")
    fields = f"metadata.name={name}" if name else ""
    nodes = (await client.list(core.Node, label_selector=labels, field_selector=fields)).items
    sizes = {node.metadata.name: node.status.capacity if show_capacity else node.status.allocatable for node in nodes}
    cells = []
    for (node,), used in sort_rows([((item.metadata.name,), Usage.of(item.usage)) for item in metrics], sort_by):
        available = Usage.of(sizes.pop(node)) if node in sizes else Usage()
        cpu, memory = used.cells()
        cells.append((node, cpu, _percent(used.cpu, available.cpu), memory, _percent(used.memory, available.memory)))
    cells += [(node, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN) for node in sorted(sizes)]
    columns = ("NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)")
    _show(columns, cells, no_headers)


def _percent(used: int, available: int) -> str:
    return f"{used * 100 // available}%" if available else UNKNOWN


def _show(columns: Sequence[str], cells: Sequence[Sequence[str]], no_headers: bool) -> None:
    """Print a table, padding the last column as kubectl does."""
    cli.echo(render(() if no_headers else (*columns, ""), [(*row, "") for row in cells]), nl=False)


top = cli.Group(
    "Display CPU and memory usage, as measured by the nodes.",
    {"pods": pods, "nodes": nodes},
    aliases={"pod": "pods", "po": "pods", "node": "nodes", "no": "nodes"},
)
