"""How ``ctl ui`` proves to the API server that its user may open the Docker engine's socket.

The server keeps a key in a file that only those users can read who may also connect to the socket. So the kernel
decides, and no permission in the cluster can replace that. The proof is valid only with one sign-in secret.
"""

import hmac
from pathlib import Path


def key_file(engine_socket: Path) -> Path:
    """The file with the key."""
    return engine_socket.with_name("ui-engine.key")


def proof_of(key: bytes, secret: str) -> str:
    """The proof for a sign-in secret."""
    return hmac.new(key, secret.encode(errors="surrogatepass"), "sha256").hexdigest()[:32]
