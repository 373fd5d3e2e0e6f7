"""Select the CA certificates that OpenSSL trusts by default, so that programs verify servers as they do on the host.

OpenSSL reads one file and some directories. Their paths are compiled into it, and differ between Debian, conda and
python-build-standalone. Two variables override them. Source: openssl-env(7), openssl-rehash(1).
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

FILE_VARIABLE = "SSL_CERT_FILE"
DIRECTORY_VARIABLE = "SSL_CERT_DIR"
_HASHED_NAME = re.compile(r"[0-9a-f]{8}\.r?\d+")
"""Matches the hashed file names that OpenSSL reads from a CA directory. Other files there may be private keys."""
_OPENSSLDIR = re.compile(rb'OPENSSLDIR: "(/[^"\0]*)"')


class TrustStore(NamedTuple):
    """A CA bundle file and a colon-separated list of CA directories. The paths need not exist."""

    file: str
    directories: str

    def paths(self) -> Iterator[str]:
        """Return the paths of the readable certificate files in this trust store."""
        hashed = (path for directory in self.directories.split(":") for path in _hashed_files(directory))
        return filter(_is_readable_file, (self.file, *hashed))


def store_of_library(libcrypto: str) -> TrustStore:
    """Return the CA paths compiled into an OpenSSL library, or empty paths if none are found. Raises OSError."""
    match = _OPENSSLDIR.search(Path(libcrypto).read_bytes())
    if match is None:
        return TrustStore("", "")
    directory = os.fsdecode(match[1])
    return TrustStore(f"{directory}/cert.pem", f"{directory}/certs")


def store_of_environment(environment: Mapping[str, str]) -> TrustStore:
    """Return the CA paths that SSL_CERT_FILE and SSL_CERT_DIR specify."""
    return TrustStore(environment.get(FILE_VARIABLE, ""), environment.get(DIRECTORY_VARIABLE, ""))


def _hashed_files(directory: str) -> Iterable[str]:
    try:
        names = sorted(os.listdir(directory))  # noqa: PTH208 - unlike Path, it rejects an empty name
    except OSError:
        return ()
    return [f"{directory}/{name}" for name in names if _HASHED_NAME.fullmatch(name)]


def _is_readable_file(path: str) -> bool:
    return path.startswith("/") and os.access(path, os.R_OK) and Path(path).is_file()
