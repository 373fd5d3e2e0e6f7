"""Errors of the core.

They belong to the tree in ``raftstore/errors.py``, so that the table in ``server/errors.py`` maps them to gRPC.

::

    TooManyRequests     ── ProposalDropped
    FailedPrecondition  ── ConfChangeRefused
"""

from knarr.raftstore.errors import FailedPrecondition, TooManyRequests


class ProposalDropped(TooManyRequests):
    """The log has reached its limit of uncommitted bytes, or leadership is being transferred."""


class ConfChangeRefused(FailedPrecondition):
    """The membership change is impossible, either now (another is in progress) or at all; the message states which."""
