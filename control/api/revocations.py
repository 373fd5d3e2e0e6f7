"""The users whose certificates are revoked, and the nodes whose certificates perhaps should be. Pure.

A revocation ends all certificates of a name that were issued until then, so the name can get a new one.
"""

import json
from collections.abc import Mapping
from functools import lru_cache

NAMESPACE, NAME, KEY = "kube-system", "knarr-revoked", "users.json"
"""The ConfigMap with the list, and its key: user names, each with a time in seconds since 1970."""
BACKDATED_S = 300
"""How long before its issue a certificate of the cluster's CA begins to be valid."""
RETURNED = "knarr.dev/returned"
"""The annotation of a node that has registered with an old certificate: it was deleted before. It cannot remove it."""
JOIN_S = 900
"""A node that joins registers within this time after it got its certificate."""


@lru_cache(maxsize=2)
def parse(text: str) -> Mapping[str, int]:
    """The time of each user's revocation. Empty if the text is no such list."""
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
