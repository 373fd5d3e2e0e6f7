"""Chooses owners for the files that containers wrote while their rootless node had a single user ID.

On such a node, every file belongs to root, and yet every user of a container can use it. When the node gets subordinate
IDs, the other users would lose that access. Owners are not recorded in volumes, nor by knarr 0.7 and earlier, so they
are inferred from the container and its image. Only files of root get a new owner, so a wrong choice cannot create
a setuid-root program.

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


def of_layer_entry(user: Ids, in_image: Ids | None, parent: Ids, is_directory: bool) -> Ids:
    """Return the owner for an entry in a container's writable layer.

    ``in_image`` is the owner of the same path in the image, if it exists. ``parent`` is the owner of its directory.
    """
    if in_image is not None and is_directory:  # overlayfs has copied it, because something below it was changed
        return in_image
    if user[0]:
        return user
    return in_image or parent
