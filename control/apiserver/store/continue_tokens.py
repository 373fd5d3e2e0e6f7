"""Encode and decode the continue tokens of paginated lists.

As in Kubernetes, a token is ``{"v":"meta.k8s.io/v1","rv":REVISION,"start":"KEY"}`` in base64url. The key is relative to
the list's prefix, so a token cannot reach other objects. Revision -1 continues with the current objects, and is used
when the original revision has been compacted.
"""

import base64
import binascii
import json
import re

from knarr.control.api.errors import BadRequest

VERSION = "meta.k8s.io/v1"
LATEST = -1


def encode_token(revision: int, start: str) -> str:
    """The token for a page that begins at key ``start``."""
    text = json.dumps({"v": VERSION, "rv": revision, "start": start}, separators=(",", ":"))
    return base64.urlsafe_b64encode(text.encode()).decode().rstrip("=")


def decode_token(token: str) -> tuple[int, str]:
    """The revision and the start key of a token. Raises BadRequest."""
    try:
        data = json.loads(base64.urlsafe_b64decode(token + "=" * (-len(token) % 4)))
        revision = data["rv"]
        start = data["start"]
        if data["v"] != VERSION or not isinstance(revision, int) or not isinstance(start, str):
            raise ValueError(token)
        if revision <= 0 and revision != LATEST:
            raise ValueError(token)
        return revision, start
    except (binascii.Error, ValueError, KeyError, TypeError) as err:
        raise BadRequest(f"invalid continue token: continue key is not valid: {_invalid_reason(token)}") from err


def _invalid_reason(token: str) -> str:
    valid_prefix = re.match("[-A-Za-z0-9_]*", token)
    end = valid_prefix.end() if valid_prefix else 0
    if end < len(token) or end % 4 == 1:
        return f"illegal base64 data at input byte {min(end, len(token) - 1)}"
    return "restart the list without it"
