"""Recognizes names under the reserved domains ``localhost`` and ``test`` (RFC 6761).

The local CA issues certificates for these names. This module is pure (it does no I/O).
"""

import re

DOMAINS = ("localhost", "test")
UNREGISTERED = (*DOMAINS, "example", "invalid")
"""The reserved top-level domains, under which nobody can register a name."""
PRIVATE = ("local", "internal", "home.arpa")
"""The domains that are not public, but that the user's own network may use."""
NAME_LENGTH_MAX = 253

_NAME = re.compile(rf"(?:[a-z0-9_-]{{1,63}}\.)*(?:{'|'.join(DOMAINS)})")


def is_local_name(name: str) -> bool:
    """Return whether a lowercase hostname is under ``localhost`` or ``test``."""
    return len(name) <= NAME_LENGTH_MAX and bool(_NAME.fullmatch(name))


def is_local_pattern(pattern: str) -> bool:
    """Like :func:`is_local_name`, but also accept a leading wildcard, as in ``*.app.test``."""
    return is_local_name(pattern.lower().lstrip("*").removeprefix("."))


def is_reserved_pattern(pattern: str) -> bool:
    """Return whether a lowercase hostname or wildcard is in a reserved domain, and so cannot be a public name.

    The cluster's DNS may resolve such names without an opt-in from the user. Exact names qualify under both the
    ``UNREGISTERED`` and the ``PRIVATE`` domains. Wildcards qualify only under ``UNREGISTERED``, because under
    ``PRIVATE`` they could hide real servers on the user's network.
    """
    domains = UNREGISTERED if pattern.startswith("*") else (*UNREGISTERED, *PRIVATE)
    return pattern.endswith(tuple(f".{domain}" for domain in domains))
