"""Searches for an order of concurrent requests that explains their responses.

A model splits each request into atomic steps. For example, ``docker restart`` stops and then starts, and other requests
may come in between. Every step must happen between the sending of its request and the response.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any

from sim.engine.history import Request

Step = Callable[[Any, float], Iterable[Hashable]]
"""Takes a state and the latest time at which the step can happen. Returns the possible next states, if any."""


def require(condition: Callable[[Any], object]) -> Step:
    """Return a step that changes nothing, and that is possible only in a state that meets ``condition``."""
    return lambda state, deadline: [state] if condition(state) else []


def find_unexplained(
    initial: Hashable, plans: Sequence[tuple[Request, Sequence[Step]]], spontaneous: Step = lambda *_: ()
) -> Request | None:
    """Return the first request that no order explains, or None. ``spontaneous`` is a step that needs no request."""
    plans = sorted((plan for plan in plans if plan[1] and plan[0].ended_at < math.inf), key=lambda p: p[0].ended_at)
    # A node holds the model's state, and the number of steps that each request has left.
    pending = [(initial, tuple(len(steps) for _, steps in plans))]
    seen = set(pending)
    furthest = 0
    while pending:
        state, left = pending.pop()
        unfinished = [index for index, count in enumerate(left) if count]
        if not unfinished:
            return None
        first = unfinished[0]
        furthest = max(furthest, first)
        deadline = plans[first][0].ended_at
        successors = [(after, left) for after in spontaneous(state, deadline)]
        for index in reversed(unfinished):
            request, steps = plans[index]
            if request.sent_at <= deadline:
                rest = (*left[:index], left[index] - 1, *left[index + 1 :])
                successors += [(after, rest) for after in steps[-left[index]](state, deadline)]
        if not plans[first][0].has_result:  # its remaining steps may never have happened
            successors.append((state, (*left[:first], 0, *left[first + 1 :])))
        pending += [node for node in successors if node not in seen]
        seen.update(successors)
    return plans[furthest][0]
