"""Eviction thresholds: the signals, and the notation of thresholds (``memory.available<100Mi``).

Source: Kubernetes, Node-pressure Eviction; the kubelet's flags ``--eviction-*`` and KubeletConfiguration.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from fractions import Fraction

from knarr.control.api.formats import quantity
from knarr.formats.units import duration_s

MEMORY = "MemoryPressure"
DISK = "DiskPressure"
PIDS = "PIDPressure"


class SettingError(ValueError):
    """A setting is invalid. The message says which setting, and what is expected."""


@dataclass(frozen=True)
class Signal:
    """Describes an eviction signal by its node condition, the resource that it measures, and its value notation."""

    condition: str
    resource: str
    notation: str = "binary"


SIGNALS = {
    "memory.available": Signal(MEMORY, "memory"),
    "nodefs.available": Signal(DISK, "ephemeral-storage"),
    "nodefs.inodesFree": Signal(DISK, "inodes", "decimal"),
    "imagefs.available": Signal(DISK, "ephemeral-storage"),
    "imagefs.inodesFree": Signal(DISK, "inodes", "decimal"),
    "pid.available": Signal(PIDS, "pids", "decimal"),
}
"""The eviction signals, in the order in which they are handled. Memory is first because it runs out fastest."""


@dataclass(frozen=True)
class Amount:
    """An absolute quantity or a fraction of the capacity. A nonzero ``most`` is an upper limit."""

    value: Fraction
    is_share: bool = False
    most: int = 0

    def of(self, capacity: int) -> int:
        """Return the absolute amount for a given capacity, in bytes, inodes or processes."""
        amount = int(self.value * capacity) if self.is_share else int(self.value)
        return min(amount, self.most) if self.most else amount


@dataclass(frozen=True)
class Threshold:
    """An eviction threshold, such as ``memory.available<100Mi``.

    A hard threshold has a ``grace_s`` of 0. ``reclaim`` is the extra amount that must be freed before eviction stops.
    """

    signal: str
    amount: Amount
    grace_s: float = 0.0
    reclaim: Amount | None = None

    @property
    def is_hard(self) -> bool:
        """Whether the threshold evicts pods immediately, ignoring their grace periods."""
        return self.grace_s == 0


def parse_thresholds(
    hard: Mapping[str, str], soft: Mapping[str, str], graces: Mapping[str, str], reclaims: Mapping[str, str]
) -> tuple[Threshold, ...]:
    """Parse evictionHard, evictionSoft, evictionSoftGracePeriod and evictionMinimumReclaim. Raises SettingError."""
    periods = {signal: _grace(signal, text) for signal, text in graces.items()}
    if missing := [signal for signal in soft if signal not in periods]:
        raise SettingError(f"evictionSoft: {missing[0]} has no grace period: add it to evictionSoftGracePeriod")
    thresholds = [*_statements("evictionHard", hard)]
    thresholds += [
        replace(threshold, grace_s=periods[threshold.signal]) for threshold in _statements("evictionSoft", soft)
    ]
    minimum = {signal: _amount("evictionMinimumReclaim", signal, text) for signal, text in reclaims.items()}
    return tuple(replace(threshold, reclaim=minimum.get(threshold.signal)) for threshold in thresholds)


def _statements(setting: str, texts: Mapping[str, str]) -> list[Threshold]:
    """Parse the thresholds of evictionHard or evictionSoft. A value of 0% or 100% disables a threshold."""
    for signal in texts:
        _require_signal(setting, signal)
    enabled = ((signal, text) for signal, text in texts.items() if text not in ("0%", "100%"))
    return [Threshold(signal, _amount(setting, signal, text, positive=True)) for signal, text in enabled]


def _amount(setting: str, signal: str, text: str, positive: bool = False) -> Amount:
    _require_signal(setting, signal)
    try:
        share = text.endswith("%")
        amount = Amount(Fraction(text[:-1].strip()) / 100 if share else quantity.parse(text), share)
    except ValueError, ZeroDivisionError:
        raise SettingError(f"{setting}: {signal}: {text!r} is not a quantity (100Mi) or a percentage (10%)") from None
    if amount.value < 0 or (positive and not amount.value) or (share and amount.value > 1):
        raise SettingError(f"{setting}: {signal}: {text} must be {'at most 100%' if share else 'positive'}")
    return amount


def _grace(signal: str, text: str) -> float:
    _require_signal("evictionSoftGracePeriod", signal)
    try:
        return duration_s(text)
    except ValueError as err:
        raise SettingError(f"evictionSoftGracePeriod: {signal}: {err}") from None


def _require_signal(setting: str, signal: str) -> None:
    if signal not in SIGNALS:
        raise SettingError(f"{setting}: unknown signal {signal!r}: use one of {', '.join(SIGNALS)}")
