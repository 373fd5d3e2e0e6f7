"""Annotation and object names that are shared by ``ctl dev`` and ``ctl undo``."""

SUPPLIED = "knarr.dev/supplied"
"""The annotation on missing dependencies, such as Secrets, that ``ctl dev`` created for a project."""
STATUS_PREFIX = "ctl-dev-"
"""The name prefix of the ConfigMap in which ``ctl dev`` publishes a project's status."""
