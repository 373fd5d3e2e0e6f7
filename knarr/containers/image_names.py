"""The parts of image names, and Docker Hub's names and logins. Pure.

Nothing here validates a name: the runtime does that (``cri_runtime/images/oci/reference.py``). Every image command
loads this module, so it imports nothing at the top.
Source: the grammar of distribution/reference, ``[host[:port]/]path[:tag][@digest]``.
"""

DOCKER_HUB = "docker.io"
HUB_API_HOST = "registry-1.docker.io"
HUB_LOGIN_KEY = "https://index.docker.io/v1/"
"""The address under which clients store and send their login for Docker Hub."""
HUB_SESSION_KEYS = (f"{HUB_LOGIN_KEY}access-token", f"{HUB_LOGIN_KEY}refresh-token")
"""Entries that Docker's web login stores beside the login. The registry does not accept them as passwords."""
OFFICIAL = "library/"
"""The prefix of Docker Hub's official images, which users may omit."""
_LEGACY_HOST = "index.docker.io"


def split_name(name: str) -> tuple[str, str, str]:
    """The repository as it is written, the tag and the digest. A missing part is empty."""
    rest, _, digest = name.partition("@")
    head, slash, last = rest.rpartition("/")  # a colon before the last slash belongs to a port
    last, _, tag = last.partition(":")
    return head + slash + last, tag, digest


def base_name(name: str) -> str:
    """The last component of the repository: ``app`` of ``quay.io/team/app:1``."""
    return split_name(name)[0].rpartition("/")[2]


def has_host(name: str) -> bool:
    """Docker's rule: the first component is a host if it has a dot, a colon or an uppercase letter, or is localhost."""
    first, slash, _ = name.partition("/")
    return bool(slash) and ("." in first or ":" in first or first == "localhost" or first != first.lower())


def split_host(repository: str) -> tuple[str, str]:
    """The registry and the path of a repository: ``docker.io`` and ``library/nginx`` of ``nginx``."""
    host, path = repository.split("/", 1) if has_host(repository) else (DOCKER_HUB, repository)
    if host not in (DOCKER_HUB, _LEGACY_HOST):
        return host, path
    return DOCKER_HUB, OFFICIAL + path if path and "/" not in path else path


def login_host(host: str) -> str:
    """The host whose logins apply to ``host``: all names of Docker Hub share one login."""
    return DOCKER_HUB if host in (_LEGACY_HOST, HUB_API_HOST) else host


def repository_of(name: str) -> str:
    """The repository of an image as logins name it: ``docker.io/library/nginx`` of ``nginx:1.27``."""
    host, path = split_host(split_name(name)[0])
    return "/".join(split_host(f"{login_host(host)}/{path}"))


def familiar(name: str) -> str:
    """The short form of a full name, which users type: without ``docker.io/`` and ``library/``."""
    return name.removeprefix(f"{DOCKER_HUB}/").removeprefix(OFFICIAL)


def encode_auth(username: str, password: str) -> str:
    """The ``auth`` field of a login."""
    import binascii

    return binascii.b2a_base64(f"{username}:{password}".encode(), newline=False).decode()


def decode_auth(auth: str, strict: bool = False) -> tuple[str, str]:
    """The username and password in the ``auth`` field of a login. Raises ValueError.

    ``strict``: also if it has characters that are not base64, or the text is not UTF-8.
    """
    import binascii

    text = binascii.a2b_base64(auth.strip(), strict_mode=strict).decode(errors="strict" if strict else "replace")
    username, _, password = text.partition(":")
    return username, password.rstrip("\0")
