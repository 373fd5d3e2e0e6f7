"""``ctl wait``: waits until a condition holds, a field has a value, or an object is created or deleted."""

import asyncio
import re
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Any

from control.api.codec import to_json
from control.api.formats import jsonpath
from control.api.kind import Kind
from control.client import Client, errors
from ctl.client.command import all_namespaces, cluster_command
from ctl.client.context import Context
from ctl.client.objects.resources import format_name
from ctl.client.objects.targets import Target, find_targets, selection
from ctl.lib.errors import CtlError
from ctl.lib.parsing import cli
from ctl.lib.parsing.durations import parse_duration
from ctl.verbs.read.readiness import wait_until_ready

FOREVER_S = 7 * 24 * 3600.0


Goal = Callable[[Any | None], bool]
"""Whether the goal is reached. Gets the object, or None if it does not exist."""


def parse_goal(text: str) -> Goal:
    """Parse ``condition=Ready[=False]``, ``jsonpath={.a}[=value]``, ``create`` or ``delete``. Raises CtlError."""
    form, _, rest = text.partition("=")
    if form == "delete" and not rest:
        return lambda obj: obj is None
    if form == "create" and not rest:
        return lambda obj: obj is not None
    if form == "condition" and rest:
        name, _, status = rest.partition("=")
        return lambda obj: obj is not None and _condition(obj, name, status or "true")
    if form == "jsonpath" and (match := re.fullmatch(r"(\{.*?\})(?:=(.*))?", rest, re.DOTALL)):
        path, value = match[1], match[2]
        return lambda obj: obj is not None and _field(obj, path, value)
    raise CtlError(
        f'unrecognized condition: "{text}"; '
        f"use condition=NAME[=VALUE], jsonpath={{PATH}}[=VALUE], ready, create or delete"
    )


def _condition(obj: Any, name: str, status: str) -> bool:
    conditions = (to_json(obj).get("status") or {}).get("conditions") or ()
    return any(
        str(condition.get("type")).lower() == name.lower() and str(condition.get("status")).lower() == status.lower()
        for condition in conditions
    )


def _field(obj: Any, path: str, value: str | None) -> bool:
    try:
        matches = jsonpath.find(path, to_json(obj))
    except jsonpath.JSONPathError:
        return False
    return bool(matches) and (value is None or jsonpath.show(matches[0]) == value)


@cluster_command(in_loop=True)
@selection
@all_namespaces
async def wait(
    context: Context,
    client: Client,
    words: Sequence[str] = cli.argument(nargs=-1, metavar="TYPE[/NAME] [NAME...]"),
    goal_text: str = cli.option(
        "--for",
        required=True,
        metavar="GOAL",
        help="Condition to wait for: ready, delete, create, condition=NAME, jsonpath=...",
    ),
    timeout: str = cli.option(
        "--timeout",
        default="30s",
        show_default=True,
        metavar="DURATION",
        help="Maximum time to wait; 0: check once, negative: a week.",
    ),
    **which: Any,
) -> None:
    """Wait for a condition on objects: 'ctl wait pod/x --for=condition=Ready'.

    GOAL is condition=NAME[=VALUE], jsonpath={PATH}[=VALUE], create or delete, as in 'ctl wait rc/x
    --for=jsonpath={.status.readyReplicas}=3'. If an object does not exist yet, the command waits for it.

    GOAL ready waits for rollouts, Jobs, pods and the Ready condition of other kinds: 'ctl wait -f k8s/ --for=ready'.
    It fails early if a pod cannot start or keeps crashing.
    """
    goal, seconds = None if goal_text == "ready" else parse_goal(goal_text), parse_duration(timeout)
    targets = await find_targets(context, client, words, **which)
    if not targets:
        raise CtlError("no matching resources found")
    if goal is None:
        await wait_until_ready(client, targets, FOREVER_S if seconds < 0 else seconds)
        return cli.echo("\n".join(f"{format_name(target.kind, target.name)} condition met" for target in targets))
    async with asyncio.TaskGroup() as tasks:
        for target in targets:
            tasks.create_task(_wait(client, target, goal, FOREVER_S if seconds < 0 else seconds))


async def _wait(client: Client, target: Target, goal: Goal, timeout_s: float) -> None:
    kind, name = target.kind, target.name
    try:
        async with asyncio.timeout(max(timeout_s, 1.0)):
            await until(client, kind, name, target.namespace, goal, once=timeout_s == 0)
    except TimeoutError:
        raise CtlError(f"timed out waiting for the condition on {kind.plural}/{name}") from None
    cli.echo(f"{format_name(kind, name)} condition met")


async def until(client: Client, kind: Kind, name: str, namespace: str, goal: Goal, once: bool = False) -> None:
    """Return when ``goal`` is reached. With ``once``, check only once, and raise TimeoutError if it is not."""
    fields = f"metadata.name={name}"
    while True:
        page = await client.list(kind.message, namespace or None, field_selector=fields)
        if goal(page.items[0] if page.items else None):
            return
        if once:
            raise TimeoutError
        watch = client.watch(
            kind.message, namespace or None, field_selector=fields, resource_version=page.resource_version
        )
        try:
            async with aclosing(watch) as events:
                async for event in events:
                    if event.type != "BOOKMARK" and goal(None if event.type == "DELETED" else event.object):
                        return
        except errors.Expired:
            continue
