"""The errors that the Raft algorithm raises.

They subclass the errors in ``raftstore/errors.py``, so that ``server/errors.py`` can map them to gRPC statuses.
"""

from knarr.raftstore.errors import FailedPrecondition, TooManyRequests


class ProposalDropped(TooManyRequests):
    """The log has reached its limit of uncommitted bytes, or leadership is being transferred."""


class ConfChangeRefused(FailedPrecondition):
    """The membership change is invalid, or must wait for an earlier entry such as another change."""
