"""Records which certificates ``ctl trust`` has installed in which trust stores.

An entry is written before the certificate is installed, and deleted after it is removed, so that undo survives a crash.
"""

import fcntl
import json
import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.lib.errors import fail
from knarr.ctl.local.state.local_https import user_directory
from knarr.storage.files import make_directory, replace_file

VERSION = 1
BROWSER = "browsers"
SYSTEM = "system"


class Entry(NamedTuple):
    """A certificate that was added to a trust store. ``is_complete`` is false until the installation succeeds."""

    kind: str
    directory: str
    fingerprint: str
    is_complete: bool = False


def fingerprint_of(pem: str) -> str:
    """Return a PEM certificate's SHA-256 fingerprint, or "" unless the text contains exactly one certificate."""
    try:
        return sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest() if pem.count("-----BEGIN") == 1 else ""
    except ValueError:
        return ""


def record_path() -> Path:
    """Return the path of trust.json, which lists the certificates that ``ctl trust`` has installed."""
    return user_directory() / "trust.json"


@contextmanager
def locked_record() -> Iterator[None]:
    """Hold a lock that keeps concurrent ``ctl trust`` commands from overwriting trust.json. Raises OSError."""
    make_directory(user_directory(), 0o700, 0o700)
    fd = os.open(user_directory(), os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)


def read_record() -> list[Entry]:
    """Read the list of certificates that ``ctl trust`` has installed. Raises CtlError."""
    path = record_path()
    try:
        stored = json.loads(path.read_bytes())
        if stored["version"] > VERSION:
            fail(f"a newer version of knarr has written {path}: upgrade knarr")
        return [
            Entry(str(item["kind"]), str(item["directory"]), str(item["fingerprint"]), bool(item["is_complete"]))
            for item in stored["entries"]
        ]
    except FileNotFoundError:
        return []
    except (OSError, ValueError, LookupError, TypeError) as err:
        fail(f"cannot read {path} ({err}): remove the 'knarr local CA' from your stores by hand, and delete that file")


def write_record(entries: Sequence[Entry]) -> None:
    """Save the list of installed certificates, or delete the file if the list is empty. Raises OSError."""
    path = record_path()
    if not entries:
        return path.unlink(missing_ok=True)
    make_directory(path.parent, 0o700)
    stored = {"version": VERSION, "entries": [entry._asdict() for entry in entries]}
    return replace_file(path, json.dumps(stored, indent=2) + "\n", 0o600, shared=True)


def is_trusted(pem: str) -> bool:
    """Whether ``ctl trust`` has added a certificate to any store. Raises CtlError."""
    return any(entry.is_complete and entry.fingerprint == fingerprint_of(pem) for entry in read_record())
