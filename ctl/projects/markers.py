"""Labels, annotations and object names that ``ctl dev`` shares with ``ctl compose`` and ``ctl undo``."""

from knarr.control.commands.revert import SUPPLIED as SUPPLIED

PART_OF = "app.kubernetes.io/part-of"
"""The label that holds the name of the Compose project from which an object was converted."""
STATUS_PREFIX = "ctl-dev-"
"""The name prefix of the ConfigMap in which ``ctl dev`` publishes a project's status."""
