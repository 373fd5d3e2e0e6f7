"""Fetch remote build contexts: a git repository, or the URL of an archive or Dockerfile. Blocks.

The runtime's client fetches them, because ``ctl`` has the user's keys and proxy settings.
"""

import re
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import IO, cast
lazy import asyncio
lazy import gzip
lazy import http.client
lazy import urllib.error
lazy import urllib.request

from knarr.cri_runtime.build.errors import BuildError
lazy from knarr.cri_runtime.build.git import clone as fetch
lazy from knarr.cri_runtime.build.git import parse_repository
lazy from knarr.network.http_proxy import open_url, split_login

_GIT = re.compile(r"(?:git|ssh)://|[\w.-]+@[\w.-]+:|github\.com/|https?://[^#?]+\.git(?:[#?]|\Z)")
_TIMEOUT_S = 60


def is_repository(context: str) -> bool:
    """Whether a context is a git repository, such as ``https://host/name.git#REF:DIR``."""
    return _GIT.match(context) is not None


def is_url(context: str) -> bool:
    """Whether a context is a URL to download."""
    return context.startswith(("http://", "https://")) and not is_repository(context)


def clone(context: str, opened: ExitStack) -> Path:
    """Clone a git URL, and return the directory to use as the build context.

    The clone is deleted when ``opened`` closes. Raises BuildError.
    """
    if context.startswith("github.com/"):
        address, mark, rest = f"https://{context}".partition("#")
        context = f"{address.removesuffix('/').removesuffix('.git')}.git{mark}{rest}"
    directory = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="knarr-context-")))
    repository = parse_repository(context)
    if repository is None:
        raise BuildError(0, f"{context} is not a git repository URL")
    asyncio.run(fetch(repository, directory))
    return resolve_subdirectory(directory, repository.subdirectory)


def resolve_subdirectory(root: Path, name: str) -> Path:
    """Resolve a directory below ``root``. The files are untrusted, so reject links that escape. Raises BuildError."""
    path = (root / name).resolve()
    if not path.is_dir() or not path.is_relative_to(root.resolve()):
        raise BuildError(0, f'the repository has no directory "{name}"')
    return path


def download(url: str, opened: ExitStack) -> IO[bytes]:
    """Download a URL to a file that stays valid until ``opened`` closes. Raises BuildError."""
    request = urllib.request.Request(url, headers={"Accept-Encoding": "identity", "User-Agent": "knarr"})
    url, _ = split_login(url)
    spool = opened.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 (opened closes it)
    try:
        with open_url(request, _TIMEOUT_S) as response:
            is_compressed = response.headers.get("Content-Encoding", "") in (
                "gzip",
                "x-gzip",
            )  # some servers compress anyway
            shutil.copyfileobj(gzip.GzipFile(fileobj=response) if is_compressed else response, spool)
    except urllib.error.HTTPError as err:
        raise BuildError(
            0, f"cannot fetch the build context {url}: the server returned {err.code} {err.reason}"
        ) from err
    except (OSError, ValueError, http.client.HTTPException, EOFError) as err:
        raise BuildError(0, f"cannot fetch the build context {url}: {getattr(err, 'reason', err)}") from err
    spool.seek(0)
    return cast(IO[bytes], spool)
