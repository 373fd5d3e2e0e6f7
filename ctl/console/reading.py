"""Reads text files in any Unicode encoding, with or without a byte order mark, with any line endings; and URLs."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ctl.errors import CtlError
from knarr.text import decode_text

if TYPE_CHECKING:
    from http.client import HTTPResponse
    from urllib.request import Request

SUFFIXES = (".yaml", ".yml", ".json")
"""Suffixes of the manifests in a directory, in upper or lower case."""
TIMEOUT_S = 30.0
"""How long a server of manifests may be silent."""


def read_text(path: Path) -> str:
    """The text of a file. Raises CtlError naming it."""
    try:
        return text_of(str(path), path.read_bytes())
    except OSError as err:
        raise CtlError(f"cannot read {path}: {err.strerror}") from err


def text_of(name: str, data: bytes) -> str:
    """Decode ``data``. Raises CtlError, which has ``name`` and the line."""
    try:
        return decode_text(data)
    except UnicodeDecodeError as err:
        raise CtlError(f"{name}: {err}") from err


def open_url(request: "Request | str", timeout_s: float) -> "HTTPResponse":
    """Like ``urlopen``, which knows no networks in ``NO_PROXY`` and asks a proxy even for this machine."""
    from urllib.request import HTTPSHandler, ProxyHandler, build_opener

    from knarr.proxies import proxy_of
    from knarr.rpc.tls import default_context

    class Proxies(ProxyHandler):
        def proxy_open(self, req: "Request", proxy: str, type: str) -> Any:
            return super().proxy_open(req, proxy, type) if proxy_of(req.full_url, os.environ) else None

    opener = build_opener(Proxies(), HTTPSHandler(context=default_context()))
    answer: HTTPResponse = opener.open(request, timeout=timeout_s)
    return answer


def download(url: str) -> bytes:
    """Download ``url``. Raises CtlError, which names it."""
    from urllib.error import HTTPError

    try:
        with open_url(url, TIMEOUT_S) as answer:
            return bytes(answer.read())
    except HTTPError as err:
        raise CtlError(
            f'unable to read URL "{url}", server reported {err.code} {err.reason}, status code={err.code}'
        ) from err
    except OSError as err:
        cause = getattr(err, "reason", err)  # urllib wraps them
        raise CtlError(f'unable to read URL "{url}": {getattr(cause, "strerror", None) or cause}') from err
