"""Gives the files in volumes and bind mounts real owners, on a node of root that has no namespaces.

Root may be confined to a user namespace that lacks some IDs. A file for such an ID belongs to root on disk, and has an
owner record (see ``owner_records.py``). The functions follow symbolic links, and raise OSError.
"""

import errno
import os
import stat

from knarr.linux import owner_records, procfs
from knarr.linux.owner_records import ROOT, Owner, Record
from knarr.linux.privileges import read_privileges

CHOWN, DAC_OVERRIDE, FOWNER, FSETID = 1 << 0, 1 << 1, 1 << 3, 1 << 4
"""The bits of these capabilities in a process's capability sets."""
_REQUIRED = CHOWN | DAC_OVERRIDE | FOWNER


def are_possible(pid: int | str = "self") -> bool:
    """Return whether a process of this node can give files to other users, and still use these files afterwards."""
    effective = int(procfs.status(pid).get("CapEff", "0"), 16)
    return os.geteuid() == 0 and effective & _REQUIRED == _REQUIRED and not read_privileges().has_one_id


def read(file: str, st: os.stat_result) -> Record:
    """Return the owner of a file whose status is ``st``."""
    return (None if st.st_uid else owner_records.read(file, st)) or Record((st.st_uid, st.st_gid))


def give(file: str, owner: Owner) -> None:
    """Change a file's owner, and remove its owner record. Like chown(2), this clears the setuid and setgid bits."""
    try:
        os.chown(file, *owner)
    except OSError as err:
        if err.errno != errno.EINVAL:
            raise
        os.chown(file, *ROOT)
        record = owner_records.read(file, st := os.stat(file))
        owner_records.write(file, st, owner, mode=record.mode if record else None)
        return
    if owner_records.read(file, st := os.stat(file)):
        owner_records.remove(file, st)


def give_new(file: str, owner: Owner, mode: int) -> None:
    """Give a file that this process has just created its owner, and then the setuid and setgid bits in ``mode``.

    As for any new file, it is not an error if the file system chooses the owner itself, as FAT does.
    """
    try:
        give(file, owner)
    except OSError as err:
        if err.errno not in (errno.EPERM, errno.ENOTSUP):
            raise
        return
    if stat.S_ISREG(mode) and mode & (stat.S_ISUID | stat.S_ISGID):
        os.chmod(file, stat.S_IMODE(mode))
