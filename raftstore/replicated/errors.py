"""Errors for programs that use replicated values.

::

    ReplicationError
    ├── NotALeaderException    nothing was written: use the node that the message names
    ├── OutcomeUnknown         the write may or may not have happened: read, then decide
    ├── NotRegistered          no node runs in this process, or it has stopped
    └── Misconfigured          a setting or an address is invalid

After its disk has failed, a node fails every request with ``knarr.raftstore.errors.StorageError``.
"""


class ReplicationError(Exception):
    """The base class of this package's errors."""


class NotALeaderException(ReplicationError):
    """Nothing was written because this node is not the leader. The message identifies the leader, if known."""


class OutcomeUnknown(ReplicationError):
    """No majority responded in time. The write may still happen."""


class NotRegistered(ReplicationError):
    """No node runs in this process."""


class Misconfigured(ReplicationError, ValueError):
    """A setting or an address is unknown or invalid."""
