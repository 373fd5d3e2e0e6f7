"""Look up users and groups by name in the image's /etc/passwd and /etc/group."""

from collections.abc import Iterator

from cri_runtime.build.errors import StepFailed
from cri_runtime.images.layers.tree import Stack, split

_FILE_BYTES_MAX = 4 << 20


def resolve_owner(text: str, stage: Stack, line: int) -> tuple[int, int] | None:
    """Convert ``user[:group]`` to numbers; None for an empty text.

    Without a group, a user name gets the user's own group, and a user number gets the group of the same number.

    Raises StepFailed for a name that the stage does not have.
    """
    if not text:
        return None
    user, colon, group = text.partition(":")
    uid, gid = _lookup_ids(user, "user", "etc/passwd", stage, line)
    return uid, _lookup_ids(group, "group", "etc/group", stage, line)[0] if colon and group else gid


def _lookup_ids(name: str, what: str, file: str, stage: Stack, line: int) -> tuple[int, int]:
    """The ids of a user and of its group. For a group, only the first id is meaningful."""
    if name.isdecimal():
        return int(name), int(name)
    for fields in _rows(stage, file):
        if fields[0] == name and len(fields) > 2 and fields[2].isdecimal():
            return int(fields[2]), int(fields[3]) if fields[3:] and fields[3].isdecimal() else int(fields[2])
    raise StepFailed(line, f'the image has no {what} "{name}" in /{file}; use a numeric id')


def _rows(stage: Stack, path: str) -> Iterator[list[str]]:
    place = stage.resolve(split(path), follow_last=True)
    entry = stage.lookup(place)
    if entry is None or entry.is_dir:
        return
    with open(entry.tree.open(place), "rb") as file:  # noqa: PTH123 (a descriptor)
        for row in file.read(_FILE_BYTES_MAX).decode("utf-8", "replace").splitlines():
            yield row.split(":")
