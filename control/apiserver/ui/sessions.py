"""The sessions of users who are signed in to the web UI.

``ctl ui`` gets a single-use *secret*. The browser exchanges the secret for a *ticket*, which identifies the session. It
then uses the ticket to get *tokens*, which authenticate its requests. The server stores only hashes of these values.

While the server is down, another local user could listen on its port and capture tickets and tokens. Tokens are
therefore invalid after a restart, and a ticket works only for the Linux user who signed in.
"""

import asyncio
import hashlib
import json
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Any, NamedTuple

from knarr.control.apiserver.identity import User

INVITATION_S = 60.0
"""The number of seconds for which a sign-in secret is valid."""

SESSION_S = 12 * 3600.0
SESSIONS_MAX = 1000
CLOCK_CHECK_S = 5.0
"""The interval at which an open stream checks whether its session has expired.

A single long timer would fire too late, because timers do not advance while the host is suspended.
"""


@dataclass(frozen=True)
class Credential:
    """A pending sign-in or an active session.

    ``owner`` is the UID of the Linux user whose browser may use it, if known. ``has_engine_access`` allows the session
    to see and control the host's Docker containers.
    """

    user: User
    ends_at: float
    owner: int | None = None
    has_engine_access: bool = False

    def is_valid(self, now: float, lifetime_s: float) -> bool:
        """Return whether the credential is unexpired.

        It is also invalid if it was issued over a minute in the future.
        """
        return 0 < self.ends_at - now <= lifetime_s + 60


class _Token(NamedTuple):
    ticket_hash: str = ""
    is_read_only: bool = True


class Sessions:
    """Tracks pending sign-ins, sessions and their tokens. ``clock`` returns the Unix time."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._invitations: dict[str, Credential] = {}
        self._sessions: dict[str, Credential] = {}
        self._tokens: dict[str, _Token] = {}
        self._signed_out = asyncio.Event()

    def invite(self, user: User, owner: int | None = None) -> str:
        """Create a single-use secret with which a browser can sign in as ``user``."""
        self._forget()
        return _add(self._invitations, Credential(user, self._clock() + INVITATION_S, owner))

    def find_invitation(self, secret: str) -> Credential | None:
        """Return the pending sign-in for a secret, or None if the secret is unknown, used or expired."""
        self._forget()
        return self._invitations.get(_hash(secret))

    def enter(self, secret: str, owner: int | None, has_engine_access: bool = False) -> str | None:
        """Exchange a sign-in secret for a session ticket. Return None if the secret is unknown, used or expired."""
        self._forget()
        invitation = self._invitations.pop(_hash(secret), None)
        if invitation is None:
            return None
        return _add(self._sessions, Credential(invitation.user, self._clock() + SESSION_S, owner, has_engine_access))

    def token_for(self, ticket: str, owner: int | None, is_read_only: bool = False) -> str | None:
        """Issue a token for a session. Return None if the session has ended or belongs to another Linux user."""
        self._forget()
        session = self._sessions.get(_hash(ticket))
        if session is None or session.owner != owner:
            return None
        return _add(self._tokens, _Token(_hash(ticket), is_read_only))

    def may_write(self, token: str) -> bool:
        """Return whether the token exists and allows writes."""
        return not self._find_token(token).is_read_only

    def _find_token(self, token: str) -> _Token:
        return self._tokens.get(_hash(token), _Token())

    def session_of(self, token: str) -> Credential | None:
        """Return the session that a token belongs to, or None if there is no such active session."""
        session = self._sessions.get(self._find_token(token).ticket_hash)
        return session if session is not None and session.is_valid(self._clock(), SESSION_S) else None

    def user_of(self, token: str) -> User | None:
        """The user who is signed in with a token."""
        return session.user if (session := self.session_of(token)) else None

    def leave(self, token: str) -> bool:
        """End the session that a token belongs to, invalidating all its tokens.

        Return False if the token is unknown.
        """
        session = self._sessions.pop(self._find_token(token).ticket_hash, None)
        self._signed_out.set()
        self._signed_out = asyncio.Event()
        return session is not None

    async def wait_for_end(self, token: str) -> None:
        """Return when the session that a token belongs to has expired, or its user has signed out."""
        # Watch the session instead of the token, which may be evicted while the session is still valid.
        key = self._find_token(token).ticket_hash
        while (session := self._sessions.get(key)) and session.is_valid(self._clock(), SESSION_S):
            with suppress(TimeoutError):
                async with asyncio.timeout(min(CLOCK_CHECK_S, session.ends_at - self._clock())):
                    await self._signed_out.wait()

    def dump(self) -> str:
        """Serialize the sessions as JSON, omitting sessions that are not tied to a Linux user."""
        self._forget()
        return json.dumps(
            {key: asdict(session) for key, session in self._sessions.items() if session.owner is not None}
        )

    def load(self, text: str) -> bool:
        """Restore serialized sessions, and return whether any is still valid.

        Raises ValueError, TypeError or KeyError.
        """
        for key, fields in json.loads(text).items():
            has_engine_access = fields.get("has_engine_access", False)
            self._sessions[key] = Credential(
                _user(fields["user"]), fields["ends_at"], fields["owner"], has_engine_access
            )
        self._forget()
        return bool(self._sessions)

    def _forget(self) -> None:
        now = self._clock()
        self._invitations = {
            key: invitation for key, invitation in self._invitations.items() if invitation.is_valid(now, INVITATION_S)
        }
        self._sessions = {key: session for key, session in self._sessions.items() if session.is_valid(now, SESSION_S)}


def _user(fields: dict[str, Any]) -> User:
    asker = _user(fields["asker"]) if fields["asker"] else None
    return replace(User(**fields), groups=tuple(fields["groups"]), asker=asker)


def _add[T](table: dict[str, T], value: T) -> str:
    """Store a value under the hash of a new secret, and return the secret. A full table evicts its oldest entry."""
    while len(table) >= SESSIONS_MAX:
        del table[next(iter(table))]
    secret = secrets.token_urlsafe(32)
    table[_hash(secret)] = value
    return secret


def _hash(secret: str) -> str:
    """Hash a secret for use as a lookup key, so that lookup timing cannot reveal the secret."""
    return hashlib.sha256(secret.encode(errors="surrogatepass")).hexdigest()
