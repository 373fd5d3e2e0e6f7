"""The URL that ``describe``, ``why`` and ``tree`` show for an object. Unlike ``ctl url``, this never waits."""

import socket
from collections.abc import Sequence
from pathlib import Path

from knarr.control.api.kind import Kind
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.local_cluster import local_state_dir
from knarr.ctl.client.urls.cluster import ClusterObject, has_url
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.client.urls.model import NotReady, Socket, Target, Url
from knarr.ctl.client.urls.reach import Shell, Unreachable
from knarr.ctl.lib.errors import CtlError
from knarr.network.forwarded_ports import LOCALHOST, Port, plan_inward

UNPRIVILEGED_PORTS = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")


async def url_text(context: Context, client: Client, kind: Kind, namespace: str, name: str) -> str:
    """Return an object's first URL, the reason why it is unreachable, or an empty string if it has no URL."""
    return (await url_texts(context, client, [(kind, namespace, name)], " (if the port speaks HTTP)"))[0]


async def url_texts(
    context: Context, client: Client, objects: Sequence[tuple[Kind, str, str]], caveat: str = ""
) -> list[str]:
    """Return the first URL of each (kind, namespace, name), or the reason why the object is unreachable.

    The text is empty for objects without an address. It is also empty for remote clusters, where a check may take
    seconds. ``caveat`` is appended to a URL whose scheme is only the default for unknown ports.
    """
    if not any(has_url(kind) for kind, _, _ in objects) or (state_dir := local_state_dir(context)) is None:
        return [""] * len(objects)
    found = [await _find_targets(client, state_dir, *obj) for obj in objects]
    report_dir = forwarder_report_dir(state_dir)
    shell = Shell(report_dir, is_member=True, is_quick=True, state_dir=state_dir)
    shell.prefetch(found)
    return [
        _summarize(shell, targets, namespace, name, report_dir is not None, caveat)
        for (_, namespace, name), targets in zip(objects, found, strict=True)
    ]


async def _find_targets(client: Client, state_dir: Path, kind: Kind, namespace: str, name: str) -> list[Target]:
    subject = ClusterObject(client, kind, f"{namespace}/{name}", LOCALHOST, state_dir=state_dir)
    try:
        return await subject.targets() if has_url(kind) else []
    except NotReady, CtlError, errors.ApiError:
        return []


def _summarize(shell: Shell, targets: list[Target], namespace: str, name: str, is_rootless: bool, caveat: str) -> str:
    failures = []
    urls = list[Url]()
    for target in (target for target in targets if not target.is_extra):
        try:
            urls.append(shell.reach(target))
        except Unreachable as err:
            if shell.can_open(target) and not err.is_refused:
                flag = "" if namespace == "default" else f" -n {namespace}"
                failures.append(f"run 'ctl url service/{name}{flag}' to open a port on this host")
            elif target.internal_remedy and not err.is_refused:
                failures.append(f"none, it has only a cluster IP. {target.internal_remedy}")
            else:
                failures.append(f"{_expected_url(target, is_rootless)} (not reachable now: {err})")
        if urls and urls[-1].is_sufficient:
            is_guess = target.scheme == "http" and not (target.is_http or target.is_grpc)
            return str(urls[-1]) + (caveat if is_guess else "")
    return urls[0].with_command() if urls else next(iter(failures), "")


def _expected_url(target: Target, is_rootless: bool) -> Url:
    """Return the URL that a currently unreachable target is expected to have once its pods are ready."""
    host, port = target.sockets[0]
    if is_rootless:
        lowest = int(UNPRIVILEGED_PORTS.read_text())
        for place in plan_inward([Port(socket.IPPROTO_TCP, host, port)], [host], lowest):
            return Url(target, Socket(place.address, place.number))
    return Url(target, Socket(host, port))
