"""Decides from the seed which faults happen, and how long everything takes."""

import random
from collections import Counter

CALM_SHARE = 0.25
"""The share of runs without any fault. Only there can no retry or restart hide a missing wake-up."""
SLOW_SHARE = 0.2
"""The share of runs in which a particular kind of work is slow."""
AIMED_MAX = 3
"""How often each kind of aimed fault can happen in a run."""


class Faults:
    """The faults of one run.

    Each run turns some kinds of fault off, and makes others more frequent. That finds more races than an even mix does,
    in which one fault often repairs the damage of another.
    """

    def __init__(self, rng: random.Random, counts: Counter[str]) -> None:
        self._random = rng
        self._counts = counts
        self._weights: dict[str, float] = {}
        self._slowness_s: dict[str, float] = {}
        self._targets: dict[tuple[str, str], bool] = {}
        self._typical_s = rng.choice([0.0002, 0.001, 0.005])
        self.is_calm = rng.random() < CALM_SHARE
        self.have_ended = False

    def stop(self) -> None:
        """End the faults. From now on, everything succeeds within milliseconds."""
        self.have_ended = True

    def happens(self, kind: str, chance: float) -> bool:
        """Decide whether a fault happens now, and count it if so. ``chance`` is the average over many runs."""
        return not self.is_calm and self._draw(kind, chance)

    def is_aimed_at(self, kind: str, moment: str, share: float) -> bool:
        """Decide whether a fault hits a moment, such as the end of a particular call, and count it if so.

        Each run chooses ``share`` of the moments by name, so a rare moment is hit about as often as a frequent one.
        """
        if self.is_calm or self.have_ended or self._counts[kind] >= AIMED_MAX:
            return False
        if (kind, moment) not in self._targets:
            self._targets[kind, moment] = self._random.random() < share
        if not self._targets[kind, moment] or self._random.random() < 0.3:
            return False
        self._targets[kind, moment] = self._random.random() < 0.3  # usually, let the next attempt get further
        self._counts[kind] += 1
        return True

    def latency(self) -> float:
        """Return the time that a short step takes on a healthy host, such as sending a packet."""
        return self._random.uniform(0, 2 * self._typical_s)

    def holdup(self, kind: str) -> float:
        """Return a delay that is usually 0. Until the faults end, it can be two seconds, also in a calm run."""
        return 2 * 10 ** self._random.uniform(-2.5, 0) if self._draw(kind, 0.08) else 0.0

    def delay(self, kind: str = "slow step") -> float:
        """Return the time that a step takes, which is sometimes held up."""
        return self.latency() + self.holdup(kind)

    def slowness(self, work: str) -> float:
        """Return an extra delay for one kind of work. In each run, a few kinds are always slow until the faults end.

        This keeps the window of a race open while everything else runs at full speed.
        """
        if self.have_ended:
            return 0.0
        if work not in self._slowness_s:
            self._slowness_s[work] = self._random.choice([0.1, 2]) if self._random.random() < SLOW_SHARE else 0.0
        return self._random.uniform(0, self._slowness_s[work])

    def _draw(self, kind: str, chance: float) -> bool:
        if self.have_ended:
            return False
        if kind not in self._weights:
            self._weights[kind] = self._random.choice([0, 0, 0.5, 1.5, 3])
        if self._random.random() >= chance * self._weights[kind]:
            return False
        self._counts[kind] += 1
        return True
