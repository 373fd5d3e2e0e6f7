"""The ranges of cpu.shares (cgroup v1) and cpu.weight (cgroup v2), and Kubernetes' conversion between them.

This module is pure (it does no I/O).
"""

SHARES_MIN, SHARES_MAX = 2, 262_144
WEIGHT_MIN, WEIGHT_MAX = 1, 10_000


def pod_weight_of(shares: int) -> int:
    """Convert a pod's cpu.shares to cpu.weight. The mapping is linear, as in Kubernetes' kubelet."""
    above_min = min(max(shares, SHARES_MIN), SHARES_MAX) - SHARES_MIN
    return WEIGHT_MIN + above_min * (WEIGHT_MAX - WEIGHT_MIN) // (SHARES_MAX - SHARES_MIN)
