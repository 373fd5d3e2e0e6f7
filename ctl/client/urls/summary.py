"""The URL that ``describe``, ``why`` and ``tree`` show for an object. Unlike ``ctl url``, this never waits."""

import socket
from pathlib import Path

from control.api.kind import Kind
from control.client import Client, errors
from ctl.client.context import Context
from ctl.client.urls.cluster import ClusterObject, has_url
from ctl.client.urls.lookup import forwarder_report_dir, local_state_dir
from ctl.client.urls.model import NotReady, Socket, Target, Url
from ctl.client.urls.reach import Shell, Unreachable
from ctl.lib.errors import CtlError
from ctl.local.host.port_forwarder.plan import LOCALHOST, Port, plan_inward

UNPRIVILEGED_PORTS = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")


async def url_text(context: Context, client: Client, kind: Kind, namespace: str, name: str) -> str:
    """The object's first URL with what a request needs besides, or why this shell has none.

    It is "" for an object without an address, and for one of a cluster on another host, where a check may take seconds.
    """
    if not has_url(kind) or (state_dir := local_state_dir(context)) is None:
        return ""
    try:
        targets = await ClusterObject(client, kind, f"{namespace}/{name}", LOCALHOST).targets()
    except (NotReady, CtlError, errors.ApiError):
        return ""
    report_dir = forwarder_report_dir(state_dir)
    shell, failures, urls = Shell(report_dir, is_member=True, is_quick=True), [], list[Url]()
    for target in targets:
        try:
            urls.append(shell.reach(target))
        except Unreachable as err:
            if shell.can_open(target) and not err.is_refused:
                flag = "" if namespace == "default" else f" -n {namespace}"
                failures.append(f"run 'ctl url service/{name}{flag}' to open a port on this host")
            elif target.internal_remedy and not err.is_refused:
                failures.append(f"none, it has only a cluster IP. {target.internal_remedy}")
            else:
                failures.append(f"{_expected_url(target, report_dir is not None)} (not reachable now: {err})")
        if urls and urls[-1].is_sufficient:
            return str(urls[-1])
    return urls[0].with_command() if urls else next(iter(failures), "")


def _expected_url(target: Target, is_rootless: bool) -> Url:
    """The URL that a target will have. The port of a Service is open only while it has ready pods."""
    host, port = target.sockets[0]
    if is_rootless:
        lowest = int(UNPRIVILEGED_PORTS.read_text())
        for place in plan_inward([Port(socket.IPPROTO_TCP, host, port)], [host], lowest):
            return Url(target, Socket(place.address, place.number))
    return Url(target, Socket(host, port))
