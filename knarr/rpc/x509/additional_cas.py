"""Finds the CAs that this host trusts in addition to those of its distribution, such as the CA of a proxy."""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

from knarr.processes.proxy_variables import CA_PATHS
from knarr.rpc.x509.system_cas import BUNDLES, DIRECTORIES

ANCHORS = (
    "/usr/local/share/ca-certificates",  # Debian and Alpine
    "/etc/pki/ca-trust/source/anchors",  # Fedora
    "/etc/ca-certificates/trust-source/anchors",  # Arch
    "/etc/pki/trust/anchors",  # SUSE
)
"""The directories to which an administrator adds CAs."""
_PUBLIC = Path("/usr/share/ca-certificates/mozilla")
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----\s+([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----")


def additional_cas() -> dict[str, Path]:
    """Return each additional CA in PEM format, with a file that contains it. Private keys are left out."""
    anchors = [file for directory in ANCHORS for file in Path(directory).rglob("*")]
    paths = {path for name in CA_PATHS for path in os.environ.get(name.upper(), "").split(os.pathsep) if path}
    named = [Path(path) for path in sorted(paths.difference(DIRECTORIES))]
    chosen = _certificates(file for path in named for file in (path, *path.glob("*")))
    found = {body: file for body, file in chosen.items() if body not in _public()} | _certificates(anchors)
    return {
        f"-----BEGIN CERTIFICATE-----\n{'\n'.join(re.findall('.{1,64}', body))}\n-----END CERTIFICATE-----\n": file
        for body, file in found.items()
        if not file.name.startswith("knarr-local-ca-")  # 'ctl trust' has added it
    }


@cache
def _public() -> frozenset[str]:
    """Return the distribution's CAs. Its bundle is only a fallback, because some sandboxes append their CA to it."""
    return frozenset(_certificates(_PUBLIC.glob("*")) or _certificates(map(Path, BUNDLES)))


def _certificates(files: Iterable[Path]) -> dict[str, Path]:
    """Return the base64 text of each certificate in the readable files, with its file."""
    found: dict[str, Path] = {}
    for file in filter(Path.is_file, files):
        with suppress(OSError):
            found |= {"".join(body.split()): file for body in _CERTIFICATE.findall(file.read_text("latin-1"))}
    return found
