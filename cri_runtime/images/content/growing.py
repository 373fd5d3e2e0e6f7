"""Reads a blob while another process is still downloading it."""

import io
import time
from contextlib import suppress
from pathlib import Path

_POLL_S = 0.02


class GrowingBlob(io.RawIOBase):
    """Reads the file ``partial`` as it grows, and continues in the file ``complete`` once that exists.

    The bytes are not verified, and may even be inconsistent if the download starts over. A read waits for as long as
    the blob is missing, so the reading process must be killed if the download fails.
    """

    def __init__(self, partial: Path, complete: Path) -> None:
        self._partial = partial
        self._complete = complete
        self._position = 0

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        """Wait for the next bytes, and return their number, which is 0 only at the end of the complete blob."""
        while True:
            for path in self._complete, self._partial:  # opened each time, because a new download may replace the file
                with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                    file.seek(self._position)
                    count = file.readinto(buffer)
                    if count or path is self._complete:
                        self._position += count
                        return count
            time.sleep(_POLL_S)
