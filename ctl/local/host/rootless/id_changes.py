"""Keeps a rootless cluster's data usable when its user gets subordinate IDs, and warns if those IDs change.

Without subordinate IDs, all files of images, containers and volumes have the same owner on disk. When the user gets
subordinate IDs, these files need their real owners. This module does not change the owners itself, but flags the
directories that contain the files. The runtime sets the owners when a container next uses a flagged directory
(``cri_runtime/pod/keep_id/adoption.py``).

The directories are flagged before the new IDs are saved, so no container can use the new IDs too early. If a command is
interrupted between the two steps, the next command flags the directories again.
"""

from pathlib import Path

from knarr.containers import single_id
from knarr.cri_runtime.pod.keep_id import volume_owners
from knarr.ctl.local.host.rootless.id_mapping import Ranges
from knarr.ctl.local.state.layout import Layout
from knarr.storage.files import replace_file

GAINED = (
    "You now have subordinate IDs, so users are no longer emulated. The files of each image, container and volume "
    "get their real owners when it is next used. If a container can no longer use a file, run 'ctl why', and see "
    '"Getting subordinate IDs later" in docs/operate/rootless.md.'
)


def prepare(layout: Layout, before: dict[str, Ranges], after: dict[str, Ranges]) -> str:
    """Prepare the stored data for a change of the user's subordinate IDs. Return a warning or "". Raises OSError."""
    if after and not before:
        for directory in (layout.state_dir, *layout.state_dir.glob("nodes/*")):
            _mark_node(Layout(directory))
        return GAINED
    moved = [kind for kind in before if not keeps_owners(before[kind], after[kind])]
    if not moved:
        return ""
    entries = ", ".join(f"{first}:{count} in /etc/sub{kind}" for kind in moved for first, count in before[kind])
    return (
        "Your subordinate IDs have changed, so containers may be unable to use their stored files. In that case, run "
        f"'ctl down', and ask an administrator to restore these ranges in this order: {entries}."
    )


def keeps_owners(before: Ranges, after: Ranges) -> bool:
    """Return whether the new ranges only add IDs after the old ones, so that each stored file keeps its owner."""
    last = len(before) - 1
    if len(after) <= last or after[:last] != before[:last]:
        return False
    old_first, old_count = before[last]
    new_first, new_count = after[last]
    return new_first == old_first and new_count >= old_count


def _mark_node(node: Layout) -> None:
    for directory in (node.runtime_root / "images", *node.runtime_root.glob("containers/*")):
        if directory.is_dir():
            replace_file(directory / single_id.MARKER, "")
    for volume in filter(Path.is_dir, (*node.volumes.glob("*/_data"), *node.kubelet.glob("claims/pvc-*"))):
        volume_owners.write(volume, volume_owners.Record((0, 0), lacks_owners=True))
