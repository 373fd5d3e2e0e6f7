"""The errors of a plugin. The package ``pod`` sees only ``pod.errors.PluginRefused``."""


class CallFailed(Exception):
    """A plugin answered a call with an error; ``code`` is gRPC's."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class PluginGone(Exception):
    """A plugin closed its connection, broke the protocol, or did not answer in time."""
