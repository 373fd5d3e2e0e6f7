"""Defines the error raised when ``ctl doctor`` cannot determine something about the host."""


class FactUnavailable(Exception):
    """Raised if information that a check needs cannot be determined."""
