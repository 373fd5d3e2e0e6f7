"""The domains that no public server has (RFC 6761), whose names get certificates from the local CA. Pure."""

import re

DOMAINS = ("localhost", "test")
NAME_LENGTH_MAX = 253

_NAME = re.compile(rf"(?:[a-z0-9_-]{{1,63}}\.)*(?:{'|'.join(DOMAINS)})")


def is_local_name(name: str) -> bool:
    """Whether a hostname in lower case is in one of ``DOMAINS``."""
    return len(name) <= NAME_LENGTH_MAX and bool(_NAME.fullmatch(name))


def is_local_pattern(pattern: str) -> bool:
    """The same for a name that may begin with a wildcard."""
    return is_local_name(pattern.lower().lstrip("*").removeprefix("."))
