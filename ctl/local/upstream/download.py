"""Resolves the value of ``--kubernetes``, and downloads a release into the user's cache.

A mirror has the layout of Kubernetes' release site:

    release/stable-1.33.txt                             the newest patch release, such as "v1.33.2"
    release/v1.33.2/bin/linux/ARCH/PROGRAM              a program
    release/v1.33.2/bin/linux/ARCH/PROGRAM.sha256       its checksum

A release is downloaded into ``VERSION.partial`` under a lock, and renamed when all programs have been verified. So a
directory with the name of a version is complete. After an interruption, programs with the right checksum are reused.
"""

import fcntl
import hashlib
import os
import re
import shutil
import sys
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError, URLError

from knarr.ctl.lib.console.spinner import ERASE
from knarr.ctl.lib.directories import make_user_directory, user_cache
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.upstream.binaries import (
    DIRECTORY_FORM,
    NEWEST_TESTED,
    OLDEST,
    PROGRAMS,
    Binaries,
    Version,
    check_directory,
    require_supported,
    untested_warning,
)
from knarr.installation import portable
from knarr.linux.architecture import architecture
from knarr.network.http_proxy import open_url, proxy_of, split_login
from knarr.storage.files import replacing, sync_directory

MIRROR_VARIABLE = "KNARR_KUBERNETES_MIRROR"
RELEASE_SITE = "https://dl.k8s.io"
TIMEOUT_S = 20
CHUNK_BYTES = 256 << 10

_REQUESTED_VERSION = re.compile(r"v?(\d{1,4})\.(\d{1,4})(\.\d{1,4}(?:-(?:alpha|beta|rc)\.\d+)?)?", re.ASCII)


def resolve_binaries(value: str) -> Binaries:
    """Return verified Kubernetes binaries for a directory or a version, downloading them if needed.

    A version such as ``1.33`` selects the newest cached patch release, if there is one. Raises CtlError.
    """
    if not portable.LINUX:
        raise CtlError(portable.needs_linux("Kubernetes' own control plane"))
    if not value:
        raise CtlError(f"--kubernetes takes a version such as 1.33, or {DIRECTORY_FORM}")
    match = _REQUESTED_VERSION.fullmatch(value.strip())
    if match is None or os.access(Path(value, PROGRAMS[0]), os.F_OK):
        return check_directory(Path(value).expanduser() if value.startswith("~/") else Path(value))
    require_supported(int(match[1]), int(match[2]))
    minor = f"{int(match[1])}.{int(match[2])}"
    cache = _cache()
    try:
        tag = f"v{minor}{match[3]}" if match[3] else _newest_cached(cache, minor) or _newest_released(minor)
        if not (cache / tag).exists():
            _download_release(cache / tag)
    except OSError as err:
        raise CtlError(f"cannot write to {cache}: {err.strerror}; XDG_CACHE_HOME chooses another cache") from err
    try:
        return check_directory(cache / tag)
    except CtlError as err:
        raise CtlError(f"{err}\nThe cached download is damaged. Remove {cache / tag} to download it again.") from err


def resolve_programs(kubernetes: str | os.PathLike[str] | None) -> tuple[str, str]:
    """Resolve the Python API's ``kubernetes`` argument to a directory and a version, or ("", "") if it is unset."""
    if not kubernetes:
        return "", ""
    if not isinstance(kubernetes, str | os.PathLike):
        raise CtlError(f'kubernetes must be a string such as "1.33", or a path, not {kubernetes!r}')
    directory, version = resolve_binaries(os.fspath(kubernetes))
    if warning := untested_warning(str(version)):
        print(f"warning: {warning}", file=sys.stderr)
    return str(directory), str(version)


def nearest_version(requested: Version | None) -> str:
    """Return the tested minor version closest to ``requested``, preferring versions that are already cached.

    If ``requested`` is None, aim for the newest tested version.
    """
    target = NEWEST_TESTED[1] if requested is None else requested.minor
    numbers = sorted(range(OLDEST[1], NEWEST_TESTED[1] + 1), key=lambda number: abs(number - target))
    minors = [f"{OLDEST[0]}.{number}" for number in numbers]
    return next((minor for minor in minors if _newest_cached(_cache(), minor)), minors[0])


def _cache() -> Path:
    return user_cache() / "kubernetes" / f"linux-{architecture()}"


def _newest_cached(cache: Path, minor: str) -> str | None:
    suffixes = (path.name.removeprefix(f"v{minor}.") for path in cache.glob(f"v{minor}.*"))
    patches = [int(suffix) for suffix in suffixes if suffix.isdecimal()]
    return f"v{minor}.{max(patches)}" if patches else None


def _newest_released(minor: str) -> str:
    url = _release_url(f"stable-{minor}.txt")
    tag = _fetch_word(url)
    if not re.fullmatch(rf"v{re.escape(minor)}\.[0-9]{{1,4}}", tag):
        raise _download_error(url, f"the response is not a version of Kubernetes {minor}")
    return tag


def _release_url(path: str) -> str:
    site = os.environ.get(MIRROR_VARIABLE, "").strip() or RELEASE_SITE
    if not site.lower().startswith(("http://", "https://")):
        raise CtlError(f"{MIRROR_VARIABLE} must be a URL that begins with https:// or http://")
    return f"{site.rstrip('/').removesuffix('/release')}/release/{path}"


def _download_release(directory: Path) -> None:
    """Download and verify a Kubernetes release into ``directory``, whose name is the release tag."""
    tag = directory.name
    url = _release_url(f"{tag}/bin/linux/{architecture()}")
    with _lock(directory.parent):
        if directory.exists():  # another process has downloaded it meanwhile
            return
        checksums = {name: _fetch_checksum(f"{url}/{name}.sha256") for name in PROGRAMS}
        print(f"Downloading Kubernetes {tag} from {split_login(url)[0]}", file=sys.stderr)
        partial = directory.with_name(f"{tag}.partial")
        partial.mkdir(exist_ok=True)
        present = {name: _checksum_of(partial / name) for name in PROGRAMS if (partial / name).exists()}
        for name in programs_to_download(checksums, present):
            _download_program(f"{url}/{name}", partial / name, checksums[name])
        try:
            version = check_directory(partial).version
            if version != Version.parse(tag):
                raise _download_error(url, f"the programs there have version {version}")
        except CtlError:
            shutil.rmtree(partial)
            raise
        partial.rename(directory)
        sync_directory(directory.parent)


@contextmanager
def _lock(cache: Path) -> Iterator[None]:
    make_user_directory(cache)
    with (cache / ".lock").open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Waiting for another process that is downloading Kubernetes", file=sys.stderr)
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def programs_to_download(published: Mapping[str, str], present: Mapping[str, str]) -> list[str]:
    """Return the names of the binaries that are missing or corrupt. Both arguments map names to checksums."""
    return [name for name, checksum in published.items() if present.get(name) != checksum]


def _checksum_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _download_program(url: str, path: Path, checksum: str) -> None:
    digest = hashlib.sha256()
    label = f"  {path.name:<24}"
    is_terminal = sys.stderr.isatty()
    with replacing(path, 0o755) as file:
        try:
            for chunk, total in _fetch(url):
                file.write(chunk)
                digest.update(chunk)
                if is_terminal:
                    share = f" ({file.tell() / total:.0%})" if total else ""
                    print(f"{ERASE}{label}{file.tell() / 1e6:.0f} MB{share}", end="", file=sys.stderr, flush=True)
        finally:
            print(ERASE if is_terminal else "", end="", file=sys.stderr)
        if digest.hexdigest() != checksum:
            raise _download_error(url, f"its SHA-256 checksum is {digest.hexdigest()}, but should be {checksum}")
        print(f"{label}{file.tell() / 1e6:.0f} MB, checksum verified", file=sys.stderr)


def _fetch_checksum(url: str) -> str:
    checksum = _fetch_word(url).lower()
    if not re.fullmatch(r"[0-9a-f]{64}", checksum):
        raise _download_error(url, "the response is not a SHA-256 checksum")
    return checksum


def _fetch_word(url: str) -> str:
    """Download a small text file, and return its first word."""
    with closing(_fetch(url)) as chunks:
        start, _ = next(chunks, (b"", 0))
    return next(iter(start.decode("utf-8-sig", "replace").split()), "")


def _fetch(url: str) -> Generator[tuple[bytes, int]]:
    """Yield each chunk of a file with the file's size, which is 0 if unknown. Raises CtlError."""
    try:
        with open_url(url, TIMEOUT_S) as response:
            total = response.length or 0
            while chunk := response.read(CHUNK_BYTES):
                yield chunk, total
            # A read with a size returns nothing, instead of raising, if the server closes the connection early.
            if response.length:
                raise _download_error(url, f"the connection was closed with {response.length} bytes missing")
    except HTTPError as err:
        hint = "; check that this version has been released" if err.code == HTTPStatus.NOT_FOUND else ""
        raise _download_error(url, f"{err.code} {err.reason}{hint}") from err
    except ValueError as err:
        raise CtlError(f"{MIRROR_VARIABLE} or the proxy is not a valid URL: {err}") from err
    except (OSError, HTTPException) as err:
        raise _download_error(url, str(err.reason if isinstance(err, URLError) else err)) from err


def _download_error(url: str, cause: str) -> CtlError:
    proxy = ""
    with suppress(ValueError):  # an invalid port, which is the cause
        proxy = split_login(proxy_of(url, os.environ))[0]
    through = f" through the proxy {proxy}" if proxy else ""
    return CtlError(
        f"cannot download {split_login(url)[0]}{through}: {cause}\n"
        f"Offline, use '--kubernetes DIRECTORY' with {DIRECTORY_FORM}. "
        f"To download from another server, set {MIRROR_VARIABLE}."
    )
