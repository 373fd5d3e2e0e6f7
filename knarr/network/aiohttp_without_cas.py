"""Importing this module imports aiohttp, but keeps aiohttp from reading the system's CA bundle.

aiohttp reads the bundle twice to create its default TLS contexts, which takes half of its import time with OpenSSL 3.0.
knarr's components do not need those contexts, because they pass a context of their own for every HTTPS connection.

Import this module only at the start of a component's process, before any thread runs. Library code must not import it,
because the user's program may rely on aiohttp's default contexts.
"""

import os

_bundle = os.environ.get("SSL_CERT_FILE")
os.environ["SSL_CERT_FILE"] = os.devnull
try:
    import aiohttp.web  # noqa: F401
finally:
    if _bundle is None:
        del os.environ["SSL_CERT_FILE"]
    else:
        os.environ["SSL_CERT_FILE"] = _bundle
