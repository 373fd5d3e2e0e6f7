"""Creates the serving certificate in an empty ``--cert-dir``, as kube-apiserver does."""

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

from knarr.control.api.security.nodecertificates import generate_key, self_signed, to_pem
from knarr.storage.files import replace_file

HOSTS = ("localhost", "127.0.0.1", "kubernetes", "kubernetes.default", "kubernetes.default.svc")
VALIDITY = timedelta(days=365)
CLOCK_SKEW = timedelta(hours=1)


def ensure_certificate(certificate_file: Path, key_file: Path, address: str) -> None:
    """Write a self-signed certificate and its key, unless either file exists. Raises OSError."""
    if os.path.lexists(certificate_file) or os.path.lexists(key_file):
        return
    key = generate_key()
    hosts = list(dict.fromkeys((*HOSTS, address)))
    begin = datetime.now(UTC) - CLOCK_SKEW
    certificate = self_signed("kube-apiserver", key, hosts, begin, begin + VALIDITY)
    certificate_file.parent.mkdir(parents=True, exist_ok=True)
    # Write the key first, because a script may assume that both files are ready once the certificate exists.
    replace_file(key_file, to_pem(key), 0o600)
    replace_file(certificate_file, certificate, 0o644)
