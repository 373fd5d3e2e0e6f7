"""Checks that waits and streams end when they should, and that they deliver what they should."""

import json
import math
import re
from collections.abc import Iterator

from sim.engine.history import Container, History, Request

ENDED_BY_EXIT = ("wait", "logs", "attach")


def find_stream_faults(history: History, statuses: dict[str, str]) -> Iterator[str]:
    """Yield the faults of all streams so far. The engine is at rest, and ``statuses`` has its containers by key."""
    for request in history.requests:
        container = history.containers.get(request.target)
        if request.verb == "events":
            for container in history.containers.values():
                yield from _check_events(request, container)
        elif request.is_open:
            if not _may_be_open(request, container, statuses.get(request.target)):
                yield f"a request has not ended: {request.describe()}"
        elif request.verb in ENDED_BY_EXIT and request.has_succeeded and not _is_complete(request, container, history):
            yield f"a stream has ended too early or with wrong content: {request.describe()} {request.body}"


def _may_be_open(request: Request, container: Container, status: str | None) -> bool:
    if status is None or not request.status:
        return False
    condition = request.options.get("condition")
    if condition == "removed":
        return True
    if any(request.accepted_at < run.exited_at < math.inf for run in container.runs):
        return False
    if request.verb == "logs":
        return container.process is not None
    return condition != "not-running" or status not in ("created", "exited")


def _is_complete(request: Request, container: Container, history: History) -> bool:
    runs = container.runs
    starts = history.requests_for(container.key, "start", "restart")
    # The engine has told a client about these runs before the request was sent.
    confirmations = [start.ended_at for start in starts if start.has_succeeded and start.ended_at < request.sent_at]
    known = [run for run in runs if run.started_at < max(confirmations, default=0)]
    if any(run.exited_at > request.ended_at for run in known):
        return False
    if request.verb == "logs":
        lines = re.findall(r"run \d+ [a-z]+", request.body.decode())
        written = [f"run {number + 1} {text}" for number in range(len(runs)) for text in ("begins", "ends")]
        return len(lines) >= 2 * len(known) and lines == written[: len(lines)]
    if request.verb == "wait" and known:
        codes = [run.process.exit_code for run in runs[len(known) - 1 :]]
        return request.document["StatusCode"] in (*codes, 128)  # 128 is the code of a failed start
    return True


def _check_events(request: Request, container: Container) -> Iterator[str]:
    events = map(json.loads, request.body.splitlines())
    own = [event["Action"] for event in events if event["Actor"]["Attributes"].get("key") == container.key]
    actions = [action for action in own if action in ("create", "start", "die", "destroy")]
    if not re.fullmatch("(create|die)?(startdie)*(start|destroy)?", "".join(actions)):
        yield f"the events of {container.key} are out of order: {actions}"
    starts = sum(request.accepted_at < run.started_at for run in container.runs)
    exits = sum(request.accepted_at < run.exited_at < math.inf for run in container.runs)
    if request.is_open and (actions.count("start") < starts or actions.count("die") < exits):
        yield f"events of {container.key} are missing: {actions}"
