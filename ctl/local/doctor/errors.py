"""The error that facts raise, and that the runner of checks handles."""


class FactUnavailable(Exception):
    """A fact cannot be determined; the message has the reason."""
