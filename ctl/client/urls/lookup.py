"""Wait until an object or a container is reachable from this shell, and return its URLs."""

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol
from urllib.parse import urlsplit

from knarr.ctl.client.advice import for_cluster, for_engine, why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.local_cluster import local_state_dir
from knarr.ctl.client.urls.model import NeedsPortForwardError, NotReady, Target, Url
from knarr.ctl.client.urls.reach import Shell, Unreachable, is_local, proxy_request_dir
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.state.isolation import last_isolation
lazy from knarr.control.client import errors
lazy from knarr.ctl.client.engine.api import connect, path_of
lazy from knarr.ctl.client.objects.discovery import KindDiscovery, discover_gateway_api
lazy from knarr.ctl.client.objects.resources import one_object
lazy from knarr.ctl.client.urls.cluster import ClusterObject, has_url, withdraw_stale_requests
lazy from knarr.ctl.client.urls.container import Container
lazy from knarr.ctl.local.state.layout import Layout
lazy from knarr.protos.k8s.core_v1_pb2 import Service
lazy from knarr.protos.k8s.networking_v1_pb2 import Ingress

EXPOSABLE = ("Pod", "Deployment", "ReplicaSet", "ReplicationController")
POLL_S = 0.2
SETTLE_S = 2.0
"""How long to wait for the preferred address once a fallback works. It also delays the "Waiting" message."""


class Subject(Protocol):
    """An API object or container whose URLs can be looked up."""

    async def targets(self) -> list[Target]:
        """Return the addresses at which the object is currently served. Raises NotReady."""

    async def check_backends(self, target: Target) -> str:
        """Describe a problem with the target's backends, such as "has no ready pods", or return an empty string."""


class Result(NamedTuple):
    """The URLs that currently work, and a description of any remaining problem."""

    urls: list[Url]
    problem: str = ""


def _warn(text: str) -> None:
    cli.echo(f"Warning: {text}", err=True)


async def wait_for_urls(
    subject: Subject,
    make_shell: Callable[[], Shell],
    name: str,
    advice: str,
    every: bool,
    timeout_s: float,
    warn: Callable[[str], object] = _warn,
) -> list[Url]:
    """Wait until ``subject`` is reachable, and return its URLs.

    If a problem remains at the timeout, warn about it, or raise CtlError if no URL works.
    """
    started = time.monotonic()
    is_announced = False
    settled_after = timeout_s
    while True:
        waited = time.monotonic() - started
        urls, problem = await _check(subject, make_shell(), name, every)
        if has_fallback := any(item.is_fallback for item in urls):
            settled_after = min(settled_after, waited + SETTLE_S)
        if not problem and (not has_fallback or waited >= settled_after):
            return urls
        if problem and time.monotonic() - started >= timeout_s:
            if not urls:
                raise CtlError(f"{name} {problem}. {advice}")
            warn(f"{name} {problem}. {advice}")
            return urls
        if problem and waited >= SETTLE_S and not is_announced:
            cli.echo(f"Waiting up to {timeout_s:g}s: {name} {problem}", err=True)
            is_announced = True
        time.sleep(POLL_S)  # noqa: ASYNC251 - the command runs without an event loop


async def _check(subject: Subject, shell: Shell, name: str, every: bool) -> Result:
    try:
        all_targets = await subject.targets()
        targets = [target for target in all_targets if every or not target.is_extra]
    except NotReady as err:
        return Result([], str(err))
    urls = []
    problems = []
    for target in targets:
        shell.open(target)
        try:
            urls.append(shell.reach(target))
        except Unreachable as err:
            if target.internal_remedy and not (err.is_refused or shell.can_open(target)):
                text = f"{name} has only a cluster IP, which this shell cannot reach. {target.internal_remedy}"
                raise NeedsPortForwardError(text) from err
            if every or not urls:
                problems.append(f"is not reachable from this shell: {err}")
        if not every and urls and urls[-1].is_sufficient:
            del urls[:-1]
            break
    urls = urls if every else urls[:1]
    for target in {item.target.backends: item.target for item in urls}.values() if urls else targets[:1]:
        if problem := await subject.check_backends(target):
            problems.append(problem)
    return Result(urls, ", and ".join(list(dict.fromkeys(problems))[:2]))


def forwarder_report_dir(state_dir: Path) -> Path | None:
    """Return the directory where a rootless cluster lists its forwarded ports, or None if no forwarding is needed."""
    layout = Layout(state_dir)
    is_rootless = os.geteuid() != 0 and os.access(layout.rootless, os.F_OK)
    return layout.logs if is_rootless or last_isolation(layout).opens_ports_on_host else None


async def find_type(context: Context, name: str) -> str:
    """Return ``service``, ``ingress`` or ``container``, whichever first has an object with this name.

    Raises CtlError.
    """
    cause = ""
    try:
        async with context.client(blocking=True) as client:
            for word, message in (("service", Service), ("ingress", Ingress)):
                with suppress(errors.NotFound):
                    await client.get(message, name, context.current_namespace())
                    return word
    except (CtlError, errors.ApiError) as err:  # containers need no cluster
        cause = f" (cannot check the cluster: {err})"
    with suppress(CtlError, OSError):
        if context.layout.settings.exists() or context.listening_engine_socket():
            connect(context).get(f"{path_of(name)}/json")
            if cause and (context.layout.config.exists() or context.config or context.context_name):
                cli.echo(f"Warning: using the container {name}, but a Service may have that name too{cause}", err=True)
            return "container"
    raise CtlError(f"no Service, Ingress or container is named {name}{cause}; for other types, use TYPE/NAME")


async def object_urls(
    context: Context, words: Sequence[str], every: bool, timeout_s: float, warn: Callable[[str], object] = _warn
) -> list[Url]:
    """Return the URLs of the object that arguments such as ``["service/web"]`` refer to.

    Call this through ``run_blocking``, without an event loop.
    """
    namespace = context.current_namespace()
    server = context.target().server
    host = urlsplit(server if "://" in server else f"//{server}").hostname or ""
    state_dir = local_state_dir(context)
    report_dir = forwarder_report_dir(state_dir) if state_dir else None
    is_remote = not state_dir and not is_local(host)
    async with context.client(blocking=True) as client:
        await discover_gateway_api(client)
        with KindDiscovery(context):
            kind, name = one_object(words)
        if not has_url(kind):
            flag = "" if namespace == "default" else f" -n {namespace}"
            expose = for_cluster(f"ctl expose {kind.singular}/{name}{flag} --type=LoadBalancer --port=PORT", context)
            remedy = f"'{expose}' creates a Service for it"
            text = "only routes, Gateways, Ingresses, Services and containers have a URL"
            raise CtlError(f"{text}; {remedy}" if kind.native in EXPOSABLE else text)
        if state_dir and kind.native == "Service" and (request_dir := report_dir or proxy_request_dir(state_dir)):
            await withdraw_stale_requests(client, request_dir)
        runtime = context.runtime_endpoint if context.is_own_cluster() else ""
        subject = ClusterObject(client, kind, f"{namespace}/{name}", host, runtime, state_dir)
        advice = "For details, run: " + why_command(f"{kind.singular}/{name}", namespace, context)
        return await wait_for_urls(
            subject,
            lambda: Shell(report_dir, bool(state_dir), is_remote, state_dir=state_dir),
            f"{kind.kind} {name}",
            advice,
            every,
            timeout_s,
            warn,
        )


async def container_urls(context: Context, name: str, every: bool, timeout_s: float) -> list[Url]:
    """The URLs of a container's published ports. Run it with ``run_blocking``."""
    subject = Container(connect(context), name)
    report_dir = forwarder_report_dir(context.layout.state_dir)
    advice = "For details, run: " + for_engine(f"ctl container logs {name}", context)
    return await wait_for_urls(subject, lambda: Shell(report_dir), f"container {name}", advice, every, timeout_s)
