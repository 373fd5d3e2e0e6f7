"""Node pressure: decides which pressure conditions are true and which eviction thresholds require action.

The rules are the Kubernetes kubelet's. A threshold that is met sets its node condition immediately and requires action
after its grace period. It then counts as met until the minimum reclaim is free as well. A condition stays true for the
transition period after its threshold was last met, so that it does not flap.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from knarr.control.kubelet.config.settings import EvictionPolicy
from knarr.control.kubelet.config.thresholds import SIGNALS, Threshold


@dataclass(frozen=True)
class Level:
    """How much of a resource is available, and its capacity: in bytes, inodes or processes."""

    available: int
    capacity: int


Levels = Mapping[str, Level]
"""The measured resource levels, by eviction signal name. Signals that cannot be measured are omitted."""


@dataclass(frozen=True)
class State:
    """The state that is carried from one node pressure check to the next."""

    acting: tuple[Threshold, ...] = ()
    """The thresholds whose grace period has expired and that are still met."""
    since: Mapping[Threshold, float] = field(default_factory=dict)
    """When each threshold was first met."""
    seen: Mapping[str, float] = field(default_factory=dict)
    """The last time that each pressure condition was observed."""


@dataclass(frozen=True)
class Evaluation:
    """The result of a node pressure check. ``due`` lists the thresholds that require action, most urgent first."""

    state: State
    conditions: frozenset[str]
    due: tuple[Threshold, ...]


def evaluate(policy: EvictionPolicy, levels: Levels, state: State, now: float) -> Evaluation:
    """Compare the measured resource levels with the eviction thresholds."""
    crossed = dict.fromkeys(
        [*thresholds_met(policy.thresholds, levels), *thresholds_met(state.acting, levels, with_minimum_reclaim=True)]
    )
    since = {threshold: state.since.get(threshold, now) for threshold in crossed}
    seen = {**state.seen, **{SIGNALS[threshold.signal].condition: now for threshold in crossed}}
    seen = {condition: at for condition, at in seen.items() if at == now or now - at < policy.transition_s}
    due = [threshold for threshold, at in since.items() if now - at >= threshold.grace_s]
    urgent = sorted(due, key=lambda threshold: list(SIGNALS).index(threshold.signal))
    return Evaluation(State(tuple(due), since, seen), frozenset(seen), tuple(urgent))


def thresholds_met(
    thresholds: Iterable[Threshold], levels: Levels, with_minimum_reclaim: bool = False
) -> list[Threshold]:
    """Return the eviction thresholds that are met, optionally raising each threshold by its minimum reclaim."""
    return [
        threshold
        for threshold in thresholds
        if (level := levels.get(threshold.signal)) is not None
        and level.available < required_available(threshold, level, with_minimum_reclaim)
    ]


def required_available(threshold: Threshold, level: Level, with_minimum_reclaim: bool = False) -> int:
    """Return the amount of a resource that must be available to avoid eviction."""
    extra = threshold.reclaim.of(level.capacity) if with_minimum_reclaim and threshold.reclaim is not None else 0
    return threshold.amount.of(level.capacity) + extra
