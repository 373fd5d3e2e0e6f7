"""``ctl logs``: prints the logs of containers."""

import re
from collections.abc import Sequence
from datetime import datetime

from knarr.control.api.kinds import by_name
from knarr.control.client import Client, errors
from knarr.control.commands.listing import list_all
from knarr.ctl.client.command import run_in_loop
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.pods import container_names, container_of, pods_of, resolve_pod
from knarr.ctl.client.objects.resources import one_object
from knarr.ctl.lib.console.terminal import write_all
from knarr.ctl.lib.errors import CtlError, explain
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.durations import parse_duration
from knarr.ctl.lib.parsing.flags import refuse_with, warn_ignored
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.knarr import stream_pb2 as stream
lazy from knarr.concurrency.tasks import TaskGroup

TAIL_BY_SELECTOR = 10
"""How many lines of each pod are shown when a selector is used, like kubectl."""

STDOUT = 1


async def logs(
    context: Context,
    client: Client,
    words: Sequence[str],
    selector: str,
    container: str,
    all_containers: bool,
    follow: bool,
    previous: bool,
    timestamps: bool,
    tail: int,
    since: str,
    since_time: str,
    limit_bytes: int,
    prefix: bool,
    all_pods: bool,
    ignore_errors: bool,
    limit: int | None,
    insecure_skip_tls_verify_backend: bool,
) -> None:
    """Run ``ctl logs`` with the full API client, for the cases that the fast path does not handle."""
    if bool(words) == bool(selector) or len(words) > 2:
        raise CtlError("expected 'logs [-f] [-p] (POD | TYPE/NAME) [-c CONTAINER]', or -l LABELS")
    if since and since_time:
        raise CtlError("at most one of --since and --since-time may be used")
    if container and words[1:]:
        raise CtlError("only one of -c or an inline [CONTAINER] arg is allowed")
    if container or words[1:]:
        refuse_with("a container name", {"--all-containers": all_containers})
    warn_ignored("without --follow", {"--max-log-requests": limit is not None and not follow})
    namespace = context.current_namespace()
    pods = await _pods(client, words, selector, namespace, all_pods)
    prefix = prefix or all_pods
    if not pods:
        cli.echo(f"No resources found in {namespace} namespace.", err=True)
    container_name = container or (words[1] if len(words) == 2 else "")
    requests = [
        _request(pod, name, follow, previous, timestamps, since, since_time, limit_bytes)
        for pod in pods
        for name in (container_names(pod) if all_containers else [container_of(pod, container_name)])
    ]
    lines = TAIL_BY_SELECTOR if selector and isinstance(tail, cli.DefaultInt) else tail
    for request in requests:
        if lines >= 0:
            request.tail_lines = lines
    if follow:
        if limit is not None and len(requests) > limit:
            raise CtlError(
                f"you are attempting to follow {len(requests)} log streams, but maximum allowed concurrency is "
                f"{limit}, use --max-log-requests to increase the limit"
            )
        run_in_loop(context, lambda client: _follow(client, requests, prefix, ignore_errors))
        return
    for request in requests:
        with _PrintedErrors(ignore_errors):
            await print_all(client, request, prefix)


class _PrintedErrors:
    """Context manager that prints server errors instead of raising them, if ``enabled``."""

    def __init__(self, enabled: bool) -> None:
        self._enabled = enabled

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, err: BaseException | None, trace: object) -> bool:
        is_printed = self._enabled and isinstance(err, errors.ApiError)
        if is_printed and err is not None:
            cli.echo(explain(err) or str(err), err=True)
        return is_printed


async def _pods(client: Client, words: Sequence[str], selector: str, namespace: str, every: bool) -> list[core.Pod]:
    if selector:
        return await list_all(client, by_name("pods"), namespace, selector)
    kind, name = one_object([words[0]], default="pods")
    if every and kind.native != "Pod":
        return await pods_of(client, await client.get(kind.message, name, namespace=namespace))
    return [await resolve_pod(client, words[0], namespace, announce=True)]


def _request(
    pod: core.Pod,
    container: str,
    follow: bool,
    previous: bool,
    timestamps: bool,
    since: str,
    since_time: str,
    limit_bytes: int,
) -> stream.LogRequest:
    target = stream.ContainerRef(namespace=pod.metadata.namespace, pod=pod.metadata.name, container=container)
    return stream.LogRequest(
        target=target,
        follow=follow,
        previous=previous,
        timestamps=timestamps,
        since_seconds=max(1, round(parse_duration(since))) if since else 0,
        since_time_ns=_instant_ns(since_time) if since_time else 0,
        limit_bytes=limit_bytes,
    )


def _instant_ns(text: str) -> int:
    try:
        return int(datetime.fromisoformat(text).timestamp() * 1e9)
    except ValueError:
        raise CtlError(f'"{text}" is not an RFC 3339 time like 2026-01-31T12:00:00Z') from None


async def _follow(client: Client, requests: Sequence[stream.LogRequest], prefix: bool, ignores: bool) -> None:
    """Follow all logs at the same time."""
    async with TaskGroup() as tasks:
        for request in requests:
            tasks.create_task(_copy(client, request, prefix, ignores))


async def _copy(client: Client, request: stream.LogRequest, prefix: bool, ignores: bool) -> None:
    at_line_start = True
    with _PrintedErrors(ignores):
        async for chunk in client.log(request):
            write_all(STDOUT, _add_prefix(chunk.data, request, at_line_start) if prefix else chunk.data)
            at_line_start = chunk.data.endswith(b"\n")


async def print_all(client: Client, request: stream.LogRequest, prefix: bool) -> None:
    """Download a complete log, and then print it.

    If the log were streamed, a slow reader such as a pager could exceed the server's timeout.
    """
    data = b"".join([chunk.data async for chunk in client.log(request)])
    write_all(STDOUT, _add_prefix(data, request, True) if prefix and data else data)


def _add_prefix(data: bytes, request: stream.LogRequest, at_line_start: bool) -> bytes:
    lead = f"[pod/{request.target.pod}/{request.target.container}] ".encode()
    return re.sub(rb"\n(?=.)", b"\n" + lead, (lead if at_line_start else b"") + data, flags=re.DOTALL)
