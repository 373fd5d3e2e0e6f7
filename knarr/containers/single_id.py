"""Recognizes and explains program failures on a rootless node that has only one user ID for its containers.

``ctl why``, ``ctl container run`` and builds share this check and its message. This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable

SECURITY_OPTION = "name=single-id"
"""The entry in ``SecurityOptions`` of Docker's /info response that marks a node with a single user ID."""
MARKER = "single-id"
"""The file that marks an image store or a container's directory as written before the node got subordinate IDs."""
CAUSE = "runs without root and without subordinate IDs (/etc/subuid), so containers have a single user ID"
EXPLANATION = (
    f"the command reported a problem with a user or a file's owner. A likely cause is that this node {CAUSE}. "
    "Run 'ctl doctor' to see the command that gets you subordinate IDs"
)
LINE_MAX = 1000
"""How many characters of a line are searched."""

_CHANGE = r"chown|chgrp|ownership|set(res|re|e)?[ug]id|(set|init)groups|switching to|set (groups|user|group id)"
_ERROR = r"invalid argument|not permitted|EINVAL|EPERM"
_OWNER = r"wrong ownership|(must|should)( not)? be owned by|is owned by [ug]id \d+, should be|able to restore old"
_ACL = r"(setfacl|posix_acl|setting permissions).*(invalid argument|EINVAL)"
_PEER = r"\b1698\b.*access denied for user|peer authentication failed"
"""The errors of MariaDB, MySQL and PostgreSQL if the client of a Unix socket is not the expected user."""
_FAILURE = re.compile(rf"^(?=.*({_CHANGE}))(?=.*({_ERROR}))|{_OWNER}|{_ACL}|{_PEER}", re.IGNORECASE)
_FAILURE_OF_ANY_USER = re.compile(f"{_ACL}|{_PEER}", re.IGNORECASE)


def has_id_failure(lines: Iterable[str]) -> bool:
    """Return whether a program's output reports a failure that involves users, file owners or ACLs."""
    return any(_FAILURE.search(line[:LINE_MAX]) for line in lines)


def needs_several_ids(lines: Iterable[str]) -> bool:
    """Return whether a program's output reports a failure that starting it as another user would not avoid."""
    return any(_FAILURE_OF_ANY_USER.search(line[:LINE_MAX]) for line in lines)
