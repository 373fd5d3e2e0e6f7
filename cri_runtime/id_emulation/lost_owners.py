"""Chooses owners for the files that knarr 0.8 and earlier have stored in volumes on a node with a single user ID.

No owners were stored for these files, and every user of a container can use them. When the node gets subordinate IDs,
the other users would lose that access, so an owner is inferred from the container and its image. Only files of root get
a new owner, so a wrong choice cannot create a setuid-root program.

``ctl/local/host/rootless/id_changes.py`` marks the affected data. All IDs here are those inside the container. This
module is pure (it does no I/O).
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
