"""Plays histories on both control planes, and compares their objects after each step.

A step is over when the two sides agree, and neither has changed for a moment. If they do not agree, the step waits
much longer, for Kubernetes' timers. All of these periods are measured with the clock of ``pulse.py``.

Kubernetes' controllers race with each other, so some histories have several possible outcomes. A history that differs
is therefore played again, and it fails only if it differs every time.
"""

import itertools
import json
import re
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field

from support import retries
from support.controller_histories.families import Family, family_of
from support.controller_histories.history import History, Move, NotApplicableError
from support.controller_histories.mirror import Mirror
from support.controller_histories.pulse import Pulse
from support.controller_scenarios.comparison import WORKLOADS, differences
from support.known_differences import entries_for
from support.waiting import until

STEPS = 12
ATTEMPTS = 3
SIDE_BY_SIDE = 24
QUIET_S = 1.2
"""This exceeds the second for which Kubernetes' Job controller collects changes of pods."""
RESTLESS_S = 120
"""The time after which a step fails if its objects keep changing."""
_numbers = itertools.count()


@dataclass
class Attempt:
    """The result of playing a history once."""

    seed: int
    steps: int = 0
    unlisted: list[str] = field(default_factory=list)
    """The differences that known_differences.yaml does not cover."""
    diverged: bool = False
    """Whether a listed difference has ended the history."""
    reasons: set[str] = field(default_factory=set)
    """The reasons of all listed differences that were seen."""
    requests: list[str] = field(default_factory=list)

    @property
    def agrees(self) -> bool:
        return not self.unlisted and not self.diverged

    def __str__(self) -> str:
        title = f"History {self.seed} ({family_of(self.seed).name}) differs after step {self.steps}:"
        return "\n  ".join([title, *self.unlisted, "These were the requests to Kubernetes:", *self.requests])


class Comparison:
    def __init__(self, ours: Mirror, theirs: Mirror) -> None:
        self._ours = ours
        self._theirs = theirs
        self._pulse = Pulse([ours, theirs])
        self._known = entries_for("histories", version="{major}.{minor}".format(**theirs.plane.call("GET", "/version")))

    def run(self, seeds: Iterable[int]) -> list[list[Attempt]]:
        """Return the attempts of each history."""
        with ThreadPoolExecutor(SIDE_BY_SIDE) as pool, self._pulse.beating():
            first_attempts = list(pool.map(self.play, seeds))
            # The repetitions start only now, because the load of the other histories makes races more likely.
            return list(pool.map(self._repeat_until_equal, first_attempts))

    def _repeat_until_equal(self, first: Attempt) -> list[Attempt]:
        attempts = [first]
        while attempts[-1].unlisted and len(attempts) < ATTEMPTS:
            retries.note(f"history {first.seed}")
            attempts.append(self.play(first.seed))
        return attempts

    def play(self, seed: int) -> Attempt:
        family = family_of(seed)
        namespace = f"h{next(_numbers):04}"
        with (
            closing(History(seed, self._ours, namespace)) as ours,
            closing(History(seed, self._theirs, namespace)) as theirs,
        ):
            attempt = Attempt(seed, requests=theirs.requests)
            sides = ours, theirs
            moves = [_start(side, family) for side in sides]
            while self._settle(sides, family, attempt) and attempt.steps < STEPS:
                attempt.steps += 1
                self._ours.leniencies.pop(namespace, None)
                for side, possible in zip(sides, moves, strict=True):
                    _move(side, [side.last_move] if side.last_move and attempt.steps == STEPS else possible)
        return attempt

    def _settle(self, sides: Sequence[History], family: Family, attempt: Attempt) -> bool:
        """Wait for the end of a step, and record its differences. Return whether the history can continue."""
        started = time.monotonic()
        compared_at = None
        listed = []

        def is_over() -> bool:
            nonlocal compared_at, listed
            for side in sides:
                side.run_agents()
            changed_at = max(started, *(side.mirror.changed_at[side.namespace] for side in sides))
            quiet_s = self._pulse.seconds_since(changed_at)
            if quiet_s < QUIET_S or time.monotonic() - changed_at < family.period_s:
                attempt.unlisted = ["the objects keep changing"]
                return self._pulse.seconds_since(started) > RESTLESS_S
            if compared_at != changed_at:
                compared_at = changed_at
                state = json.dumps(sides[0].snapshot())
                request = attempt.requests[-1]
                entries = {line: self._entry_for(line, state, request) for line in _compare(sides, family)}
                listed = [entry for entry in entries.values() if entry]
                attempt.diverged = any(entry.get("diverges") for entry in listed)
                attempt.unlisted = [line for line, entry in entries.items() if not entry and not attempt.diverged]
            return (attempt.agrees and all(map(_is_observed, sides))) or quiet_s > family.patience_s

        until(is_over, timeout_s=10 * RESTLESS_S, max_delay_s=0.3)
        attempt.reasons |= {entry["reason"] for entry in listed}
        return attempt.agrees

    def _entry_for(self, line: str, state: str, request: str) -> dict | None:
        """Return the listed difference that covers ``line``.

        ``state`` is the JSON of knarr's objects, and ``request`` is the history's last request.
        """
        applicable = (entry for entry in self._known if re.search(entry.get("after", ""), request))
        matching = (entry for entry in applicable if re.search(entry["match"], line))
        return next((entry for entry in matching if re.search(entry.get("when", ""), state)), None)


def _start(history: History, family: Family) -> list[Move]:
    history.create(f"namespaces/{history.namespace}")
    moves = family.start(history)
    assert max(history.codes) < 300, history.requests
    return moves


def _move(history: History, moves: Sequence[Move]) -> None:
    candidates = [history.next_moves.pop(0)] if history.next_moves else history.sample(moves, len(moves))
    for move in candidates:
        with suppress(NotApplicableError):
            move()
            return
    raise AssertionError(f"no move is possible after {history.requests}")


def _compare(sides: Sequence[History], family: Family) -> list[str]:
    ours, theirs = sides
    notes = "".join(f" [{message}]" for message in ours.mirror.leniencies[ours.namespace])
    return [f"{family.name}: {line}{notes}" for line in differences(ours.snapshot(), theirs.snapshot())]


def _is_observed(history: History) -> bool:
    objects = history.mirror.objects(history.namespace)
    workloads = [obj for plural in WORKLOADS for obj in objects[plural]]
    is_current = all(obj["status"].get("observedGeneration") == obj["metadata"]["generation"] for obj in workloads)
    return is_current and history.expected()


def summarize(results: Sequence[Sequence[Attempt]]) -> str:
    """Count the histories by their result, and by the listed differences that they have shown."""
    outcomes = Counter(map(_outcome, results))
    reasons = Counter(reason for attempts in results for reason in attempts[0].reasons)
    lines = [f"{count:4} {text}" for text, count in outcomes.most_common()]
    lines += ["Listed differences:", *(f"{count:4} {text}" for text, count in reasons.most_common())]
    return "\n".join([f"Of {len(results)} histories:", *lines])


def _outcome(attempts: Sequence[Attempt]) -> str:
    if attempts[0].unlisted:
        return "differed every time" if attempts[-1].unlisted else "differed at first, but not when repeated"
    return "ended at a listed difference" if attempts[0].diverged else "had the same outcome"
