"""Recognizes and explains program failures on a rootless node that has only one user ID for its containers.

``ctl why``, ``ctl container run`` and builds share this check and its message. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable

SECURITY_OPTION = "name=single-id"
"""The entry in ``SecurityOptions`` of Docker's /info response that marks a node with a single user ID."""
MARKER = "single-id"
"""The file that marks an image store or a container's directory as written before the node got subordinate IDs."""
CAUSE = "runs without root and without subordinate IDs (/etc/subuid), so the kernel knows only one user"
EXPLANATION = (
    f"the command probably needs more user IDs, but this node {CAUSE}. "
    "Run 'ctl doctor' to see the command that gets you subordinate IDs"
)
LINE_MAX = 1000
"""How many characters of a line are searched."""

_INVALID = r"invalid argument|EINVAL"
_ACL = rf"(setfacl|posix_acl|setting permissions).*({_INVALID})"
_ID_MAP = rf"\b(new)?[ug]id_?map\b.*({_INVALID}|not permitted|not allowed|EPERM)"
"""Matches the errors of a program that cannot write the ID maps of a nested user namespace.

User ID emulation cannot prevent these errors, because a nested namespace can map only real IDs.
"""
_CHANGE = r"chown|chgrp|ownership|set(res|re|e)?[ug]id|switching to"
"""Matches messages about changing a file's owner or a process's user.

knarr normally emulates such changes. With ``--no-id-emulation``, they fail if the new ID is not mapped in the node's
user namespace.
"""
_FAILURE = re.compile(rf"{_ACL}|{_ID_MAP}|^(?=.*({_CHANGE}))(?=.*({_INVALID}))", re.IGNORECASE)


def has_id_failure(lines: Iterable[str]) -> bool:
    """Return whether a program's output reports a failure that subordinate IDs would avoid."""
    return any(_FAILURE.search(line[:LINE_MAX]) for line in lines)
