"""Certificate revocations by user name, and detection of nodes whose certificates may need to be revoked. Pure.

A revocation covers all certificates of a name that were issued up to that time, so the name can get a new one.
"""

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

NAMESPACE, NAME, KEY = "kube-system", "knarr-revoked", "users.json"
"""The ConfigMap with the list, and its key: user names, each with a Unix time."""
BACKDATED_S = 300
"""How far the cluster's CA backdates the start of a certificate's validity."""
RETURNED = "knarr.dev/returned"
"""Annotation of a node that was deleted and has re-registered with an old certificate. The node cannot remove it."""
JOIN_S = 900
"""A joining node registers within this time after it receives its certificate."""


class MalformedList(ValueError):
    """The list cannot be read, so any certificate may be revoked."""

    def __init__(self) -> None:
        super().__init__(
            f"the revocation list is malformed: {KEY} must be a JSON object of user names and Unix times. "
            f"An administrator can repair it with 'ctl edit configmap {NAME} -n {NAMESPACE}'"
        )


@lru_cache(maxsize=2)
def parse(text: str) -> Mapping[str, int]:
    """The time of each user's revocation. Raises MalformedList, also for an empty text."""
    try:
        revoked = json.loads(text, object_pairs_hook=_read_entries)
    except (ValueError, TypeError, OverflowError, RecursionError) as err:
        raise MalformedList from err
    if not isinstance(revoked, dict):
        raise MalformedList
    return revoked


def _read_entries(entries: list[tuple[str, Any]]) -> dict[str, int]:
    """If a name is repeated, its latest time counts."""
    revoked: dict[str, int] = {}
    for name, time in entries:
        if isinstance(time, bool) or int(time) < 0:
            raise ValueError(f"{time} is not a Unix time")
        revoked[name] = max(int(time), revoked.get(name, 0))
    return revoked


def is_revoked(revoked: Mapping[str, int], user: str, valid_from_s: float) -> bool:
    """Whether a certificate of ``user`` that is valid from this time on is revoked."""
    return user in revoked and valid_from_s + BACKDATED_S <= revoked[user]


def has_returned(valid_from_s: float | None, now_s: float) -> bool:
    """Whether a node that registers now has had its certificate for longer than a new one would."""
    return valid_from_s is not None and now_s - valid_from_s > BACKDATED_S + JOIN_S
