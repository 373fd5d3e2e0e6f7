"""Splits and normalizes image names, and encodes registry credentials.

Names follow the grammar of distribution/reference, ``[host[:port]/]path[:tag][@digest]``. The runtime validates them
(``cri_runtime/images/oci/reference.py``). Every image command loads this module, so it has no top-level imports. This
module is pure (it does no I/O).
"""

lazy import binascii
lazy from difflib import SequenceMatcher

DOCKER_HUB = "docker.io"
HUB_API_HOST = "registry-1.docker.io"
HUB_LOGIN_KEY = "https://index.docker.io/v1/"
"""The address under which clients store and send their login for Docker Hub."""
HUB_SESSION_KEYS = (f"{HUB_LOGIN_KEY}access-token", f"{HUB_LOGIN_KEY}refresh-token")
"""The keys under which Docker's browser login stores its tokens. The registry rejects these tokens as passwords."""
OFFICIAL = "library/"
"""The prefix of Docker Hub's official images, which users may omit."""
_LEGACY_HOST = "index.docker.io"


def split_name(name: str) -> tuple[str, str, str]:
    """Split an image name into repository, tag and digest, without normalizing it. Missing parts are empty."""
    rest, _, digest = name.partition("@")
    head, slash, last = rest.rpartition("/")  # a colon before the last slash belongs to a port
    last, _, tag = last.partition(":")
    return head + slash + last, tag, digest


def base_name(name: str) -> str:
    """Return the last component of the repository, such as ``app`` for ``quay.io/team/app:1``."""
    return split_name(name)[0].rpartition("/")[2]


def has_host(name: str) -> bool:
    """Return whether an image name starts with a registry host, according to Docker's rule."""
    first, slash, _ = name.partition("/")
    return bool(slash) and ("." in first or ":" in first or first == "localhost" or first != first.lower())


def split_host(repository: str) -> tuple[str, str]:
    """Split a repository into registry and path. For example, ``nginx`` becomes ``docker.io`` and ``library/nginx``."""
    host, path = repository.split("/", 1) if has_host(repository) else (DOCKER_HUB, repository)
    if host not in (DOCKER_HUB, _LEGACY_HOST):
        return host, path
    return DOCKER_HUB, OFFICIAL + path if path and "/" not in path else path


def login_host(host: str) -> str:
    """Return the host name under which to look up credentials. All of Docker Hub's aliases become ``docker.io``."""
    return DOCKER_HUB if host in (_LEGACY_HOST, HUB_API_HOST) else host


def repository_of(name: str) -> str:
    """Return an image's fully qualified repository, such as ``docker.io/library/nginx`` for ``nginx:1.27``."""
    host, path = split_host(split_name(name)[0])
    return "/".join(split_host(f"{login_host(host)}/{path}"))


def familiar(name: str) -> str:
    """Shorten a full image name to the form that users type, such as ``nginx`` for ``docker.io/library/nginx``."""
    path = name.removeprefix(f"{DOCKER_HUB}/")
    # "library/team/app" must keep its prefix, because "team/app" is a different repository.
    return path.removeprefix(OFFICIAL) if path.count("/") == 1 else path


def similar_image(name: str, existing: list[str]) -> str:
    """Return the existing image name that was probably meant by ``name``, or "" if there is none or ``name`` exists."""

    def is_similar(other: str) -> bool:
        typed, base = base_name(name), base_name(other)
        has_one_typo = len(typed) == len(base) > 2 and sum(map(str.__ne__, typed, base, strict=False)) == 1
        return has_one_typo or sorted(typed) == sorted(base) or SequenceMatcher(None, typed, base).ratio() >= 0.8

    _, tag, digest = split_name(name)
    full_name = familiar(f"{repository_of(name)}:{tag or 'latest'}")
    names = sorted(familiar(other) for other in existing if "@" not in other)
    if digest or full_name in names:
        return ""
    return max(filter(is_similar, names), key=lambda other: SequenceMatcher(None, full_name, other).ratio(), default="")


def encode_auth(username: str, password: str) -> str:
    """Encode credentials as base64 for the ``auth`` field in Docker's config.json."""
    return binascii.b2a_base64(f"{username}:{password}".encode(), newline=False).decode()


def decode_auth(auth: str, strict: bool = False) -> tuple[str, str]:
    """Decode the ``auth`` field in Docker's config.json into a username and password. Raises ValueError.

    If ``strict`` is set, non-base64 characters and invalid UTF-8 are errors too.
    """
    text = binascii.a2b_base64(auth.strip(), strict_mode=strict).decode(errors="strict" if strict else "replace")
    username, _, password = text.partition(":")
    return username, password.rstrip("\0")
