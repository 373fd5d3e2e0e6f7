"""The names that ``ctl dev`` writes, and that ``ctl undo`` must recognize."""

SUPPLIED = "knarr.dev/supplied"
"""An annotation of the classes, Secrets and ConfigMaps that ``ctl dev`` has created because they were missing."""
STATUS_PREFIX = "ctl-dev-"
"""``ctl dev`` publishes its status in a ConfigMap whose name is this prefix, followed by the project's ID."""
