"""Recognizes and explains the failures of programs on a node with a single user ID. Pure.

``ctl why``, ``ctl container run`` and builds use the same test and the same words.
"""

import re
from collections.abc import Iterable

SECURITY_OPTION = "name=single-id"
"""In ``SecurityOptions`` of the engine's /info on such a node."""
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
    """Whether a line of a program's output reports that a change of the user or of an owner has failed, or has had no
    effect."""
    return any(_FAILURE.search(line[:LINE_MAX]) for line in lines)
