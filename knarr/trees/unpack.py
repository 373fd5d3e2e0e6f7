"""Writes entries into a directory, which they cannot leave.

Entries are untrusted, and a container may change the directory meanwhile. So the kernel never follows a symbolic link
here. Links in the parents of an entry are resolved as if the directory were the root, and an entry replaces an existing
file instead of writing through it. No list of the unpacked files is kept in memory.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

from knarr.installation import portable
from knarr.linux import owner_records
from knarr.linux.constants import O_PATH
from knarr.linux.directories import remove_tree
from knarr.linux.layer_formats import layer_format, volume_format
from knarr.trees.content import write_content
from knarr.trees.directory_times import DirectoryTimes
from knarr.trees.entry import DIRECTORY, FILE, HARD_LINK, SPECIAL_TYPES, SYMLINK, BadArchive, Entry, Owner
from knarr.trees.keep import Keep, is_capability
from knarr.trees.tree import NOT_THERE, OPEN_FILE, Rel, Tree, resolve
from knarr.trees.validation import check_owner, names_of, target_of

_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_UNSUPPORTED = (errno.EPERM, errno.EACCES, errno.EINVAL, errno.ENOTSUP)
"""The errors of a file system or user namespace that cannot store an owner or an extended attribute."""
_DEFAULT_ACL = "system.posix_acl_default"
_SHORT_NAME = 63
"""The number of characters up to which a file name is never too long, however the characters are encoded."""


class Unpacker:
    """Unpacks one stream of entries into a tree. Files replace existing files, and directories are merged."""

    _ignored_xattr_errors: tuple[int, ...] = _UNSUPPORTED

    def __init__(
        self,
        tree: Tree,
        keep: Keep,
        below: Rel = (),
        replaces_types: bool = False,
        changes_top: bool = False,
        changes_directories: bool = True,
    ) -> None:
        """Prepare to unpack into the directory ``below`` of ``tree``, which is created if necessary.

        Args:
            replaces_types: Whether a directory may replace another type of file, and the reverse.
            changes_top: Whether the entry "." sets the attributes of the destination. Otherwise it is skipped.
            changes_directories: Whether other directories that exist already get the attributes of their entries.
        """
        self._tree = tree
        self._keep = keep
        self._format = volume_format() if keep.is_volume else layer_format()
        self._below = below
        self._replaces_types = replaces_types
        self._changes_top = changes_top
        self._changes_directories = changes_directories
        self.lost_owners: set[Owner] = set()
        """The owners that could not be set."""
        self.skipped: set[str] = set()
        """The names of the special files that were left out."""
        self._unfinished: dict[Rel, Entry] = {}
        """The directories that get their attributes last, because they are read-only or have a default ACL."""
        self._last_parent: tuple[str | None, Rel] = None, ()
        """The last entry's parent, as text and as a tuple. Caching it saves a fifth of the CPU time for small files."""
        self._blamed: OSError | None = None

    def unpack(self, entries: Iterable[Entry], scratch: Path | None = None) -> None:
        """Unpack the entries. ``scratch`` is a directory for temporary files. Raises BadArchive, OSError."""
        self._times = DirectoryTimes(scratch)
        with closing(self._times), ExitStack() as stack:
            stack.callback(
                self._finish_directories
            )  # even after an error, read-only directories must not stay writable
            top = self._directory(self._below)
            for entry in entries:
                try:
                    self._take(entry, top)
                except OSError as err:
                    self._blame(err, entry)
                    raise
            self._finish()

    def _blame(self, err: OSError, entry: Entry) -> None:
        """Add the path of an entry to an error, unless the error is already known to be about another entry."""
        if err.errno and err is not self._blamed:
            err.filename = str(self._tree.path.joinpath(*self._below, entry.name.lstrip("/")))
            self._blamed = err

    def _take(self, entry: Entry, top: Rel) -> None:
        is_dropped = entry.type in SPECIAL_TYPES and not (self._keep.special_files and portable.LINUX)
        if is_dropped or (entry.type == HARD_LINK and entry.linkname in self.skipped):
            self.skipped.add(entry.name)
            return
        self._keep.apply(entry)
        if rel := self._place(entry.name):
            self._add(entry, rel)
        elif self._changes_top and entry.type == DIRECTORY:
            self._update_directory(entry, top)
        elif entry.type == DIRECTORY:
            self._make_writable(top, os.fstat(self._tree.cached_fd(top)))

    def _finish(self) -> None:
        self._times.apply(self._maybe_open)

    def _finish_directories(self) -> None:
        for rel in sorted(self._unfinished, reverse=True):
            if (fd := self._maybe_open(rel)) is not None:
                self._set_attributes(fd, self._unfinished[rel])

    # --- paths

    def _place(self, path: str) -> Rel:
        """Resolve an entry's destination in the tree, and create its parents. Return ``()`` for the root entry."""
        head, _, name = path.rpartition("/")
        if head == self._last_parent[0] and 0 < len(name) <= _SHORT_NAME and name[0] != "." and "\0" not in name:
            return (*self._last_parent[1], name)
        names = names_of(path)
        if not names:
            return ()
        rel = (*self._directory((*self._below, *names[:-1])), names[-1])
        if rel == (*self._below, *names[:-1], name):  # no link was followed, which a later entry could replace
            self._last_parent = head, rel[:-1]
        return rel

    def _directory(self, path: Rel) -> Rel:
        """Resolve the links in the path of a directory, and create it if necessary."""
        if self._maybe_open(path) is not None:
            return path
        resolved = resolve(path, self._readlink, follow_last=True)
        for depth in range(1, len(resolved) + 1):
            if self._maybe_open(resolved[:depth]) is None:
                self._add_parent(resolved[:depth])
        return resolved

    def _maybe_open(self, rel: Rel) -> int | None:
        """Return a cached descriptor, or None unless ``rel`` and all its parents are real directories."""
        try:
            return self._tree.cached_fd(rel)
        except OSError as err:
            if err.errno in NOT_THERE:
                return None
            raise

    def _readlink(self, rel: Rel) -> str | None:
        return self._tree.readlink(rel)

    def _add_parent(self, rel: Rel) -> None:
        """Create a parent directory for which the archive has no entry."""
        with suppress(FileExistsError):
            os.mkdir(rel[-1], 0o755, dir_fd=self._tree.cached_fd(rel[:-1]))
        if self._maybe_open(rel) is None:
            raise BadArchive(f'"/{"/".join(rel)}" is not a directory')

    # --- files

    def _add(self, entry: Entry, rel: Rel) -> None:
        try:
            self._create(entry, rel)
        except FileExistsError:
            present = os.lstat(rel[-1], dir_fd=self._tree.cached_fd(rel[:-1]))
            if not (entry.type == DIRECTORY and stat.S_ISDIR(present.st_mode)):
                self._replace(entry, rel, present)
            elif self._changes_directories:
                self._update_directory(entry, rel)
            else:
                self._make_writable(rel, present)

    def _replace(self, entry: Entry, rel: Rel, present: os.stat_result) -> None:
        was_directory = stat.S_ISDIR(present.st_mode)
        if (was_directory or entry.type == DIRECTORY) and not self._replaces_types:
            old, new = ("directory", "non-directory") if was_directory else ("non-directory", "directory")
            raise BadArchive(f'cannot overwrite {old} "/{"/".join(rel)}" with {new}')
        if was_directory:
            self._tree.forget()
            self._last_parent = None, ()
            remove_tree(Path(rel[-1]), self._tree.cached_fd(rel[:-1]))
        else:
            os.unlink(rel[-1], dir_fd=self._tree.cached_fd(rel[:-1]))
        self._create(entry, rel)

    def _create(self, entry: Entry, rel: Rel) -> None:
        """Create a file of any type. Raises FileExistsError before it reads any content."""
        if entry.type == FILE:
            self.create_file(entry, rel)
            return
        parent = self._tree.cached_fd(rel[:-1])
        name = rel[-1]
        if entry.type == DIRECTORY:
            os.mkdir(name, entry.mode & 0o777 | stat.S_IRWXU, dir_fd=parent)
            self._update_directory(entry, rel)
        elif entry.type == SYMLINK:
            os.symlink(target_of(entry.name, entry.linkname), name, dir_fd=parent)
            chown = partial(os.chown, name, dir_fd=parent, follow_symlinks=False)
            self._set_owner(chown, entry, os.lstat(name, dir_fd=parent))
            os.utime(name, ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=parent, follow_symlinks=False)
            _restore_record(entry, parent, name)
        elif entry.type == HARD_LINK:
            self._link(entry, rel, resolve((*self._below, *names_of(entry.linkname)), self._readlink))
        elif entry.type in SPECIAL_TYPES:
            self._create_special(entry, parent, name)
            _restore_record(entry, parent, name)
        else:
            raise BadArchive(f'"{entry.name}": tar entries of type {entry.type!r} are not supported')

    def create_file(self, entry: Entry, rel: Rel) -> None:
        """Create a regular file, at a path whose parents are real directories. Raises FileExistsError, OSError."""
        mode = 0o600 if entry.xattrs else entry.mode & 0o777  # only root can set the attributes of a read-only file
        fd = os.open(rel[-1], _CREATE, mode, dir_fd=self._tree.cached_fd(rel[:-1]))
        try:
            write_content(fd, entry)
            self._set_attributes(fd, entry)
            os.utime(fd, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(fd)

    def _create_special(self, entry: Entry, parent: int, name: str) -> None:
        """Create a named pipe or a device. A container's cgroup decides whether the device may be used."""
        major, minor = entry.device
        if not (0 <= major < 1 << 12 and 0 <= minor < 1 << 20):
            raise BadArchive(f'"{entry.name}": invalid device number {major}:{minor}')
        os.mknod(name, SPECIAL_TYPES[entry.type] | 0o600, os.makedev(major, minor), dir_fd=parent)
        handle = os.open(name, O_PATH | OPEN_FILE, dir_fd=parent)
        try:
            # Such a file must not be opened for I/O, and most calls accept an O_PATH descriptor only as a path.
            path = f"/proc/self/fd/{handle}"
            self._set_attributes(path, entry)
            os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(handle)

    def _link(self, entry: Entry, rel: Rel, target: Rel) -> None:
        linked = self._tree.lstat(target)
        if linked is None or target == rel:
            raise BadArchive(f'"{entry.name}": a hard link to "{entry.linkname}", which does not precede it')
        if stat.S_ISDIR(linked.st_mode):
            raise BadArchive(f'"{entry.name}": a hard link to "{entry.linkname}", a directory')
        with self._tree.directory(target[:-1]) as source:
            parent = self._tree.cached_fd(rel[:-1])
            os.link(target[-1], rel[-1], src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)

    # --- attributes

    def _update_directory(self, entry: Entry, rel: Rel) -> None:
        self._set_directory_attributes(entry, rel)
        self._times.keep(rel, entry.mtime_ns)

    def _make_writable(self, rel: Rel, present: os.stat_result) -> None:
        """Make a read-only directory that the user owns writable until unpacking ends, and change nothing else."""
        if present.st_uid == os.geteuid() != 0 and not present.st_mode & stat.S_IWUSR:
            same = Entry("/".join(rel), DIRECTORY, stat.S_IMODE(present.st_mode), present.st_uid, present.st_gid)
            self._set_directory_attributes(same, rel)

    def _set_directory_attributes(self, entry: Entry, rel: Rel) -> None:
        fd = self._tree.cached_fd(rel)
        if _DEFAULT_ACL in entry.xattrs or (~entry.mode & stat.S_IRWXU and os.geteuid()):
            os.fchmod(fd, entry.mode | stat.S_IRWXU)
            self._unfinished[rel] = entry
        else:
            self._unfinished.pop(rel, None)
            self._set_attributes(fd, entry)

    def _set_attributes(self, file: int | str, entry: Entry) -> None:
        """Set a file's attributes, starting with the owner because chown(2) clears setuid bits and capabilities."""
        present = os.stat(file)  # noqa: PTH116 (usually a descriptor)
        if (entry.uid, entry.gid) != self._format.owner_from_disk(present.st_uid, present.st_gid):
            self._set_owner(partial(os.chown, file), entry, present)
        for name, value in entry.xattrs.items() if portable.LINUX else ():
            try:
                os.setxattr(file, layer_format().capability_xattr if is_capability(name) else name, value)
            except OSError as err:
                if err.errno not in self._ignored_xattr_errors:
                    raise
        if entry.mode != stat.S_IMODE(present.st_mode):
            os.chmod(file, entry.mode)  # noqa: PTH101

    def _set_owner(self, chown: Callable[[int, int], None], entry: Entry, present: os.stat_result) -> None:
        check_owner(entry.name, entry.uid, entry.gid)
        try:
            self._format.owner_to_disk(chown, entry.uid, entry.gid)
        except OSError as err:
            if self._keep.needs_owners or err.errno not in _UNSUPPORTED:
                raise
            self.lost_owners.add((entry.uid, entry.gid))
            entry.give_to(*self._format.owner_from_disk(present.st_uid, present.st_gid))


def _restore_record(entry: Entry, parent: int, name: str) -> None:
    """Restore the emulated owner of a file that cannot have extended attributes."""
    if record := owner_records.parse(entry.xattrs.get(owner_records.XATTR, b"")):
        layer_format().record_owner(name, record.owner, parent)
