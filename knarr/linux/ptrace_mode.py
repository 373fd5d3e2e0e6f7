"""Tells a node's processes that they isolate containers with ptrace(2) instead of namespaces.

``ctl`` makes the choice, and each program's ``main`` acts on it once. Lint rejects imports of this module elsewhere.
"""

import os

from knarr.linux.privileges import PRIVILEGES, Privileges
lazy from knarr.linux import layer_formats, real_owners

PTRACE_VARIABLE = "KNARR_NODE_USES_PTRACE"
"""The environment variable that carries the choice. A cluster's supervisor keeps it when knarr is upgraded."""


def is_requested() -> bool:
    return bool(os.environ.get(PTRACE_VARIABLE))


def enter() -> None:
    """Make this process act like one with a single user ID, and store layers as plain files."""
    vars(PRIVILEGES).update(vars(Privileges("0 0 1", "0 0 1", "deny")))
    chosen = layer_formats.PlainFilesOfRoot if real_owners.are_possible() else layer_formats.PlainFiles
    layer_formats.install(chosen())
