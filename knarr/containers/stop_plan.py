"""How a container is stopped when its node stops.

The kubelet and the container engine put a *stop plan* into an annotation of each container, because they may be gone by
then. ``ctl down`` executes the plans through CRI, and a pod's supervisor executes them when it gets SIGTERM. For all
containers at once, and within the grace period:

1. run the preStop hook;
2. wait for the containers of the pod that are listed in ``after``;
3. send the stop signal, and SIGKILL at the end of the grace period.

Pod supervisors import this module, so it loads neither ``typing`` nor ``pathlib``.
"""

import json

from knarr.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import NotRequired, TypedDict

    class PreStop(TypedDict, total=False):
        """A preStop hook: a command, a pause, or a GET request."""

        command: list[str]
        sleep_s: int
        url: str
        headers: dict[str, str]

    class StopPlan(TypedDict):
        """The content of the annotation."""

        grace_s: int
        after: NotRequired[list[str]]
        """For a sidecar: the names of the containers that stop before it."""
        hook: NotRequired[PreStop]


ANNOTATION = "knarr.dev/stop-plan"
POD_GRACE = "io.kubernetes.pod.terminationGracePeriod"
"""The annotation in which every kubelet records a pod's grace period."""
DEFAULT_GRACE_S = 30
MIN_GRACE_S = 2
"""The least time between the stop signal and SIGKILL, if a hook or other containers have used up the grace period."""
TIMEOUT_S = 60
"""The default limit for all grace periods. systemd kills what is left of a session after 90 s."""


def read(container: "Mapping[str, str]", sandbox: "Mapping[str, str]") -> "StopPlan":
    """A container's plan, from its annotations and those of its sandbox. Pure.

    A container of an earlier release or of another kubelet has no plan, and gets only its grace period.
    """
    try:
        plan: StopPlan = json.loads(container.get(ANNOTATION, ""))
        if isinstance(plan["grace_s"], int):
            return plan
    except (ValueError, TypeError, KeyError):
        pass
    seconds = container.get(POD_GRACE) or sandbox.get(POD_GRACE, "")
    return {"grace_s": int(seconds) if seconds.isdecimal() else DEFAULT_GRACE_S}


def remaining_grace_s(grace_s: float, elapsed_s: float) -> float:
    """The time between the stop signal and SIGKILL, after the earlier steps took ``elapsed_s``. Pure."""
    return max(grace_s - elapsed_s, min(grace_s, MIN_GRACE_S))


def send_request(hook: "PreStop", timeout_s: float) -> None:
    """Send the GET request of a hook. Like the kubelet, it verifies no certificate. Blocks. Raises OSError."""
    import http.client
    import ssl
    from urllib.parse import quote, urlsplit

    try:
        url = urlsplit(hook["url"])
        connection = http.client.HTTPConnection(url.netloc, timeout=timeout_s)
        if url.scheme == "https":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            connection = http.client.HTTPSConnection(url.netloc, timeout=timeout_s, context=context)
        try:
            target = quote(f"{url.path}?{url.query}" if url.query else url.path, safe="%/?:@!$&'()*+,;=")
            connection.request("GET", target, headers=hook.get("headers", {}))
            status = connection.getresponse().status
        finally:
            connection.close()
    except (http.client.HTTPException, ValueError) as err:  # not its text, which may quote a header's value
        raise OSError(f"invalid request or response ({type(err).__name__})") from err
    if status >= 400:
        raise OSError(f"HTTP status {status}")


def is_wait_pointless(plan: "StopPlan", pid: int, stop_signal: int) -> bool:
    """Whether the container is one idle process that will never see its stop signal, such as ``sleep``.

    The kernel discards a signal for process 1 of a PID namespace unless that process handles it. In case of doubt the
    result is False, and it always is for a container with a hook or with a grace period other than the default.
    """
    if plan["grace_s"] != DEFAULT_GRACE_S or "hook" in plan:
        return False
    try:
        return discards_signal(pid, stop_signal) and not procfs.children(pid)
    except (OSError, KeyError, ValueError):
        return False


def discards_signal(pid: int, number: int) -> bool:
    """Whether a process is an idle process 1 that does not handle a signal. Raises OSError, KeyError, ValueError."""
    return any(_discards_signal(pid, number) for _ in range(3))  # it may wake up during a check


def _discards_signal(pid: int, number: int) -> bool:
    status = _status(pid)
    waits_in = procfs.read(pid, "wchan").strip()
    pids = status["NSpid"].split()
    return (
        len(pids) > 1
        and pids[-1] == "1"
        and not any(int(status[mask], 16) >> (number - 1) & 1 for mask in ("SigCgt", "SigIgn", "SigBlk"))
        # The masks omit the signals for which it waits in sigtimedwait(2). So it must have slept elsewhere throughout.
        and waits_in not in ("", "0")
        and "sigtimedwait" not in waits_in
        and status["State"].startswith("S")
        and _status(pid) == status
    )


def _status(pid: int) -> dict[str, str]:
    return procfs.status(pid) | {"SigQ": ""}  # SigQ counts for the whole user
