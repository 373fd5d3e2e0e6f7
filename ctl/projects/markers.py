"""Labels, annotations and object names that ``ctl dev`` shares with ``ctl compose`` and ``ctl undo``."""

from knarr.control.commands.revert import SUPPLIED as SUPPLIED

PART_OF = "app.kubernetes.io/part-of"
"""The label that holds the name of the Compose project from which an object was converted."""
MOUNT = "knarr.dev/mount"
"""The label that records where ``ctl dev`` mounts an anonymous volume, as ``SERVICE:PATH``."""
MOVED_CLAIM = "knarr.dev/moved-claim"
"""The label of an anonymous volume that holds the data of an old claim. Its value is the claim's name."""
STATUS_PREFIX = "ctl-dev-"
"""The name prefix of the ConfigMap in which ``ctl dev`` publishes a project's status."""
