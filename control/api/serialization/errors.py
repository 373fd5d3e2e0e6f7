"""The error raised when a document cannot be decoded."""

from collections.abc import Sequence

ERRORS_MAX = 100
"""The maximum number of errors, and of unknown fields, reported for one document."""


class DecodeError(ValueError):
    """The JSON is not a valid object of its kind. ``errors`` lists every error as (path, message)."""

    def __init__(self, errors: Sequence[tuple[str, str]]) -> None:
        super().__init__("; ".join(f"{path}: {text}" if path else text for path, text in errors))
        self.errors = list(errors)
