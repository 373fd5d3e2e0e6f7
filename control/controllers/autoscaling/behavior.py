"""Scaling behavior: how fast an autoscaler may change the replicas, given recent proposals and changes.

Source: kubernetes.io, Horizontal Pod Autoscaling, "Configurable scaling behavior".

This module is pure (it does no I/O).
"""

import math
from dataclasses import dataclass, field
from typing import NamedTuple

from knarr.control.api.defaults import default_behavior
from knarr.control.api.meta import copy_of
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling

HISTORY_S = 3600
"""The seconds of scaling history to keep, which covers the longest allowed stabilization window and policy period."""
DOWN_WINDOW_S = 300

MESSAGES = {
    "ReadyForNewScale": "recommended size matches current size",
    "ScaleUpStabilized": (
        "recent recommendations were lower than current one, applying the lowest recent recommendation"
    ),
    "ScaleDownStabilized": (
        "recent recommendations were higher than current one, applying the highest recent recommendation"
    ),
    "DesiredWithinRange": "the desired count is within the acceptable range",
    "ScaleUpLimit": "the desired replica count is increasing faster than the maximum scale rate",
    "ScaleDownLimit": "the desired replica count is decreasing faster than the maximum scale rate",
    "TooManyReplicas": "the desired replica count is more than the maximum replica count",
    "TooFewReplicas": "the desired replica count is less than the minimum replica count",
}
"""The messages for the reasons that ``apply_behavior`` returns."""


@dataclass
class History:
    """An autoscaler's recent history, as (time, recommended replicas) and (time, change in replicas) pairs."""

    proposals: list[tuple[float, int]] = field(default_factory=list)
    changes: list[tuple[float, int]] = field(default_factory=list)

    def forget(self, now: float) -> None:
        """Drop entries that are older than every window."""
        self.proposals = [entry for entry in self.proposals if now - entry[0] < HISTORY_S]
        self.changes = [entry for entry in self.changes if now - entry[0] < HISTORY_S]


class Recommendation(NamedTuple):
    """A desired replica count, with the condition reasons for stabilization (``window``) and limiting (``limit``)."""

    replicas: int
    window: str
    limit: str


def apply_behavior(
    spec: autoscaling.HorizontalPodAutoscalerSpec, replicas: int, proposed: int, history: History, now: float
) -> Recommendation:
    """Apply the stabilization windows, scaling policies and replica bounds to the ``proposed`` replica count."""
    if spec.HasField("behavior"):
        behavior: autoscaling.HorizontalPodAutoscalerBehavior = copy_of(spec.behavior)
        default_behavior(behavior)
        stabilized = _stabilize(behavior, replicas, proposed, history, now)
        up = max(replicas, _rate_limit(behavior.scaleUp, 1, replicas, history, now))
        down = min(replicas, _rate_limit(behavior.scaleDown, -1, replicas, history, now))
    else:  # Kubernetes keeps its older rules for this case, although its manual describes default policies
        stabilized = max([proposed, *(number for at, number in history.proposals if now - at < DOWN_WINDOW_S)])
        up = max(2 * replicas, 4)
        down = 0
    if stabilized == proposed:
        window = "ReadyForNewScale"
    elif stabilized < proposed:
        window = "ScaleUpStabilized"
    else:
        window = "ScaleDownStabilized"
    upper, lower = min(up, spec.maxReplicas), max(down, spec.minReplicas)
    if stabilized > upper:
        return Recommendation(upper, window, "ScaleUpLimit" if up < spec.maxReplicas else "TooManyReplicas")
    if stabilized < lower:
        return Recommendation(lower, window, "ScaleDownLimit" if down > spec.minReplicas else "TooFewReplicas")
    return Recommendation(stabilized, window, "DesiredWithinRange")


def _stabilize(
    behavior: autoscaling.HorizontalPodAutoscalerBehavior, replicas: int, proposed: int, history: History, now: float
) -> int:
    """Return the replica count closest to ``proposed`` that the recommendations in the stabilization windows allow."""
    up = behavior.scaleUp
    down = behavior.scaleDown
    down_s = down.stabilizationWindowSeconds if down.HasField("stabilizationWindowSeconds") else DOWN_WINDOW_S
    lowest = min([proposed, *(number for at, number in history.proposals if now - at < up.stabilizationWindowSeconds)])
    highest = max([proposed, *(number for at, number in history.proposals if now - at < down_s)])
    return min(max(replicas, lowest), highest)


def _rate_limit(rules: autoscaling.HPAScalingRules, sign: int, replicas: int, history: History, now: float) -> int:
    """Return the furthest replica count that the scaling policies allow. ``sign`` is 1 for up and -1 for down."""
    if rules.selectPolicy == "Disabled":
        return replicas
    limits = []
    for policy in rules.policies:
        before = replicas - sum(number for at, number in history.changes if now - at < policy.periodSeconds)
        step = policy.value if policy.type == "Pods" else math.ceil(before * policy.value / 100)
        limits.append(before + sign * step)
    return max(limits) if (sign > 0) == (rules.selectPolicy != "Min") else min(limits)
