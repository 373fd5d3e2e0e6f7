"""Lets ``ctl ui`` prove to the API server that its user may open the Docker engine's socket.

The server stores a key in a file that only users with access to the socket can read. The proof is an HMAC of the
sign-in secret under that key, so it is valid only with that secret. Access thus depends on file permissions, and no
permission in the cluster can grant it.
"""

import hmac
from pathlib import Path


def key_file(engine_socket: Path) -> Path:
    """Return the path of the key file, which is next to the engine's socket."""
    return engine_socket.with_name("ui-engine.key")


def proof_of(key: bytes, secret: str) -> str:
    """Return an HMAC of the sign-in secret, which proves that the caller could read the key."""
    return hmac.new(key, secret.encode(errors="surrogatepass"), "sha256").hexdigest()[:32]
