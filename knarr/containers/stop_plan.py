"""Describes how to stop a container when its node shuts down.

The kubelet and the Docker engine may have exited by then, so they store a *stop plan* in an annotation on each
container. ``ctl down`` executes the plans through CRI, and a pod's supervisor executes them when it gets SIGTERM. All
containers go through these steps in parallel, within their grace periods:

1. Run the preStop hook.
2. Wait for the pod's containers that are listed in ``after`` to stop.
3. Send the stop signal, and then SIGKILL when the grace period ends.

Pod supervisors import this module, so it avoids loading ``typing`` and ``pathlib``.
"""

import json
lazy import http.client
lazy import ssl
lazy from urllib.parse import quote, urlsplit

from knarr.concurrency.timeouts import POLL_S_MAX
from knarr.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import NotRequired, TypedDict

    class PreStop(TypedDict, total=False):
        """A preStop hook: a command, a pause, or a GET request."""

        command: list[str]
        sleep_s: int
        url: str
        headers: dict[str, str]

    class StopPlan(TypedDict):
        """The settings for stopping a container, which are stored as JSON in an annotation."""

        grace_s: int
        after: NotRequired[list[str]]
        """The names of the containers that must stop before this sidecar."""
        hook: NotRequired[PreStop]


ANNOTATION = "knarr.dev/stop-plan"
POD_GRACE = "io.kubernetes.pod.terminationGracePeriod"
"""The annotation in which every kubelet records a pod's grace period."""
DEFAULT_GRACE_S = 30
MIN_GRACE_S = 2
"""The minimum time between the stop signal and SIGKILL, even if earlier steps have used up the grace period."""
TIMEOUT_S = 60
"""The default cap on grace periods at shutdown. It is below the 90 s after which systemd kills a session."""


def read(container: Mapping[str, str], sandbox: Mapping[str, str]) -> StopPlan:
    """Return a container's stop plan, given the annotations of the container and its sandbox.

    If an earlier release or another kubelet created the container, the result contains only the grace period.
    """
    try:
        plan: StopPlan = json.loads(container.get(ANNOTATION, ""))
        if isinstance(plan["grace_s"], int):
            return plan
    except ValueError, TypeError, KeyError:
        pass
    seconds = container.get(POD_GRACE) or sandbox.get(POD_GRACE, "")
    return {"grace_s": int(seconds) if seconds.isdecimal() else DEFAULT_GRACE_S}


def remaining_grace_s(grace_s: float, elapsed_s: float) -> float:
    """Return the time to allow between the stop signal and SIGKILL, after the earlier steps took ``elapsed_s``."""
    return max(grace_s - elapsed_s, min(grace_s, MIN_GRACE_S))


def send_request(hook: PreStop, timeout_s: float, locate: Callable[[str, int], tuple[str, int]]) -> None:
    """Send a preStop hook's GET request, and block until the response arrives. Raises OSError.

    ``locate`` returns the real address for a host and a port. As in the kubelet, TLS certificates are not verified.
    """
    timeout_s = min(timeout_s, POLL_S_MAX)
    try:
        url = urlsplit(hook["url"])
        server = locate(url.hostname or "", url.port or (443 if url.scheme == "https" else 80))
        connection = http.client.HTTPConnection(*server, timeout=timeout_s)
        if url.scheme == "https":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            connection = http.client.HTTPSConnection(*server, timeout=timeout_s, context=context)
        try:
            target = quote(f"{url.path}?{url.query}" if url.query else url.path, safe="%/?:@!$&'()*+,;=")
            headers = hook.get("headers", {})
            has_host = any(name.lower() == "host" for name in headers)
            connection.request("GET", target, headers=headers if has_host else {"Host": url.netloc, **headers})
            status = connection.getresponse().status
        finally:
            connection.close()
    except (http.client.HTTPException, ValueError) as err:  # omit the error text, which may quote a header's value
        raise OSError(f"invalid request or response ({type(err).__name__})") from err
    if status >= 400:
        raise OSError(f"HTTP status {status}")


def is_wait_pointless(plan: StopPlan, pid: int, stop_signal: int) -> bool:
    """Return whether the container is a single idle process that will never see its stop signal, such as ``sleep``.

    The kernel discards signals that PID 1 of a namespace does not handle. The result is False if the check is
    inconclusive, or if the container has a preStop hook or a custom grace period.
    """
    if plan["grace_s"] != DEFAULT_GRACE_S or "hook" in plan:
        return False
    try:
        return discards_signal(pid, stop_signal) and not procfs.children(pid)
    except OSError, KeyError, ValueError:
        return False


def discards_signal(pid: int, number: int) -> bool:
    """Return whether a process is idle, is PID 1 of its namespace, and has no handler for the signal.

    Raises OSError, KeyError or ValueError.
    """
    return any(_discards_signal(pid, number) for _ in range(3))  # it may wake up during a check


def _discards_signal(pid: int, number: int) -> bool:
    status = _status(pid)
    waits_in = procfs.read(pid, "wchan").strip()
    pids = status["NSpid"].split()
    return (
        len(pids) > 1
        and pids[-1] == "1"
        and not any(int(status[mask], 16) >> (number - 1) & 1 for mask in ("SigCgt", "SigIgn", "SigBlk"))
        # The masks omit signals that the process awaits in sigtimedwait(2), so check that it was asleep in another call
        # the whole time.
        and waits_in not in ("", "0")
        and "sigtimedwait" not in waits_in
        and status["State"].startswith("S")
        and _status(pid) == status
    )


def _status(pid: int) -> dict[str, str]:
    return procfs.status(pid) | {"SigQ": ""}  # SigQ also changes with the user's other processes
