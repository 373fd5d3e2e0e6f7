"""Fair queuing: limits the concurrent requests of a priority level, and orders those that wait.

Requests of one flow, such as those of one user, share a few of the level's queues, and the queues take turns. So a
client that floods the server delays itself most. Source: Kubernetes' page "API Priority and Fairness".
"""

import asyncio
import random
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache

WAIT_S = 15.0
"""The maximum time that a request may wait in a queue, in seconds."""


class Full(Exception):
    """Raised when a priority level cannot accept more requests. The message is Kubernetes' rejection reason."""


@dataclass(eq=False)
class Queue:
    """A queue of waiting requests. The queue with the lowest ``served`` count is served next."""

    waiting: deque[asyncio.Future[None]] = field(default_factory=deque)
    served: int = 0


@dataclass(eq=False)
class Level:
    """A priority level, which runs up to ``seats`` requests at once and queues the rest. None means no limit.

    A level can lend up to ``lendable`` idle seats to other levels, and borrow up to ``borrowable`` seats.
    """

    name: str
    uid: str = ""
    seats: int | None = None
    lendable: int = 0
    borrowable: float = 0
    queues: int = 0
    hand_size: int = 1
    length_max: int = 0
    executing: int = 0
    others: Sequence[Level] = ()
    """All priority levels that have a concurrency limit, including this level."""
    refused: Counter[str] = field(default_factory=Counter)
    """Rejected requests by reason."""
    _queues: dict[int, Queue] = field(default_factory=dict)
    """Queues with waiting requests, by number."""

    def enter(self) -> bool:
        """Admit a request if there is spare capacity and no request is queued. Return whether it was admitted."""
        if self.seats is not None and (self._queues or not self._has_seat()):
            return False
        self.executing += 1
        return True

    def leave(self) -> None:
        """Record that a request has finished, and admit waiting requests."""
        self.executing -= 1
        self.dispatch()
        if self.lendable:  # others may borrow it
            for other in self.others:
                if other._queues:
                    other.dispatch()

    @property
    def waiting(self) -> int:
        """The number of queued requests."""
        return sum(len(queue.waiting) for queue in self._queues.values())

    def _has_seat(self) -> bool:
        if self.seats is None or self.executing < self.seats:
            return True
        return self.executing - self.seats < self.borrowable and self._free_to_borrow() > 0

    def _free_to_borrow(self) -> int:
        """Return the number of concurrency slots that can be borrowed from other priority levels."""
        free = borrowed = 0
        for other in self.others:
            assert other.seats is not None
            free += min(other.lendable, max(0, other.seats - other.executing)) if other is not self else 0
            borrowed += max(0, other.executing - other.seats)
        return free - borrowed

    def dispatch(self) -> None:
        """Admit waiting requests while concurrency slots are free."""
        while self._queues and self._has_seat():
            number, queue = min(self._queues.items(), key=lambda item: item[1].served)
            waiter = queue.waiting.popleft()
            queue.served += 1
            if not queue.waiting:
                del self._queues[number]
            if not waiter.done():
                self.executing += 1
                waiter.set_result(None)

    async def wait(self, flow: str) -> None:
        """Queue a request and wait until it may run. Raises Full if it is rejected or times out."""
        if not self.queues:
            self._refuse("concurrency-limit")
        hand = _hand(flow, self.queues, self.hand_size)
        number = min(hand, key=lambda index: len(self._queues[index].waiting) if index in self._queues else 0)
        queue = self._queues.get(number)
        if queue is None:  # a new queue must not overtake those that have been waiting
            turns = min((other.served for other in self._queues.values()), default=0)
            queue = self._queues[number] = Queue(served=turns)
        if len(queue.waiting) >= self.length_max:
            self._refuse("queue-full")
        waiter = asyncio.get_running_loop().create_future()
        queue.waiting.append(waiter)
        self.dispatch()  # a seat may have become free since the request asked for one
        try:
            async with asyncio.timeout(WAIT_S):
                await waiter
        except BaseException as err:
            if waiter.done() and not waiter.cancelled():  # it got the seat at the same moment
                self.leave()
            else:
                self._forget(number, waiter)
            if isinstance(err, TimeoutError):
                self._refuse("time-out")
            raise

    def _forget(self, number: int, waiter: asyncio.Future[None]) -> None:
        queue = self._queues.get(number)
        if queue is not None and waiter in queue.waiting:
            queue.waiting.remove(waiter)
            if not queue.waiting:
                del self._queues[number]

    def _refuse(self, reason: str) -> None:
        self.refused[reason] += 1
        raise Full(reason)


@lru_cache(1024)
def _hand(flow: str, queues: int, size: int) -> tuple[int, ...]:
    """Choose the queues that a flow may use by shuffle sharding, so that two flows rarely get the same set."""
    return tuple(random.Random(flow).sample(range(queues), min(size, queues)))
