"""Convert a registry's error responses to exceptions, and parse its retry delay.

Source: distribution-spec 1.1, "Error Codes"; RFC 9110, "Retry-After". Token services and proxies use other formats of
error bodies, which are read too.

This module is pure (it does no I/O).
"""

import json
from collections.abc import Iterable, Mapping
from email.utils import parsedate_to_datetime

from knarr.cri_runtime.images.errors import NotInRegistry, RegistryDenied, RegistryError, RegistryUnavailable
from knarr.formats.redaction import redact
from knarr.formats.units import INT64_MAX, human_duration

RETRIED = (408, 425, 429, 500, 502, 503, 504)
"""Status codes of temporary failures."""
_MESSAGE_CHARACTERS_MAX = 300


def error_from_response(
    status: int,
    body: bytes,
    what: str,
    registry: str,
    location: str,
    username: str = "",
    wait_s: float | None = None,
    secrets: Iterable[str] = (),
) -> RegistryError:
    """The exception for an error response.

    Args:
        what: the requested resource.
        registry: the host that sent the response.
        location: the registry as spelled in image names, with the repository.
        wait_s: the retry delay that the registry requests, if any.
        secrets: the credentials of the request, which the body may repeat.
    """
    detail = message(body, secrets)
    login = f"'ctl image login {location.partition('/')[0]}'"
    match status:
        case 401 | 403:
            user = f"user {username}" if username else "an anonymous user"
            return RegistryDenied(
                registry,
                f"{what}: {location} denied access to {user}{detail}; log in as another user "
                f"({login}; pods need a pull secret)",
            )
        case 404:
            return NotInRegistry(registry, f"{what}: not found in registry {registry}{detail}; check the name")
        case 429:
            hint = "" if username else f"; authenticated users may have a higher limit ({login})"
            return RegistryUnavailable(
                registry,
                f"{what}: registry {registry} returned 429, too many requests{detail}; "
                f"try again later{_after(wait_s)}{hint}",
                wait_s or 0.0,
            )
        case _ if status in RETRIED:
            return RegistryUnavailable(
                registry,
                f"{what}: registry {registry} returned {status}{detail}; try again later{_after(wait_s)}",
                wait_s or 0.0,
            )
        case _:
            return RegistryError(registry, f"{what}: registry {registry} returned {status}{detail}")


def _after(wait_s: float | None) -> str:
    return "" if wait_s is None else f", in {human_duration(wait_s).lower()}"


def message(body: bytes, secrets: Iterable[str] = ()) -> str:
    """Return the message of a JSON error body as `` (message)``, or an empty string if there is no message."""
    try:
        return quote_text(_error_text(json.loads(body)), secrets)
    except ValueError, RecursionError:
        return ""


def quote_text(text: str, secrets: Iterable[str]) -> str:
    """Return the start of a server's text as `` (text)``, without ``secrets``, or an empty string if there is none."""
    # The text is shown on terminals and in events: remove control characters, which could overwrite other output.
    printable = "".join(character if character.isprintable() else " " for character in redact(text, secrets))
    plain = " ".join(printable.split()).strip(" :")
    return f" ({plain[:_MESSAGE_CHARACTERS_MAX]})" if plain else ""


def _error_text(body: object) -> str:
    if not isinstance(body, dict):
        return ""
    errors = body.get("errors")
    if isinstance(errors, list) and errors:
        first = errors[0]
        if not isinstance(first, dict):
            return str(first)
        return f"{first.get('code') or ''}: {first.get('message') or ''}"
    texts = [body.get(key) for key in ("error", "error_description", "details", "detail", "message")]
    return ": ".join(text for text in texts if isinstance(text, str) and text)


def retry_after_s(headers: Mapping[str, str], now_s: float) -> float | None:
    """Parse ``Retry-After``, which holds seconds or a date. Return None if it is absent or invalid."""
    text = headers.get("Retry-After", "").strip()
    try:
        # float() returns infinity for a number with very many digits, so the result is capped.
        return min(float(text), INT64_MAX) if text.replace(".", "", 1).isdecimal() else _until(text, now_s)
    except ValueError, TypeError, OverflowError:
        return None


def _until(date: str, now_s: float) -> float:
    return max(parsedate_to_datetime(date).timestamp() - now_s, 0.0)
