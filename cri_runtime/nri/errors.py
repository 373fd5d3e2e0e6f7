"""Errors in the communication with NRI plugins. They are internal to this package."""


class CallFailed(Exception):
    """An NRI plugin returned an error. ``code`` is a gRPC status code."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class PluginDisconnected(Exception):
    """A plugin closed its connection, violated the protocol, or did not respond in time."""
