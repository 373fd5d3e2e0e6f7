"""Chooses owners for volume files that were written by knarr 0.8 or earlier on a node with a single user ID.

Those releases stored no owners for such files, so every user of a container can access the files. When the node later
gets subordinate IDs, the kernel starts to check permissions, and users other than root would lose that access. This
module therefore infers an owner from the container and its image.

A wrong choice cannot create a setuid-root program, because an owner is only ever changed from root to another user.

``ctl/local/host/rootless/id_changes.py`` marks the volumes that need new owners. All IDs in this module are those that
the container sees. This module is pure (it does no I/O).
"""

Ids = tuple[int, int]


def of_volume(user: Ids, mount_point: Ids | None, is_readonly: bool) -> Ids | None:
    """Return the likely owner of a volume's files, or None if the owner cannot be inferred from this container.

    ``mount_point`` is the owner of the mount point in the image, if that directory exists. It identifies the user to
    which an entrypoint switches after it has started as root.
    """
    if is_readonly:
        return None
    if user[0]:
        return user
    return mount_point if mount_point and mount_point[0] else None
