"""keep-id: makes a container's user the owner of the host user's files, on a rootless node with subordinate IDs.

The host user is root of the node, so other users of a container cannot write to a bind mount, and the kernel refuses
ID-mapped mounts. Such a container gets a user namespace of its own, in which its user and root trade places:

================  ===========  ====================
in the container  on the node  on the host
================  ===========  ====================
user 1000         0            the host user
root              1000         a subordinate ID
any other         the same     subordinate IDs
================  ===========  ====================

The image's files must keep their owners, so the container runs on copies of the layers with the same exchange
(``id_shifting.py``). Code that reads or writes owners from outside applies the exchange in its layout. Mounted files
are never changed. The pod's other namespaces stay the node's, so capabilities have no effect on them.
"""

import json
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import BIND_SOURCES, BIND_USER, KEEP_ID
from knarr.cri_runtime.pod.users import User, UserRequest, resolve
from knarr.linux.privileges import PRIVILEGES

Ids = tuple[int, int]


def choose_ids(annotations: Mapping[str, str], user: User, passwd: str, groups: str) -> Ids | None:
    """The user and group that keep-id maps to the host user; None if the container has no use for it.

    ``passwd`` and ``groups`` are the image's tables. Raises InvalidConfig.
    """
    if not PRIVILEGES.is_confined or PRIVILEGES.has_one_id:  # with one ID, every user is the host user
        return None
    if name := annotations.get(BIND_USER):
        if "${" in name:  # only the client knows the variable, but it has given that user the host user's ID
            name = str(host_ids()[0])
        with suppress(InvalidConfig):  # the image lacks that user, which the first exec reports
            user = resolve(UserRequest(*name.partition(":")[::2]), passwd, groups)
    ids = user.uid, user.gid
    if KEEP_ID in annotations:
        return _requested_ids(annotations[KEEP_ID], ids if user.uid else host_ids())
    is_needed = user.uid and any(_needs_owner(*source) for source in _bind_sources(annotations))
    return ids if is_needed and PRIVILEGES.owner(*ids) == ids else None


def host_ids() -> Ids:
    """The user and group of the host that are root of this node."""
    if not PRIVILEGES.is_confined:
        return 0, 0
    maps = (Path(f"/proc/self/{kind}_map").read_text().splitlines() for kind in ("uid", "gid"))
    uid, gid = (next(int(row[1]) for row in map(str.split, lines) if row[0] == "0") for lines in maps)
    return uid, gid


def _requested_ids(text: str, default: Ids) -> Ids | None:
    field = f'config.annotations["{KEEP_ID}"]'
    uid, _, gid = text.partition(":")
    if not f"0{uid}{gid}".isdecimal():
        raise InvalidConfig(field, f'"{text}" is not [UID]:[GID]')
    ids = int(uid or default[0]), int(gid or default[1])
    if PRIVILEGES.owner(*ids) != ids:
        cause = f"cannot keep the IDs {ids[0]}:{ids[1]}: this node has only {PRIVILEGES.uids} (/etc/subuid)"
        raise InvalidConfig(field, f"{cause}; choose lower ones, as in keep-id:uid=1000,gid=1000")
    return ids if any(ids) else None


def _bind_sources(annotations: Mapping[str, str]) -> list[tuple[Path, bool]]:
    try:
        return [
            (Path(path), bool(is_readonly)) for path, is_readonly in json.loads(annotations.get(BIND_SOURCES, "[]"))
        ]
    except (ValueError, TypeError):
        raise InvalidConfig(f'config.annotations["{BIND_SOURCES}"]', "must be a JSON list of pairs") from None


def _needs_owner(source: Path, is_readonly: bool) -> bool:
    """Whether the source of a bind mount is the host user's, and is mounted for writing or is private."""
    try:
        info = source.stat()
    except FileNotFoundError:  # the engine creates it at the start
        return not is_readonly
    except (OSError, ValueError):
        return False
    is_own = info.st_uid == 0 and (stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode))
    return is_own and not (is_readonly and info.st_mode & stat.S_IROTH)
