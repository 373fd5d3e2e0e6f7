"""Reads the configurations of a Compose project's images, and pulls missing ones in the background.

The kubelet would pull them too, but a pod's volumes must be known before the pod is created.
"""

import json
import threading
from contextlib import suppress

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.images.client import images_at, pb
from knarr.ctl.lib.errors import CtlError, RpcErrorTranslator
from knarr.ctl.projects.watch.images import inspect_image
from knarr.rpc.blocking_client import run_blocking


class ImageConfigs:
    """Inspects and pulls images through the container runtime at ``endpoint``."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._pulls: dict[str, threading.Thread] = {}

    def find(self, name: str) -> Document:
        """Return an image's OCI configuration, or an empty dict if the image is missing. Raises CtlError."""
        response = inspect_image(self._endpoint, name)
        return json.loads(response.config) if response else {}

    def pull(self, name: str) -> None:
        """Start pulling an image in the background, unless a pull of that image was already attempted."""
        if name in self._pulls:
            return
        thread = threading.Thread(target=lambda: run_blocking(self._pull(name)), daemon=True)
        self._pulls[name] = thread
        thread.start()

    def is_pulling(self, name: str) -> bool:
        """Whether the pull of an image is still running."""
        return name in self._pulls and self._pulls[name].is_alive()

    async def _pull(self, name: str) -> None:
        # After a failure the kubelet tries too, also on other hosts, and the pod's status then has
        # the cause.
        with (
            suppress(CtlError),
            RpcErrorTranslator(self._endpoint),
            images_at(self._endpoint) as images,
        ):
            async for _ in images.Pull(pb.PullRequest(image=name)):
                pass
