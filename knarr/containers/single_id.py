"""Recognizes and explains program failures on a rootless node that has only one user ID for its containers.

``ctl why``, ``ctl container run`` and builds share this check and its message. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable

SECURITY_OPTION = "name=single-id"
"""The entry in ``SecurityOptions`` of Docker's /info response that marks a node with a single user ID."""
CAUSE = "runs without root and without subordinate IDs (/etc/subuid), so containers have a single user ID"
EXPLANATION = (
    f"the command could not change its user or a file's owner, or found an unexpected owner: this node {CAUSE}. "
    "Start it as the user that it needs, or run 'ctl doctor' to see how to get subordinate IDs"
)
LINE_MAX = 1000
"""How many characters of a line are searched."""

_CHANGE = r"chown|chgrp|ownership|set(res|re|e)?[ug]id|(set|init)groups|switching to|set (groups|user|group id)"
_ERROR = r"invalid argument|not permitted|EINVAL|EPERM"
_OWNER = r"wrong ownership|(must|should)( not)? be owned by|is owned by [ug]id \d+, should be|able to restore old"
_FAILURE = re.compile(rf"^(?=.*({_CHANGE}))(?=.*({_ERROR}))|{_OWNER}", re.IGNORECASE)


def has_id_failure(lines: Iterable[str]) -> bool:
    """Return whether a program's output reports a failure to switch users or to change file ownership."""
    return any(_FAILURE.search(line[:LINE_MAX]) for line in lines)
