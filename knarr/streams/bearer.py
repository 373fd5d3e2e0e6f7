"""The token of a browser's WebSocket, which is in the name of a protocol: browsers send no other headers. Pure.

Source: Kubernetes' apiserver, where ``base64url.bearer.authorization.k8s.io.TOKEN`` stands beside the real protocols.
"""

import base64
import binascii

PREFIX = "base64url.bearer.authorization.k8s.io."


def split(header: str) -> tuple[list[str], str | None]:
    """The protocols of a ``Sec-WebSocket-Protocol`` header, and the token: None without one, "" for a damaged one."""
    names = [name.strip() for name in header.split(",") if name.strip()]
    tokens = [name.removeprefix(PREFIX) for name in names if name.startswith(PREFIX)]
    return [name for name in names if not name.startswith(PREFIX)], _decoded(tokens[0]) if tokens else None


def _decoded(text: str) -> str:
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True).decode()
    except (binascii.Error, ValueError):
        return ""
