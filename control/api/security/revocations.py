"""Certificate revocations by user name, and detection of nodes whose certificates may need to be revoked. Pure.

A revocation covers all certificates of a name that were issued up to that time, so the name can get a new one.
"""

import json
from collections.abc import Mapping
from functools import lru_cache

NAMESPACE, NAME, KEY = "kube-system", "knarr-revoked", "users.json"
"""The ConfigMap with the list, and its key: user names, each with a Unix time."""
BACKDATED_S = 300
"""How far the cluster's CA backdates the start of a certificate's validity."""
RETURNED = "knarr.dev/returned"
"""Annotation of a node that was deleted and has re-registered with an old certificate. The node cannot remove it."""
JOIN_S = 900
"""A joining node registers within this time after it receives its certificate."""


@lru_cache(maxsize=2)
def parse(text: str) -> Mapping[str, int]:
    """The time of each user's revocation. Empty if the text is malformed."""
    try:
        return {name: int(time) for name, time in json.loads(text).items()}
    except (ValueError, TypeError, AttributeError, OverflowError):
        return {}


def is_revoked(revoked: Mapping[str, int], user: str, valid_from_s: float) -> bool:
    """Whether a certificate of ``user`` that is valid from this time on is revoked."""
    return user in revoked and valid_from_s + BACKDATED_S <= revoked[user]


def has_returned(valid_from_s: float | None, now_s: float) -> bool:
    """Whether a node that registers now has had its certificate for longer than a new one would."""
    return valid_from_s is not None and now_s - valid_from_s > BACKDATED_S + JOIN_S
