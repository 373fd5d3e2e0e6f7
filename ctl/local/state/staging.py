"""Creates a cluster in a state directory completely or not at all.

The directory may contain the user's files or be a mount point, so it cannot be replaced by one rename. Instead, the
cluster is prepared in a staging directory inside it, and its entries are moved out, the settings last:

| the command is killed | the staging directory has | the next command that takes the lock |
| --- | --- | --- |
| while it prepares | no journal | removes the staging directory |
| while it moves the entries | the journal, and the settings | moves the entries back, and then removes it |
| after it has moved the settings | the journal, but no settings | removes it: the cluster is complete |
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import SCRATCH_PREFIX
from knarr.storage.files import make_directory, remove_durably, replace_file, sync_directory
lazy from knarr.ctl.lib.directories import remove_tree

STAGE = f"{SCRATCH_PREFIX}staging"
JOURNAL = f"{SCRATCH_PREFIX}journal"
"""The file in the staging directory with the names of the entries to move."""


@contextmanager
def staged(layout: Layout) -> Iterator[Layout]:
    """Yield an empty staging directory, and move its contents into the state directory if the block succeeds.

    The caller must hold the cluster's lock, and the block must write the settings file. Entries named ``.scratch-*``
    are discarded. Raises LocalClusterError, OSError.
    """
    stage = Layout(layout.state_dir / STAGE)
    make_directory(stage.state_dir, 0o700)
    try:
        yield stage
        _commit(stage, layout)
    finally:
        roll_back(layout)


def check_free(layout: Layout, names: Iterable[str]) -> None:
    """Raise LocalClusterError if the state directory has a directory with one of these names."""
    if taken := [name for name in names if (layout.state_dir / name).is_dir()]:
        raise LocalClusterError(
            f"{layout.state_dir} contains {' and '.join(taken)} of an earlier cluster: move "
            f"{'them' if len(taken) > 1 else 'it'} away, or choose another --state-dir"
        )


def _commit(stage: Layout, layout: Layout) -> None:
    entries = (path for path in stage.state_dir.iterdir() if path != stage.settings)
    names = sorted(path.name for path in entries if not path.name.startswith(SCRATCH_PREFIX))
    check_free(layout, names)
    replace_file(stage.state_dir / JOURNAL, "\n".join(names))
    for name in names:
        (stage.state_dir / name).rename(layout.state_dir / name)
    sync_directory(layout.state_dir)
    stage.settings.rename(layout.settings)
    sync_directory(layout.state_dir)


def roll_back(layout: Layout) -> None:
    """Undo a partly applied restore, and remove its staging directory. Requires the cluster's lock. Raises OSError."""
    stage = Layout(layout.state_dir / STAGE)
    if not stage.state_dir.exists():
        return
    journal = stage.state_dir / JOURNAL
    is_incomplete = journal.exists() and stage.settings.exists() and not layout.settings.exists()
    if is_incomplete:
        for name in journal.read_text().splitlines():
            if not (stage.state_dir / name).exists():
                with suppress(FileNotFoundError):
                    (layout.state_dir / name).rename(stage.state_dir / name)
    sync_directory(layout.state_dir)
    remove_durably(journal)
    remove_tree(stage.state_dir)
