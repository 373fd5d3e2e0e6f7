"""Check whether client certificates are revoked, and detect deleted nodes that come back.

Revoking a user invalidates all certificates issued to that user so far. Certificates issued later are valid.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

NAMESPACE, NAME, KEY = "kube-system", "knarr-revoked", "users.json"
"""The namespace, name and data key of the ConfigMap that maps revoked users to the Unix time of their revocation."""
BACKDATED_S = 300
"""How far the cluster's CA backdates the start of a certificate's validity."""
RETURNED = "knarr.dev/returned"
"""The annotation that marks a deleted node that has re-registered with an old certificate.

The node cannot remove this annotation.
"""
JOIN_S = 900
"""The number of seconds within which a new node is expected to register after receiving its certificate."""


class MalformedList(ValueError):
    """Raised when the revocation list cannot be parsed, so it is unknown which certificates are revoked."""

    def __init__(self) -> None:
        super().__init__(
            f"the revocation list is malformed: {KEY} must be a JSON object of user names and Unix times. "
            f"An administrator can repair it with 'ctl edit configmap {NAME} -n {NAMESPACE}'"
        )


@lru_cache(maxsize=2)
def parse(text: str) -> Mapping[str, int]:
    """Parse the revocation list into a map of user names to Unix times. Invalid or empty text raises MalformedList."""
    try:
        revoked = json.loads(text, object_pairs_hook=_read_entries)
    except (ValueError, TypeError, OverflowError, RecursionError) as err:
        raise MalformedList from err
    if not isinstance(revoked, dict):
        raise MalformedList
    return revoked


def _read_entries(entries: list[tuple[str, Any]]) -> dict[str, int]:
    """Convert JSON pairs to a map of revocation times, keeping the latest time for a repeated name."""
    revoked: dict[str, int] = {}
    for name, time in entries:
        if isinstance(time, bool) or int(time) < 0:
            raise ValueError(f"{time} is not a Unix time")
        revoked[name] = max(int(time), revoked.get(name, 0))
    return revoked


def is_revoked(revoked: Mapping[str, int], user: str, valid_from_s: float) -> bool:
    """Return whether a user's certificate is revoked. ``valid_from_s`` is the certificate's notBefore time."""
    return user in revoked and valid_from_s + BACKDATED_S <= revoked[user]


def has_returned(valid_from_s: float | None, now_s: float) -> bool:
    """Return whether a registering node's certificate is too old for the node to be joining for the first time."""
    return valid_from_s is not None and now_s - valid_from_s > BACKDATED_S + JOIN_S
