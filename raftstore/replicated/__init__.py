"""Replicated values and leader election for any asyncio program: raftos' public API on knarr's consensus core.

::

    import knarr.raftstore.replicated as raftos

    await raftos.register("127.0.0.1:8000", cluster=["127.0.0.1:8001", "127.0.0.1:8002"])
    await raftos.wait_until_leader("127.0.0.1:8000")
    await raftos.Replicated(name="counter").set(42)

Each module imports only from those to its left: ``errors, serializers, cryptors, state_machine ← config ← files ←
peers ← replica ← registry ← objects``.
"""

from knarr.raftstore.replicated import cryptors, serializers
from knarr.raftstore.replicated.config import config, configure
from knarr.raftstore.replicated.errors import NotALeaderException, OutcomeUnknown, ReplicationError
from knarr.raftstore.replicated.objects import Replicated, ReplicatedDict, ReplicatedList
from knarr.raftstore.replicated.registry import get_leader, register, stop, wait_until_leader

__all__ = [
    "NotALeaderException",
    "OutcomeUnknown",
    "Replicated",
    "ReplicatedDict",
    "ReplicatedList",
    "ReplicationError",
    "config",
    "configure",
    "cryptors",
    "get_leader",
    "register",
    "serializers",
    "stop",
    "wait_until_leader",
]
