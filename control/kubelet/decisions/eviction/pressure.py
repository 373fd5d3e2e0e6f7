"""Node pressure: decides which pressure conditions are true and which eviction thresholds require action. Pure.

The rules are the Kubernetes kubelet's. A threshold that is met sets its node condition immediately and requires action
after its grace period. It then counts as met until the minimum reclaim is free as well. A condition stays true for the
transition period after its threshold was last met, so that it does not flap.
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
"""By signal. A signal that cannot be measured is missing, and its thresholds are never met."""


@dataclass(frozen=True)
class State:
    """The state to keep from one check to the next."""

    acting: tuple[Threshold, ...] = ()
    """Thresholds that were met for their grace period and are not relieved yet."""
    since: Mapping[Threshold, float] = field(default_factory=dict)
    """When each threshold was first met."""
    seen: Mapping[str, float] = field(default_factory=dict)
    """When a threshold of each condition was last met."""


@dataclass(frozen=True)
class Evaluation:
    """The state to keep, the node conditions that are true, and the thresholds to relieve, the most urgent first."""

    state: State
    conditions: frozenset[str]
    due: tuple[Threshold, ...]


def evaluate(policy: EvictionPolicy, levels: Levels, state: State, now: float) -> Evaluation:
    """Evaluate ``levels`` at time ``now``."""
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
    """The thresholds that are met. With ``with_minimum_reclaim`` one counts as met until its minimum reclaim is free as
    well."""
    return [
        threshold
        for threshold in thresholds
        if (level := levels.get(threshold.signal)) is not None
        and level.available < required_available(threshold, level, with_minimum_reclaim)
    ]


def required_available(threshold: Threshold, level: Level, with_minimum_reclaim: bool = False) -> int:
    """How much must be available for ``threshold`` not to be met."""
    extra = threshold.reclaim.of(level.capacity) if with_minimum_reclaim and threshold.reclaim is not None else 0
    return threshold.amount.of(level.capacity) + extra
