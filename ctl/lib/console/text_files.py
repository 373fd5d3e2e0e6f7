"""Reads user-supplied text from files, stdin and URLs, in UTF-8 or UTF-16 and with any line ending."""

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from pathlib import Path
lazy from http.client import HTTPException
lazy from urllib.error import HTTPError

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.formats.text import decode_source
from knarr.storage.user_files import BYTES_MAX, FileTooLarge, read_repeatably, read_stream
lazy from knarr.network.http_proxy import open_url, split_login

SUFFIXES = (".yaml", ".yml", ".json")
"""Suffixes of the manifests in a directory, in upper or lower case."""
TIMEOUT_S = 30.0
"""The read timeout for downloading manifests."""
ENTRIES_BYTES_MAX = 8 << 20
"""The size limit for a generated ConfigMap or Secret.

It is higher than the API server's limit, because kubectl can also print such oversized objects.
"""


def read_text(path: Path, size_max: int | None = None) -> str:
    """Read a text file of at most ``size_max`` bytes. Raises CtlError if it is unreadable or too large."""
    try:
        return text_of(str(path), read_repeatably(path, size_max or BYTES_MAX))
    except FileTooLarge as err:
        raise CtlError(str(err)) from err
    except OSError as err:
        raise CtlError(f"cannot read {path}: {err.strerror}") from err


def warn_about(file: object) -> Callable[[str], None]:
    """A function that prints a warning about the content of a file."""
    return partial(_warn_once, str(file))


@cache
def _warn_once(file: str, message: str) -> None:
    """Print a warning only once, even if the command reads the file several times."""
    cli.echo(f"Warning: {file}: {message}", err=True)


def read_stdin(size_max: int = BYTES_MAX) -> bytes:
    """Read all of stdin. Raises CtlError if stdin is closed, and OSError if reading fails."""
    if sys.stdin is None:
        raise CtlError("cannot read standard input: it is closed")
    return read_stream(sys.stdin.buffer, "standard input", size_max)


def limit_total(entries: Iterable[tuple[str, bytes]]) -> Iterator[tuple[str, bytes]]:
    """Yield the entries of a ConfigMap or Secret, and raise CtlError as soon as they are too large together."""
    total = 0
    for key, value in entries:
        total += len(value)
        if total > ENTRIES_BYTES_MAX:
            raise CtlError(
                f"with {key}, the data is larger than {ENTRIES_BYTES_MAX >> 20} MiB, but a cluster stores only 1 MiB "
                "in a ConfigMap or Secret: put large files in an image or a volume"
            )
        yield key, value


def text_of(name: str, data: bytes) -> str:
    """Decode a file's content with ``decode_source``. Raises CtlError, with the file's ``name``, if that fails."""
    try:
        return decode_source(data)
    except UnicodeDecodeError as err:
        raise CtlError(f"{name}: {err}") from err


def download(url: str) -> bytes:
    """Download ``url`` and return its content. Raises CtlError."""
    request, url = url, split_login(url)[0]
    try:
        with open_url(request, TIMEOUT_S) as response:
            data = read_stream(response, url)
            response.read()  # only a read without a size reports a truncated response
            return data
    except HTTPError as err:
        raise CtlError(
            f'unable to read URL "{url}", server reported {err.code} {err.reason}, status code={err.code}'
        ) from err
    except (OSError, ValueError, HTTPException) as err:
        cause = getattr(err, "reason", err)  # urllib wraps them
        raise CtlError(f'unable to read URL "{url}": {getattr(cause, "strerror", None) or cause}') from err
