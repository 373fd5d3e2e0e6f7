"""Helpers for declaring cluster settings, and parsers for their command-line flags."""

import os
import re
from dataclasses import field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from knarr.formats.text import decode_source, to_unicode
from knarr.formats.units import duration_s, parse_size
from knarr.storage.user_files import read_repeatably
lazy from knarr.control.api.formats.quantity import parse
lazy from knarr.control.api.security.auditpolicy import parse_rules

NODES, PLANES, BACKUPS = "nodes", "control planes", "backups"
"""The places to which a setting can be copied: joining nodes, joining control planes, and backups."""

SIZE_MIN = 64 << 10
"""The smallest size limit of a log. A smaller log would be rotated all the time."""
ETCD_PORT = 2379
KUBERNETES = "/registry/"
"""The etcd key prefix under which Kubernetes stores its objects."""


def setting(default: Any, flag: str = "", help: str = "", to: tuple[str, ...] = (), **attributes: object) -> Any:
    """Declare a ``Settings`` field together with its ``ctl up`` flag.

    ``to`` says whether the value is copied to joining nodes, joining control planes or backups. ``attributes`` are
    passed to ``cli.option``.
    """
    option = {"help": help, "default": None, **attributes}
    return field(default=default, metadata={"flag": flag, "option": option, "to": to})


def size_limit(text: str) -> int:
    """Parse a size such as 2g or 2Gi (both powers of 1024) into bytes. 0 means no limit. Raises ValueError."""
    try:
        size = parse_size(text.removesuffix("i"))
    except ValueError:
        size = 1
    if 0 < size < SIZE_MIN:
        raise ValueError(
            f"{text!r} is not a size of {SIZE_MIN >> 10}Ki or more, such as 500Mi or 2g, or 0 for no limit"
        )
    return size


def log_size(text: str) -> int:
    """Parse a log size such as 10Mi into bytes. Raises ValueError if it is invalid or too small."""
    try:
        size = int(parse(text))
    except ValueError:
        size = 0
    if size < SIZE_MIN:
        raise ValueError(f"{text!r} is not a size of {SIZE_MIN >> 10}Ki or more, such as 10Mi")
    return size


def age(text: str) -> str:
    """Validate a duration such as 24h, and return it unchanged. Raises ValueError."""
    duration_s(text)
    return text


def registry_name(text: str) -> str:
    """Validate a registry name or URL. Raises ValueError if it has credentials, which ``ps`` would expose."""
    if "@" in text:
        raise ValueError("it must not contain a login: put the username and password into STATE_DIR/registries.toml")
    return text


def endpoints(text: str) -> str:
    """Validate a comma-separated list of etcd URLs, and add the default port where needed. Raises ValueError."""
    urls = []
    for word in filter(None, (word.strip() for word in text.split(","))):
        url = urlsplit(word)
        if url.scheme not in ("http", "https") or not url.hostname or url.path not in ("", "/"):
            raise ValueError(f"{word!r} is not a URL of an etcd member, such as https://198.18.0.10:{ETCD_PORT}")
        host = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
        urls.append(f"{url.scheme}://{host}:{url.port or ETCD_PORT}")
    if len({url.partition(":")[0] for url in urls}) != 1:
        raise ValueError("specify one or more URLs, all with https:// or all with http://")
    return ",".join(dict.fromkeys(urls))


def key_prefix(text: str) -> str:
    """Validate an etcd key prefix such as /knarr. Raises ValueError."""
    if text and (not text.startswith("/") or text.endswith("/") or f"{text}/".startswith(KUBERNETES)):
        raise ValueError(
            f"{text!r} is not a valid prefix such as /knarr: it must start with a slash, not end with one, and "
            f"not be {KUBERNETES[:-1]}"
        )
    return text


def host_and_port(text: str) -> str:
    """Validate a ``HOST:PORT`` address. An empty string is also accepted. Raises ValueError."""
    host, _, port = text.rpartition(":")
    if text and not (host and "/" not in host and port.isdecimal() and 0 < int(port) < 65536):
        raise ValueError(f"{text} is not HOST:PORT, such as 0.0.0.0:2376")
    return text


def host_names(text: str) -> str:
    """Validate and normalize a comma-separated list of DNS names and IP addresses. Raises ValueError."""
    names = [word.strip().lower() for word in text.split(",") if word.strip()]
    for name in names:
        if not re.fullmatch(r"(\*\.)?[a-z0-9:][a-z0-9.:-]*", name):
            raise ValueError(f"{name!r} is not a DNS name or an IP address")
    return ",".join(names)


def switches(text: str) -> str:
    """Normalize a comma-separated list of ``NAME=true|false``. A bare name means true. Raises ValueError."""
    pairs = []
    for word in filter(str.strip, text.split(",")):
        if not (match := re.fullmatch(r"\s*([\w./-]+)\s*(?:=\s*(true|false)\s*)?", word, re.IGNORECASE)):
            raise ValueError(f"{word!r} is not NAME=true or NAME=false")
        pairs.append(f"{match[1]}={(match[2] or 'true').lower()}")
    return ",".join(pairs)


def program_flag(text: str) -> str:
    """Normalize an extra flag for a Kubernetes binary, such as ``v=4``, to ``--v=4``. Raises ValueError."""
    if not text:
        return ""
    name, equals, value = text.lstrip("-").partition("=")
    if not re.fullmatch(r"[a-z][\w-]*", name):
        raise ValueError(f"{text!r} is not NAME=VALUE, such as v=4")
    if value and name.endswith(("file", "config")) and os.path.lexists(value):  # components run in another directory
        value = str(Path(value).absolute())
    # Without a value, a flag that needs one would consume the next flag.
    return f"--{name.replace('_', '-')}={value if equals else 'true'}"


def policy_text(file: str) -> str:
    """Read and validate an audit policy file. An empty file name returns an empty string. Raises ValueError."""
    try:
        if text := file and decode_source(read_repeatably(file)):
            parse_rules(text)
        elif file:
            raise ValueError("it is empty")
    except OSError as err:
        raise ValueError(f"cannot read {file}: {err.strerror}") from err
    except ValueError as err:
        raise ValueError(f"{file} is not a valid audit policy: {err}") from err
    return to_unicode(text)
