"""The bearer token of a browser's WebSocket, sent as a subprotocol because browsers cannot set headers.

Source: Kubernetes' apiserver, where ``base64url.bearer.authorization.k8s.io.TOKEN`` is listed with the real protocols.

This module is pure (it does no I/O).
"""

import base64
import binascii

PREFIX = "base64url.bearer.authorization.k8s.io."


def split(header: str) -> tuple[list[str], str | None]:
    """Split a ``Sec-WebSocket-Protocol`` header into its real protocols and the bearer token.

    The token is None if it is absent, and an empty string if it cannot be decoded.
    """
    names = [name.strip() for name in header.split(",") if name.strip()]
    tokens = [name.removeprefix(PREFIX) for name in names if name.startswith(PREFIX)]
    return [name for name in names if not name.startswith(PREFIX)], _decode(tokens[0]) if tokens else None


def _decode(text: str) -> str:
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True).decode()
    except binascii.Error, ValueError:
        return ""
