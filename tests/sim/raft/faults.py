"""The faults, their frequency and their severity, all drawn from the run's single random number generator."""

import random
from dataclasses import dataclass, replace
from typing import Any

from sim.raft.network import Conditions

from knarr.raftstore.raft.core import ReadOption


@dataclass
class Plan:
    """The parameters of one run. Rates are probabilities per tick for the whole cluster."""

    members: int
    clients: int
    settings: dict[str, Any]
    """The settings for the core's configuration."""
    conditions: Conditions
    crash: float
    down_ticks: float
    partition: float
    partition_ticks: float
    stall: float
    skew: float
    """Clocks run up to this much faster or slower."""
    transfer: float
    membership: float
    checkpoint: float
    keep: int
    """The number of entries that are retained before a checkpoint."""
    disk_delay: float
    disk_failure: float
    at_leader: float
    """The share of faults and requests that target a member that considers itself the leader."""
    think_ticks: float
    """The maximum pause of a client between two operations."""
    impatience: float
    """The share of operations for which the client does not wait for a response before starting the next one."""
    lease_ticks: float = 0.0
    """Lease holders act at an average interval of half this many ticks; 0 disables them."""


def draw(rng: random.Random, kind: str = "") -> Plan:
    """Draw the parameters of a run. Each kind of fault is absent from some runs, so that it cannot mask others."""
    plan = _draw_any(rng)
    storm = rng.random() < 0.25
    return KINDS[kind](rng, plan) if kind else _storm(rng, plan) if storm else plan


def _storm(rng: random.Random, plan: Plan) -> Plan:
    """Leaders change faster than their entries replicate, which exercises Raft's subtler rules (Figure 8)."""
    settings = plan.settings | {
        "election_ticks": 5,
        "heartbeat_ticks": 1,
        "message_bytes_max": 1,
        "inflight_messages_max": rng.choice([1, 2]),
        "uncommitted_bytes_max": 0,
    }
    return replace(
        plan,
        members=rng.choice([3, 3, 5]),
        clients=4,
        settings=settings,
        conditions=Conditions(
            loss=rng.choice([0.1, 0.3]), duplication=0.1, delay=rng.choice([0.5, 2.0]), straggling=0.02
        ),
        crash=rng.choice([0.05, 0.15]),
        down_ticks=10,
        partition=rng.choice([0.02, 0.1]),
        partition_ticks=15,
        stall=0.0,
        membership=0.0,
        disk_delay=0.5,
        at_leader=0.9,
        think_ticks=1,
        impatience=0.7,
    )


def _draw_any(rng: random.Random) -> Plan:
    def rate(maximum: float) -> float:
        return rng.choice([0.0, maximum / 4, maximum])

    lease = rng.random() < 0.25
    election_ticks = rng.choice([5, 10, 10, 20])
    return Plan(
        members=rng.choice([1, 2, 3, 3, 3, 3, 5, 5]),
        clients=rng.choice([2, 3, 4]),
        settings={
            "election_ticks": election_ticks,
            "heartbeat_ticks": rng.choice([1, 2]) if election_ticks < 20 else 4,
            "pre_vote": rng.random() < 0.8,
            "check_quorum": lease or rng.random() < 0.8,
            "read_option": ReadOption.LEASE if lease else ReadOption.SAFE,
            "message_bytes_max": rng.choice([1, 60, 200, 1 << 20]),
            "inflight_messages_max": rng.choice([1, 4, 256]),
            "inflight_bytes_max": rng.choice([0, 150, 1 << 20]),
            "uncommitted_bytes_max": rng.choice([0, 150, 1000, 1 << 20]),
            "apply_bytes_max": rng.choice([0, 1, 200]),
            "lazy_commit": rng.random() < 0.7,
        },
        conditions=Conditions(
            loss=rate(0.2),
            duplication=rate(0.2),
            delay=rng.choice([0.05, 0.5, 2.0]),
            straggling=rate(0.05),
        ),
        crash=rate(0.02),
        down_ticks=rng.choice([5, 30, 100]),
        partition=rate(0.02),
        partition_ticks=rng.choice([10, 40, 120]),
        # Leases rely on clocks, and on processes that do not pause between checking the lease and responding.
        stall=0.0 if lease else rate(0.01),
        skew=rng.choice([0.0, 0.2]) if lease else rng.choice([0.0, 0.2, 1.0]),
        transfer=rate(0.01),
        membership=rate(0.02),
        checkpoint=rate(0.1),
        keep=rng.choice([0, 2, 20]),
        disk_delay=rng.choice([0.05, 0.5, 3.0]),
        disk_failure=rate(0.002),
        at_leader=rng.choice([0.2, 0.6]),
        think_ticks=rng.choice([1, 5]),
        impatience=rng.choice([0.0, 0.3]),
    )


def _leases(rng: random.Random, plan: Plan) -> Plan:
    """Leaders that hold leases are repeatedly partitioned while they receive reads."""
    plan = _storm(rng, plan)
    settings = plan.settings | {
        "election_ticks": 10,
        "heartbeat_ticks": 3,
        "lease_ticks": 8,
        "check_quorum": True,
        "read_option": ReadOption.LEASE,
        "message_bytes_max": 1 << 20,
        "inflight_messages_max": 256,
    }
    quiet = Conditions(loss=0.02, duplication=0.1, delay=0.5, straggling=0.02)
    return replace(plan, settings=settings, conditions=quiet, crash=0.01, partition=0.05, partition_ticks=40, skew=0.1)


def _members(rng: random.Random, plan: Plan) -> Plan:
    """The membership changes constantly."""
    return replace(
        plan,
        members=rng.choice([2, 3, 4]),
        membership=rng.choice([0.03, 0.1]),
        partition=0.06,
        partition_ticks=40,
        checkpoint=0.1,
        keep=0,
    )


def _stalls(rng: random.Random, plan: Plan) -> Plan:
    """Leaders are paused until another is elected, then resumed. Their stale timers must cause no harm."""
    plan = _storm(rng, plan)
    settings = plan.settings | {"message_bytes_max": 1 << 20, "inflight_messages_max": 256}
    quiet = Conditions(loss=0.02, duplication=0.1, delay=0.5, straggling=0.02)
    return replace(
        plan,
        settings=settings | {"check_quorum": True, "read_option": ReadOption.SAFE, "uncommitted_bytes_max": 1 << 20},
        conditions=quiet,
        crash=0.005,
        partition=0.01,
        stall=0.03,
        skew=0.0,
        lease_ticks=4.0,
    )


def _calm(rng: random.Random, plan: Plan) -> Plan:
    """No faults occur."""
    none: dict[str, float] = dict.fromkeys(["crash", "partition", "stall", "skew", "transfer", "membership"], 0.0)
    return replace(plan, members=3, conditions=Conditions(), checkpoint=0.0, disk_failure=0.0, disk_delay=0.1, **none)  # type: ignore[arg-type]


KINDS = {"calm": _calm, "storm": _storm, "leases": _leases, "members": _members, "stalls": _stalls}
