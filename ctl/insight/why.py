"""``ctl why``: explains the state of an object, or why a request is denied."""

import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import suppress
from shutil import get_terminal_size

lazy from google.protobuf.json_format import MessageToDict

from knarr.control.api.kinds import KNOWN, UnknownKind, missing_type_hint
from knarr.control.client import Client, errors
from knarr.control.commands.listing import page_size
from knarr.control.commands.output import json_text
from knarr.control.insight.formatting import type_and_name
from knarr.ctl.client import advice
from knarr.ctl.client.command import all_namespaces
from knarr.ctl.client.config import NoCluster
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.discovery import KindDiscovery, discover_gateway_api
from knarr.ctl.client.objects.explanations import explain_object
from knarr.ctl.client.objects.pods import WORKLOADS, resolve_object
from knarr.ctl.client.objects.references import reference
from knarr.ctl.client.objects.resources import full_name, parse_requests
from knarr.ctl.insight.history import url_line
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.messages import columns_of
from knarr.ctl.lib.parsing import cli
from knarr.protos.knarr import insight_pb2 as pb
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.control.api.gateway import names
lazy from knarr.ctl.client.engine import why as why_containers
lazy from knarr.ctl.client.engine.api import Client as Engine
lazy from knarr.ctl.client.engine.api import connect

LOOKUP_KINDS = (*WORKLOADS, "cronjobs", "services", "ingresses", "persistentvolumeclaims", "nodes")
"""The kinds in which a bare name is looked up, after pods."""
CONTAINER_KINDS = ("container", "containers")
WIDTH_MAX = 100
"""The maximum line width of the output, in columns."""


@cli.command()
@all_namespaces
def why(
    context: Context,
    all_namespaces: bool,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="[NAME|TYPE|TYPE/NAME]"),
    verb: str = cli.option(
        "--verb", default="", metavar="VERB", help="Explain whether you, or the --as user, may use this verb."
    ),
    subresource: str = cli.option(
        "--subresource", default="", metavar="NAME", help="With --verb: the subresource, such as log or scale."
    ),
    output_format: str = cli.option("-o", "--output", type=cli.choice("json"), default="", help="Output format."),
) -> None:
    """Explain an object's state, even if it was deleted, and what to try next: 'ctl why pod/web-1', 'ctl why web'.

    'ctl why' alone lists everything in the namespace that needs attention, most severe first; 'ctl why pods' does so
    for one kind. 'ctl why --as ann --verb delete pod/web-1' explains which role a user lacks.
    'ctl why container/db' explains a Docker container or a Compose service, and 'ctl why containers' all of them.
    """
    if subresource and not verb:
        raise CtlError("--subresource needs --verb, which specifies the action")
    if verb and not words:
        raise CtlError(f"specify a kind or an object, as in 'ctl why --verb {verb} pods'")
    kind, _, name = "/".join(words).partition("/")
    if kind in CONTAINER_KINDS and not verb:
        engine = connect(context)
        response = why_containers.explain(engine, name) if name else why_containers.overview(engine)
        return _print(context, response, output_format)
    if context.chunk_size is not None:
        page_size.set(context.chunk_size)
    may_be_container = not (verb or name or context.namespace or context.act_as)
    try:
        with KindDiscovery(context):
            response, urls = run_blocking(
                _explain(context, words, all_namespaces, verb, subresource, not output_format)
            )
    except (NoCluster, errors.NotFound) as err:
        found = _explain_containers(context, kind, isinstance(err, errors.NotFound)) if may_be_container else None
        if found is None:
            raise
        cli.echo(f"No object is named {kind}: using container/{found.object.name}" if kind else str(err), err=True)
        return _print(context, found, output_format)
    containers = _explain_containers(context, "", True) if may_be_container and not words else None
    if containers is not None and containers.is_problem:
        response.summary += f" Outside the cluster, {containers.summary}"
        if output_format:
            response.reasons.extend(pb.Reason(text=item.summary, object=item.object) for item in containers.problems)
    _print(context, response, output_format, all_namespaces, urls, keeps_user=not verb)
    if containers is not None and (containers.is_problem or containers.reasons) and not output_format:
        cli.echo("")
        _print(context, containers, "")


def _explain_containers(context: Context, name: str, has_cluster: bool) -> pb.WhyResponse | None:
    """Explain one or all Docker containers. Return None if that fails, or if the command targets another cluster."""
    with suppress(CtlError, OSError):
        if (not has_cluster or context.is_own_cluster()) and (path := context.listening_engine_socket()):
            return why_containers.explain(Engine(path), name) if name else why_containers.overview(Engine(path), False)
    return None


async def _explain(
    context: Context, words: Sequence[str], all_namespaces: bool, verb: str, subresource: str, with_url: bool
) -> tuple[pb.WhyResponse, list[str]]:
    """Ask the cluster to explain an object. Return the response, and a list with the object's ``URL:`` line, if any."""
    async with context.client(blocking=True) as client:
        ref = await _resolve_target(context, client, words, verb)
        if all_namespaces and ref.name:
            raise CtlError("--all-namespaces is for lists: specify the object's namespace with -n")
        if all_namespaces:
            ref.namespace = ""
        request = pb.WhyRequest(object=ref, verb=verb, subresource=subresource)
        request.with_other_namespaces = not (words or context.namespace)
        response = await explain_object(client, request)
        return response, await url_line(context, client, ref) if with_url and not verb else []


def _print(
    context: Context,
    response: pb.WhyResponse,
    output_format: str,
    all_namespaces: bool = False,
    urls: Sequence[str] = (),
    keeps_user: bool = True,
) -> None:
    for explanation in (response, *response.problems):
        _complete_steps(context, explanation, keeps_user)
    if output_format:
        return cli.echo(json_text(MessageToDict(response), indent=4), raw=True)
    # In a terminal, the wrapping is left to cli.inform, which keeps commands and URLs whole.
    width = sys.maxsize if columns_of(sys.stdout) else min(get_terminal_size((WIDTH_MAX, 0)).columns, WIDTH_MAX)
    summary, *details = render(context, response, width, all_namespaces)
    for line in (summary, *urls, *details):
        cli.inform(line)


def _complete_steps(context: Context, response: pb.WhyResponse, keeps_user: bool) -> None:
    """Add the flags that select this cluster to the suggested commands. The API server does not know them."""
    is_container = response.object.kind == "Container" and not response.object.api_version
    for step in response.next:
        if is_container:
            step.command = advice.for_engine(step.command, context)
            continue
        if advice.needs_other_host(step.command, context):
            step.purpose += " (only for a cluster of knarr, on its own host)"
        step.command = advice.for_cluster(step.command, context, keeps_user)


async def _resolve_target(context: Context, client: Client, words: Sequence[str], verb: str) -> pb.ObjectRef:
    """Resolve the arguments to an object reference. An empty name selects a whole kind or namespace."""
    if len(words) > 1 or (words and "/" in words[0]):
        return reference(context, words)
    namespace = context.current_namespace()
    if not words:
        return pb.ObjectRef(namespace=namespace)
    try:
        if not verb:  # 'db' or 'job' may be the name of both an object and a kind
            return reference(context, [full_name(await resolve_object(client, words[0], namespace, LOOKUP_KINDS))])
    except errors.NotFound, errors.Forbidden:
        pass
    try:
        kind = parse_requests(words)[0].kind
    except CtlError, UnknownKind:
        if verb or missing_type_hint(words[0]):
            raise
        route = await _find_gateway_object(client, words[0], namespace)
        return reference(context, [route] if route else ["pod", words[0]])  # the pod may have been deleted
    return pb.ObjectRef(api_version=kind.api_version, kind=kind.kind, namespace=namespace if kind.namespaced else "")


async def _find_gateway_object(client: Client, name: str, namespace: str) -> str:
    """Return ``TYPE/NAME`` for the route or Gateway with this name, or an empty string."""
    await discover_gateway_api(client)
    installed = [resource for resource in (*names.ROUTES.values(), names.GATEWAYS) if resource in KNOWN.defined()]
    with suppress(errors.NotFound, errors.Forbidden):
        return full_name(await resolve_object(client, name, namespace, installed)) if installed else ""
    return ""


def render(context: Context, response: pb.WhyResponse, width: int, with_namespaces: bool = False) -> Iterator[str]:
    """The lines of an explanation. The summary is not wrapped, so that the first line contains the cause."""
    yield response.summary
    names = [
        f"{problem.object.kind.lower()}/{problem.object.name}"
        + (f" -n {problem.object.namespace}" if with_namespaces and problem.object.namespace else "")
        for problem in response.problems
    ]
    for name, problem in zip(names, response.problems, strict=True):
        text = problem.summary.removeprefix(f"{problem.object.kind} {problem.object.name} ")
        log = f" From the log: {problem.error_line}" if problem.error_line not in text else ""
        yield f"{name:{max(map(len, names))}}   {text}{log}"
    for reason in response.reasons:
        yield from _lines(reason, 0, width)
    if response.log_lines:
        yield from ("", "The end of the log:", *(f"  {line}" for line in response.log_lines))
    if names:
        first = response.problems[0].object
        target = type_and_name(first.api_version, first.kind, first.name)
        yield from ("", f"For reasons and next steps: {advice.why_command(target, first.namespace, context)}")
    if response.next:
        yield ""
        yield "Try next:"
        for step in response.next:
            yield f"  {step.command}"
            yield from textwrap.wrap(step.purpose, width, initial_indent="      ", subsequent_indent="      ")


def _lines(reason: pb.Reason, depth: int, width: int) -> Iterator[str]:
    indent = "  " * depth
    yield from textwrap.wrap(
        reason.text, width, initial_indent=f"{indent}- ", subsequent_indent=f"{indent}  ", break_on_hyphens=False
    )
    for cause in reason.because:
        yield from _lines(cause, depth + 1, width)
