"""Login tokens, which clients send with later calls. This module implements simple tokens, and ``jwt.py`` JWTs."""

import secrets
import string
from collections.abc import Callable
from typing import Protocol

from knarr.raftstore.identity import Identity

SIMPLE_TTL_S = 300.0
"""Time without use after which a simple token expires, in seconds."""

_LETTERS = string.ascii_letters
_RANDOM_LETTERS = 16


class Tokens(Protocol):
    """The interface of a login token provider, which uses either simple tokens or JWTs."""

    def issue(self, user: str, auth_revision: int) -> str | None:
        """Create a token, or return None if the login must be replicated through the Raft log first."""

    def register(self, user: str, random_part: str, index: int) -> str:
        """Create and store the token for a login that was committed at log position ``index``."""

    def authenticate_token(self, token: str, auth_revision: int) -> Identity | None:
        """Return the identity for a token, or None if the token is unknown or has expired."""

    def forget_user(self, user: str) -> None:
        """Invalidate all tokens of a user."""

    def clear(self) -> None:
        """Invalidate all tokens."""


def random_part() -> str:
    """Create the part of a simple token that cannot be guessed."""
    return "".join(secrets.choice(_LETTERS) for _ in range(_RANDOM_LETTERS))


class SimpleTokens:
    """Manages tokens of the form ``<16 letters>.<log index>``, which each member keeps only in memory.

    After a restart, a member recovers only the tokens whose logins it replays from the log. Other clients must log in
    again.
    """

    def __init__(self, clock: Callable[[], float], ttl_s: float = SIMPLE_TTL_S) -> None:
        """Create an empty token table. ``clock`` must return monotonic time in seconds."""
        self._clock = clock
        self._ttl_s = ttl_s
        self._users: dict[str, str] = {}
        self._ends: dict[str, float] = {}

    def issue(self, user: str, auth_revision: int) -> str | None:
        """Return None, because a simple token must be replicated through the Raft log."""
        return None

    def register(self, user: str, random_part: str, index: int) -> str:
        """Create and store the token for a login that was committed at log position ``index``."""
        self._drop_expired()
        token = f"{random_part}.{index}"
        self._users[token] = user
        self._ends[token] = self._clock() + self._ttl_s
        return token

    def authenticate_token(self, token: str, auth_revision: int) -> Identity | None:
        """Renew a token and return its user at the current auth revision. Return None if it is unknown or expired."""
        user = self._users.get(token)
        if user is None or self._ends[token] <= self._clock():
            return None
        del self._ends[token]  # reinserted below, which keeps the dict in order of expiry
        self._ends[token] = self._clock() + self._ttl_s
        return Identity(user, auth_revision)

    def forget_user(self, user: str) -> None:
        """Invalidate all of a user's tokens."""
        for token in [token for token, owner in self._users.items() if owner == user]:
            del self._users[token], self._ends[token]

    def clear(self) -> None:
        """Invalidate all tokens."""
        self._users.clear()
        self._ends.clear()

    def _drop_expired(self) -> None:
        now = self._clock()
        for token, end in list(self._ends.items()):
            if end > now:
                return
            del self._users[token], self._ends[token]
