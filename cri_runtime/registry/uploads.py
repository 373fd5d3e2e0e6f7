"""Blob uploads in progress (distribution-spec 1.1, "Pushing blobs")."""

import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from knarr.cri_runtime.images.content.blobs import BlobStore, BlobWriter
from knarr.cri_runtime.registry import errors

_IDLE_S_MAX = 3600.0


@dataclass
class Upload:
    """One blob upload."""

    id: str
    repository: str
    writer: BlobWriter
    used_at: float
    busy: bool = False
    """Whether a request is currently using this upload."""

    @contextmanager
    def exclusive_use(self) -> Iterator[None]:
        """Give one request exclusive use of the upload during the block.

        Raises BLOB_UPLOAD_INVALID if another request is using it.
        """
        if self.busy:
            raise errors.upload_invalid("another request is writing to this upload", status=409)
        self.busy = True
        try:
            yield
        finally:
            self.busy = False


class Uploads:
    """Tracks blob uploads in memory, so clients must start their uploads again after a restart.

    Uploads that have been idle for an hour are discarded when a new upload begins.
    """

    def __init__(self, blobs: BlobStore) -> None:
        self._blobs = blobs
        self._uploads: dict[str, Upload] = {}

    def begin(self, repository: str, algorithm: str = "sha256") -> Upload:
        """Start an upload."""
        self._drop_idle()
        upload = Upload(str(uuid.uuid4()), repository, self._blobs.writer(algorithm), time.monotonic())
        self._uploads[upload.id] = upload
        return upload

    def get(self, repository: str, key: str) -> Upload:
        """Find an upload. Raises BLOB_UPLOAD_UNKNOWN."""
        upload = self._uploads.get(key)
        if upload is None or upload.repository != repository:
            raise errors.upload_unknown()
        upload.used_at = time.monotonic()
        return upload

    def end(self, upload: Upload) -> None:
        """Remove an upload, and discard its bytes unless they were committed."""
        self._uploads.pop(upload.id, None)
        upload.writer.__exit__()

    def _drop_idle(self) -> None:
        now = time.monotonic()
        for upload in [u for u in self._uploads.values() if not u.busy and now - u.used_at > _IDLE_S_MAX]:
            self.end(upload)
