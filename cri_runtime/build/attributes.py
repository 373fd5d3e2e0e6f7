"""Decide the owner, mode and time of everything that a build adds to an image.

The source of a file determines its initial attributes:

============================  =========================  ==========================  ===========================
source                        owner                      mode                        time
============================  =========================  ==========================  ===========================
build context                 root                       its own                     its own
stage or image (``--from``)   its own                    its own                     its own
archive that ADD unpacks      from the archive           from the archive            from the archive
URL                           root                       0600                        ``Last-Modified``, or 1970
git repository                root                       0644, 0755 if executable    the commit's
here-document                 root                       0644                        now
============================  =========================  ==========================  ===========================

:data:`TABLE` then defines how these change, depending on the role of the file in the instruction.

With ``--link`` the image counts as empty, so all parent directories are created again and cover those of the image;
``--chmod`` disables ``--link``. With ``SOURCE_DATE_EPOCH`` no time is later than that, and it is used as "now".

Files of ``RUN --mount`` belong to root unless ``uid`` and ``gid`` are given. Their default mode is 0755 for a cache,
0400 for a secret, and 0600 for the socket of an agent. Directories that were created only as mount points are not in
the image.

Source: the Dockerfile reference, "ADD", "COPY", "WORKDIR", "RUN --mount"; where it is silent, what BuildKit does.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from knarr.cri_runtime.build.modes import change_mode, octal_mode


class Attributes(NamedTuple):
    """The attributes of a file, directory or link."""

    uid: int
    gid: int
    mode: int
    mtime_ns: int


class CopyFlags(NamedTuple):
    """The flags of an instruction, which apply to everything that it adds."""

    owner: tuple[int, int] | None
    """The UID and GID from ``--chown``. For WORKDIR, these are the IDs of the image's user."""
    mode: str | None
    """The value of the ``--chmod`` flag, if given."""
    now_ns: int


class EntryRole(Enum):
    """The reason why an instruction adds a file or directory, which determines the attributes that it gets."""

    NEW_PARENT = "a missing parent directory of the target"
    TARGET = "the target directory, if the contents of a directory are copied into it"
    COPIED = "a copied file, or anything below a copied directory"
    PARENT_DIRECTORY = "a directory in the path of a source, kept by --parents"
    ARCHIVED = "an entry of an archive"
    IMPLIED = "a directory in an archive that has no entry of its own"


class Existing(Enum):
    """What an instruction does to a directory that already exists in the image."""

    UNCHANGED = "it stays unchanged"
    TAKES_MODE = "it gets the source's mode, and keeps owner and time"
    TAKES_ALL = "it gets owner, mode and time like a new directory"


@dataclass(frozen=True)
class Rule:
    """How a new entry gets its attributes, and what happens to a directory that exists already."""

    from_scratch: bool
    """Whether the entry starts with owner root and mode 0755, instead of the source's attributes."""
    chown: bool
    """Whether ``--chown`` applies."""
    chmod: bool
    """Whether ``--chmod`` applies."""
    now: bool
    """Whether the entry gets the time of the build, instead of the source's modification time."""
    existing: Existing


TABLE: Mapping[EntryRole, Rule] = {
    #                  reset  chown  chmod  now    a directory that exists already
    EntryRole.NEW_PARENT: Rule(True, True, True, True, Existing.UNCHANGED),
    EntryRole.TARGET: Rule(True, True, True, False, Existing.UNCHANGED),
    EntryRole.COPIED: Rule(False, True, True, False, Existing.TAKES_ALL),
    EntryRole.PARENT_DIRECTORY: Rule(False, True, True, False, Existing.TAKES_MODE),
    EntryRole.ARCHIVED: Rule(False, True, False, False, Existing.TAKES_ALL),
    EntryRole.IMPLIED: Rule(True, False, False, True, Existing.UNCHANGED),
}
_SCRATCH_MODE = 0o755


def attributes(
    part: EntryRole, flags: CopyFlags, source: Attributes, existing: Attributes | None, is_dir: bool
) -> Attributes:
    """Return the owner, mode and modification time of a file or directory that is added to the image.

    If a directory already exists at the destination, ``existing`` holds that directory's attributes.
    """
    rule = TABLE[part]
    if existing is not None and rule.existing is not Existing.TAKES_ALL:
        return existing if rule.existing is Existing.UNCHANGED else existing._replace(mode=source.mode)
    uid, gid = (0, 0) if rule.from_scratch else source[:2]
    if rule.chown and flags.owner is not None:
        uid, gid = flags.owner
    mode = _SCRATCH_MODE if rule.from_scratch else source.mode
    if rule.chmod and flags.mode is not None:
        if not rule.from_scratch:
            mode = change_mode(flags.mode, mode, is_dir)
        # A symbolic mode such as u+x modifies the source's mode, so it does not apply to a directory without a source.
        elif (octal := octal_mode(flags.mode)) is not None:
            mode = octal & _SCRATCH_MODE  # dockerd creates the directory with a umask of 022
    return Attributes(uid, gid, mode, flags.now_ns if rule.now else source.mtime_ns)
