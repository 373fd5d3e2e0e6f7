"""Compare different certificates of the same CA.

A CA keeps its name and key when its validity is extended, so it can have several valid certificates at once.

This module is pure (it does no I/O).
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature


def covers(candidate: str, known: str) -> bool:
    """Return whether ``candidate`` is a certificate of the same CA as ``known``, and is valid for at least as long."""
    if candidate == known:
        return True
    try:
        [new], [old] = (x509.load_pem_x509_certificates(pem.encode()) for pem in (candidate, known))
        new.verify_directly_issued_by(old)
    except ValueError, TypeError, InvalidSignature:
        return False
    return (
        (new.subject, new.public_key()) == (old.subject, old.public_key())
        and new.not_valid_before_utc <= old.not_valid_before_utc
        and new.not_valid_after_utc >= old.not_valid_after_utc
    )
