"""Finds the system's CAs where Go finds them, so that knarr trusts the same servers as kubectl and docker.

OpenSSL's own paths are only a fallback, because a Python from conda looks in its prefix, and misses a company's CA.
Source: Go's crypto/x509, root_linux.go and root_unix.go.
"""

import os
import ssl
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from knarr.processes import proxy_variables

BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch and Gentoo
    "/etc/pki/tls/certs/ca-bundle.crt",  # Fedora
    "/etc/ssl/ca-bundle.pem",  # openSUSE
    "/etc/pki/tls/cacert.pem",  # OpenELEC
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL
    "/etc/ssl/cert.pem",  # Alpine
)
DIRECTORIES = ("/etc/ssl/certs", "/etc/pki/tls/certs")


def system_ca_paths() -> list[Path]:
    """Return the path of the system's CA bundle, followed by its CA directories. The paths may not exist.

    ``SSL_CERT_FILE`` overrides the bundle, and ``SSL_CERT_DIR`` overrides the directories.
    """
    proxy_variables.refresh()
    bundle = next(filter(os.path.isfile, BUNDLES), None) if sys.platform == "linux" else None
    directories = os.pathsep.join(DIRECTORIES)
    if bundle is None:
        defaults = ssl.get_default_verify_paths()
        bundle = defaults.openssl_cafile
        directories += os.pathsep + defaults.openssl_capath
    bundle = os.environ.get("SSL_CERT_FILE") or bundle
    directories = os.environ.get("SSL_CERT_DIR") or directories
    return [Path(path) for path in (bundle, *directories.split(os.pathsep)) if path]


def read_system_cas() -> Iterator[bytes]:
    """Yield the contents of the system's CA bundle and of each readable file in its CA directories."""
    bundle, *directories = system_ca_paths()
    files = [bundle]
    for directory in directories:
        with suppress(OSError):
            files += [Path(entry) for entry in os.scandir(directory) if entry.is_file()]
    for file in files:
        with suppress(OSError):
            yield file.read_bytes()
