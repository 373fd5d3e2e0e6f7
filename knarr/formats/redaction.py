"""Redacts secrets from log lines, events and error messages, which are often shared widely.

The text may come from anywhere, such as an error that quotes a URL. So the patterns match only values that are secret
in any context: credentials in URLs and headers, tokens, and the signatures of presigned URLs.

Redact a message where the error is created, before it is copied to statuses, events and terminals. This module is pure
(it does no I/O).
"""

import re
from collections.abc import Iterable

HIDDEN = "xxxxx"
_KNOWN_LENGTH_MIN = 4
"""The minimum length of a known secret that is redacted. Shorter strings would match ordinary text by chance."""

_NAMES = (
    r"access_token|api[_-]?key|auth[_-]?token|client_secret|id_token|identity_?token|passwd|password|refresh_token|"
    r"registry_?token|secret|sig|signature|token|x-amz-credential|x-amz-security-token|x-amz-signature|x-goog-signature"
)
_PATTERNS = (
    # https://user:password@host and https://token@host. The user name in ssh://git@host is not a secret.
    (re.compile(r"(?i)(\bhttps?://)[^/\s@\"'<>]+@"), rf"\1{HIDDEN}@"),
    (re.compile(r"(?i)(\b[a-z][a-z0-9+.-]*://[^/\s:@\"'<>]*:)[^/\s@\"'<>]+@"), rf"\1{HIDDEN}@"),
    # A password with characters that should have been percent-encoded. It is what follows a colon, but is not a port.
    (
        re.compile(rf"(?i)(\b[a-z][a-z0-9+.-]*://)[^/\s:@\[]*:(?!{HIDDEN}@|\d+[/?#\"',:)]|/)\S+@"),
        rf"\1{HIDDEN}@",
    ),
    (re.compile(rf"(?i)([?&;](?:{_NAMES})=)[^&;\s\"'<>\\]+"), rf"\1{HIDDEN}"),
    # An Authorization header, or text that looks like one: with or without a scheme, quoted or not.
    (
        re.compile(
            r"(?i)(\b(?:proxy-)?authorization\b[\\\"']*\s*[:=,]\s*(?:b(?=[\"']))?[\\\"']*\s*"
            r"(?:(?:basic|bearer|negotiate)\s+)?)[^\s\\\"',;]+"
        ),
        rf"\1{HIDDEN}",
    ),
    (re.compile(r"(\b[Bb]earer\s+)[\w.~+/=-]{16,}"), rf"\1{HIDDEN}"),
    (re.compile(r"\beyJ[\w-]{8,}\.[\w-]+\.[\w-]*"), HIDDEN),  # a JSON Web Token: it begins with {" in base64
)
_SUSPECT = re.compile(r"(?i)://|=|authorization|bearer|eyJ")


def redact(text: str, known: Iterable[str] = ()) -> str:
    """Replace recognizable secrets in ``text``, such as tokens and URL passwords, with a placeholder.

    ``known`` lists additional secret values to replace wherever they occur.
    """
    for secret in sorted((secret for secret in known if len(secret) >= _KNOWN_LENGTH_MIN), key=len, reverse=True):
        text = text.replace(secret, HIDDEN)
    if not _SUSPECT.search(text):
        return text
    for pattern, replacement in _PATTERNS:
        text = pattern.sub(replacement, text)
    return text
