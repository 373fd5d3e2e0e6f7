"""Continue tokens of paged lists: where the next page starts, and the revision at which all pages are read.

Revision ``LATEST`` is for a list whose own revision the store no longer has: it goes on with the objects as they are.

The format is Kubernetes': base64url of ``{"v":"meta.k8s.io/v1","rv":REVISION,"start":"KEY"}``. The key is relative to
the list's prefix, so that a token cannot reach outside of it.
"""

import base64
import binascii
import json
import re

from control.api.errors import BadRequest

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
        revision, start = data["rv"], data["start"]
        if data["v"] != VERSION or not isinstance(revision, int) or not isinstance(start, str):
            raise ValueError(token)
        if revision <= 0 and revision != LATEST:
            raise ValueError(token)
        return revision, start
    except (binascii.Error, ValueError, KeyError, TypeError) as err:
        raise BadRequest(f"invalid continue token: continue key is not valid: {_why(token)}") from err


def _why(token: str) -> str:
    good = re.match("[-A-Za-z0-9_]*", token)
    end = good.end() if good else 0
    if end < len(token) or end % 4 == 1:
        return f"illegal base64 data at input byte {min(end, len(token) - 1)}"
    return "start the list again without it"
