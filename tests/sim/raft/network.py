"""The network between members: it drops, delays, duplicates and reorders messages, and can be partitioned."""

import random
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from knarr.raftstore.raft.message import Message, MsgProp


@dataclass
class Conditions:
    """Network conditions. Delays are in ticks."""

    loss: float = 0.0
    duplication: float = 0.0
    delay: float = 0.1
    straggling: float = 0.0
    """The share of messages that are delayed for very long, so that many others overtake them."""


class Network:
    """Directed links between all members."""

    def __init__(self, dice: random.Random, later: Callable[..., None], counts: Counter[str]) -> None:
        self.conditions = Conditions()
        self._dice = dice
        self._later = later
        self._counts = counts
        self._cut: set[tuple[int, int]] = set()

    def cut(self, senders: Iterable[int], receivers: Iterable[int]) -> None:
        """Drop all messages from ``senders`` to ``receivers``."""
        receivers = list(receivers)
        self._cut |= {(sender, receiver) for sender in senders for receiver in receivers if sender != receiver}

    def heal(self) -> None:
        """Remove all partitions."""
        self._cut.clear()

    def send(self, sender: int, message: Message, deliver: Callable[[Message], Any]) -> bool:
        """Send ``message``, and return whether it will arrive. The receiver may be down by then."""
        rng = self._dice
        conditions = self.conditions
        if (sender, message.to) in self._cut:
            self._counts["message cut off"] += 1
            return False
        if rng.random() < conditions.loss:
            self._counts["message lost"] += 1
            return False
        self._later(self._delay(), deliver, message)
        if rng.random() < conditions.duplication and type(message) is not MsgProp:
            self._counts["message duplicated"] += 1
            self._later(self._delay(), deliver, message)
        return True

    def _delay(self) -> float:
        rng = self._dice
        conditions = self.conditions
        if rng.random() < conditions.straggling:
            self._counts["message delayed for long"] += 1
            return rng.random() * 40
        return rng.random() * conditions.delay
