"""Packs, unpacks and copies volumes: ``python -m knarr.ctl.local.backup.volume_archives VERB STATE_DIR``.

The input is a JSON object that maps directories to archives. Without root, this runs as a separate process, because it
must enter the cluster's user namespace to access the containers' files, and cannot leave that namespace again.
"""

import json
import os
import stat
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.backup import volume_copies
from knarr.ctl.local.backup.checksums import Damaged
from knarr.ctl.local.state.isolation import current_isolation, helper_environment, last_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.linux import owner_records
from knarr.storage.files import make_directory
from knarr.trees.entry import BadArchive, Owner
from knarr.trees.keep import Keep, is_portable_xattr
from knarr.trees.pack import pack
from knarr.trees.read import Reader
from knarr.trees.tar_reader import read_archive
from knarr.trees.tree import Tree
from knarr.trees.unpack import Unpacker

PACK = "pack"
UNPACK = "unpack"
COPY = "copy"
"""The verb that copies each directory to another directory, instead of to an archive."""
FIND_FILLED = "read"
"""The verb that returns the directories that are not empty, instead of warnings."""
TOP = "volume"
"""The name of the top-level directory in a volume's archive. This entry preserves the volume's owner and mode."""
_PERMISSIONS = ("system.posix_acl_", owner_records.XATTR)
_KEEP = Keep(
    xattrs=lambda name: is_portable_xattr(name) or name.startswith(_PERMISSIONS), is_volume=True, special_files=True
)
"""The attributes that volume archives keep. Without its ACL, a file's group would get all of the ACL's permissions."""


def transfer(verb: str, layout: Layout, files: Mapping[Path, Path]) -> list[str]:
    """Pack or unpack volumes, and return any warnings. ``files`` maps directories to archives. Raises CtlError."""
    if (os.geteuid() == 0 and last_isolation(layout).needs_privileges) or not files:
        return _transfer(verb, files)
    pairs = json.dumps({str(directory): str(file) for directory, file in files.items()})
    argv = [sys.executable, "-P", "-m", __name__, verb, str(layout.state_dir)]
    env = helper_environment(layout)
    result = subprocess.run(argv, input=pairs, env=env, capture_output=True, text=True, check=False)
    if result.returncode:
        raise CtlError(result.stderr.strip())
    return result.stdout.splitlines()


def check_archive(file: Path) -> None:
    """Raise Damaged if a volume's archive is incomplete. Raises OSError."""
    try:
        with tarfile.TarFile(file) as archive:
            # tarfile takes a truncated or corrupt header for the end. The real end is followed by two blocks.
            if archive.getmembers() and file.stat().st_size == archive.offset + 2 * tarfile.BLOCKSIZE:
                return
    except FileNotFoundError:
        raise Damaged(f"{file.name} is missing") from None
    except tarfile.TarError, ValueError, OverflowError:
        pass
    raise Damaged(f"{file.name} is truncated or corrupt")


def _transfer(verb: str, files: Mapping[Path, Path]) -> list[str]:
    warnings = []
    for directory, file in files.items():
        try:
            if verb == PACK:
                _pack(directory, file)
            elif verb == COPY:
                volume_copies.copy(directory, file, _KEEP)
            elif verb == FIND_FILLED:
                warnings += [str(directory)] if volume_copies.has_files(directory) else []
            elif lost := _unpack(directory, file):
                warnings.append(
                    f"files of {', '.join(f'{uid}:{gid}' for uid, gid in lost)} in the volume {directory.name} now "
                    "belong to root, because this cluster lacks these IDs: 'ctl doctor' shows how to get more"
                )
        except (OSError, BadArchive) as err:
            raise CtlError(f"cannot {verb} the volume {directory.name}: {err}") from err
    return warnings


def _pack(directory: Path, file: Path) -> None:
    file.parent.mkdir(exist_ok=True)
    with file.open("wb") as target:
        target.writelines(pack(Reader(_KEEP, is_live=True).read_tree(directory.resolve(), TOP), keeps_holes=True))


def _unpack(directory: Path, file: Path) -> list[Owner]:
    """Unpack a volume's archive, and return the file owners that could not be restored."""
    check_archive(file)
    make_directory(scratch := directory.with_name(".partial"), 0o700)
    with file.open("rb") as source, Tree(scratch) as tree:
        unpacker = Unpacker(tree, _KEEP)
        unpacker.unpack(read_archive(source))
    if stat.S_IFMT((scratch / TOP).lstat().st_mode) not in (stat.S_IFDIR, stat.S_IFREG):
        raise BadArchive(f"{file} does not contain a directory or a file")
    (scratch / TOP).rename(directory)
    scratch.rmdir()
    return sorted(unpacker.lost_owners)


if __name__ == "__main__":
    from knarr.ctl.local.host.rootless.namespaces import inside

    current_isolation().prepare_for_volumes()
    try:
        requested = {Path(directory): Path(file) for directory, file in json.load(sys.stdin).items()}
        with inside(Layout(Path(sys.argv[2])), "copying volumes"):
            sys.stdout.writelines(f"{warning}\n" for warning in _transfer(sys.argv[1], requested))
    except CtlError as error:
        sys.exit(str(error))
