"""Determine which user ID mapping a container needs, from its settings, its image and its bind mounts."""

import json
from contextlib import suppress
from pathlib import Path

from knarr.containers import id_sharing
from knarr.containers.id_sharing import Member
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.extensions import BIND_SOURCES, BIND_USER, KEEP_ID
from knarr.cri_runtime.pod.keep_id.choice import Ids, Needs
from knarr.cri_runtime.pod.state import Images
from knarr.cri_runtime.pod.users import User, UserRequest, read_tables, resolve
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri

Tables = tuple[str, str]
"""The text of an image's /etc/passwd and /etc/group."""


def host_ids() -> Ids:
    """Return the host UID and GID that are mapped to root in this node's user namespace."""
    if not PRIVILEGES.is_confined:
        return 0, 0
    return _host_id_of_root("uid"), _host_id_of_root("gid")


def _host_id_of_root(kind: str) -> int:
    """Return the host ID that root is mapped to. ``kind`` is "uid" or "gid"."""
    lines = Path(f"/proc/self/{kind}_map").read_text().splitlines()
    rows = map(str.split, lines)
    [host_id] = (int(outside) for inside, outside, _ in rows if inside == "0")
    return host_id


def of_container(config: cri.ContainerConfig, user: User, tables: Tables) -> Needs:
    """Determine the ID mapping requirements of a new container. Raises InvalidConfig."""
    security = config.linux.security_context
    namespaces = security.namespace_options
    # Root would lose its privileges over the processes of other containers, and over the node's ports.
    reaches_out = user.uid == 0 and (namespaces.pid != cri.CONTAINER or namespaces.network == cri.NODE)
    is_privileged = id_sharing.needs_capabilities(security.privileged, security.capabilities.add_capabilities)
    try:
        sources = json.loads(config.annotations.get(BIND_SOURCES, "[]"))
    except ValueError:
        raise InvalidConfig(f'config.annotations["{BIND_SOURCES}"]', "must be a JSON list of pairs") from None
    member = Member(
        config.metadata.name,
        request=config.annotations.get(KEEP_ID),
        bind_user=config.annotations.get(BIND_USER, ""),
        sources=sources,
        needs_capabilities=is_privileged or reaches_out,
    )
    return _needs(member, user, tables)


async def of_peer(peer: Member, images: Images, fallback: Tables) -> Needs | None:
    """Determine the ID mapping requirements of another container in the same pod or Compose project.

    If its image is not available, user names are looked up in ``fallback``. Return None if the user is unknown or the
    settings are invalid.
    """
    name, _, group = peer.user.partition(":")
    tables = fallback
    try:
        image = images.get(peer.image, removed=True)
        tables = read_tables(await images.lower_dirs(image.id))
    except ImageError, OSError:
        if not name:
            return None
    else:
        if not name:
            name, _, image_group = image.config.user.partition(":")
            group = group or image_group
    try:
        return _needs(peer, resolve(UserRequest(name, group), *tables), tables)
    except InvalidConfig:  # the peer's own creation reports it
        return None


def _needs(member: Member, user: User, tables: Tables) -> Needs:
    if name := member.bind_user:
        if "${" in name:  # only the client knows the variable, but it has given that user the host user's ID
            name = str(host_ids()[0])
        with suppress(InvalidConfig):  # the image lacks that user, which the first exec reports
            user = resolve(UserRequest(*name.partition(":")[::2]), *tables)
    ids = user.uid, user.gid
    requested = None
    if member.request is not None:
        requested = _parse_request(member.request, ids if user.uid else host_ids())
    exists = PRIVILEGES.owner(*ids) == ids
    return Needs(ids, requested, exists and _has_own_files(member), member.needs_capabilities)


def _parse_request(text: str, default: Ids) -> Ids:
    field = f'config.annotations["{KEEP_ID}"]'
    uid, _, gid = text.partition(":")
    if not f"0{uid}{gid}".isdecimal():
        raise InvalidConfig(field, f'"{text}" is not [UID]:[GID]')
    ids = int(uid or default[0]), int(gid or default[1])
    if PRIVILEGES.owner(*ids) != ids:
        cause = f"cannot keep the IDs {ids[0]}:{ids[1]}: this node has only {PRIVILEGES.uids} (/etc/subuid)"
        raise InvalidConfig(field, f"{cause}; choose lower ones, as in keep-id:uid=1000,gid=1000")
    return ids


def _has_own_files(member: Member) -> bool:
    if member.sources is None:
        return True
    try:
        return any(id_sharing.needs_owner(Path(path), is_readonly, 0) for path, is_readonly in member.sources)
    except ValueError, TypeError:
        raise InvalidConfig(f'config.annotations["{BIND_SOURCES}"]', "must be a JSON list of pairs") from None
