"""Redact secrets from log lines, events and error messages, which are often shared widely.

The text may come from anywhere: an error that quotes a URL, a response that repeats a header. So the patterns match
what is a secret in any context: credentials in URLs and headers, tokens, signatures of presigned URLs. Pure.
"""

import re

HIDDEN = "xxxxx"

_NAMES = (
    r"access_token|api[_-]?key|auth[_-]?token|client_secret|id_token|identity_?token|passwd|password|refresh_token|"
    r"registry_?token|secret|sig|signature|token|x-amz-credential|x-amz-security-token|x-amz-signature|x-goog-signature"
)
_PATTERNS = (
    # https://user:password@host and https://token@host. The user name in ssh://git@host is not a secret.
    (re.compile(r"(?i)(\bhttps?://)[^/\s@\"'<>]+@"), rf"\1{HIDDEN}@"),
    (re.compile(r"(?i)(\b[a-z][a-z0-9+.-]*://[^/\s:@\"'<>]*:)[^/\s@\"'<>]+@"), rf"\1{HIDDEN}@"),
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


def redact(text: str) -> str:
    """Return ``text`` with every secret that has a recognizable form replaced by ``HIDDEN``."""
    if not _SUSPECT.search(text):
        return text
    for pattern, replacement in _PATTERNS:
        text = pattern.sub(replacement, text)
    return text
