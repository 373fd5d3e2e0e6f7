"""Validates the syntax of names in certificates as Go 1.26 does.

The functions raise ValueError for an invalid name. This module is pure (it does no I/O).
"""

import re
from ipaddress import IPv6Address, ip_address
from urllib.parse import unquote

from knarr.rpc.x509 import der

SET = 0x31
STRING_TYPES = {
    0x0C: ("utf-8", r".*"),
    0x12: ("ascii", r"[0-9 ]*"),
    0x13: ("ascii", r"[A-Za-z0-9 &'()*+,./:=?-]*"),
    0x14: ("latin-1", r".*"),
    0x16: ("ascii", r".*"),
    0x1E: ("utf-16-be", r"[\x00-\ufdcf\ufdf0-\ufffd]*"),
}
"""The text encoding and allowed characters for each ASN.1 string type, keyed by tag.

The types are UTF8String, NumericString, PrintableString, T61String, IA5String and BMPString.
"""

# The patterns are compiled on first use, since most certificates need none of them.
URI = r"(?:([A-Za-z][A-Za-z0-9+.-]*):)?(?://([^/?]*))?([^?]*).*"
USER = r"[\w.:~!$&'()*+,;=%@-]*"
HOST = r"""(?:[\w.:~!$&'()*+,;=<>"\]-]|%25)*"""
MAILBOX = r"""(?:"((?:[^\0\t\n\r"\\]|\\[^\0\n\r])*)"|((?:[\w!#$%&'*+/=?^`{|}~.-]|\\.)+))@(.*)"""


def check_distinguished_name(content: bytes) -> None:
    """Check that a DER-encoded subject or issuer name is well-formed."""
    for part in der.read_all(content):
        for attribute in der.read_all(part.expect(SET)):
            type_, value, *_ = attribute.children()
            type_.oid()
            if value.tag not in STRING_TYPES:
                raise ValueError(f"unsupported string type {value.tag} in a name")
            encoding, pattern = STRING_TYPES[value.tag]
            _match(pattern, value.content.decode(encoding))


def check_domain(text: str) -> None:
    """Check that each label of a domain is non-empty printable ASCII. An empty domain is allowed."""
    for label in text.split(".") if text else ():
        if not re.fullmatch(r"[!-~]+", label):
            raise ValueError(f"malformed domain {text!r}")


def parse_mailbox(text: str) -> tuple[str, str]:
    """Return the local part of an email address, without quoting, and the domain (RFC 5321, section 4.1.2)."""
    quoted, plain, domain = _match(MAILBOX, text).groups()
    local = re.sub(r"\\(.)", r"\1", plain or quoted, flags=re.DOTALL)
    if plain and "" in local.split("."):
        raise ValueError(f"malformed email address {text!r}")
    check_domain(domain)
    return local, domain


def parse_uri_host(text: str) -> str:
    """Return the host of a URI (RFC 3986) without its port, or an empty string if there is no host."""
    reference, _, fragment = text.partition("#")
    scheme, authority, path = _match(URI, reference).groups("")
    is_opaque = bool(scheme) and not path.startswith("/")
    is_ambiguous = not scheme and ":" in path.partition("/")[0]
    escaped = (authority, fragment) if is_opaque else (authority, path, fragment)
    has_bad_escape = any(re.search(r"%(?![0-9A-Fa-f]{2})", part) for part in escaped)
    if is_ambiguous or has_bad_escape or not reference.isprintable():
        raise ValueError(f"malformed URI {text!r}")
    user, _, address = authority.rpartition("@")
    _match(USER, user)
    _match(HOST, address.removeprefix("["))
    check_domain(address)
    if address.startswith("["):
        host = _match(r"\[(.*)\](:\d*)?", address)[1]
        IPv6Address(unquote(host))
    elif ":" in address:
        pattern = r"([^:]*):\d*" if scheme.lower() in ("http", "https") else r"(.*):\d*"
        host = _match(pattern, address)[1]
    else:
        host = address
    return unquote(host)


def check_uri_domain(text: str) -> None:
    """Check that a URI's host is a valid domain and not an IP address, as name constraints require."""
    check_domain(text)
    try:
        ip_address(text)
    except ValueError:
        return
    raise ValueError(f"name constraints for URIs cannot apply to the address {text}")


def check_network(address_and_mask: bytes) -> None:
    """Check that the mask in an IP name constraint is a contiguous prefix."""
    mask = address_and_mask[len(address_and_mask) // 2 :]
    if "01" in "".join(f"{byte:08b}" for byte in mask):
        raise ValueError(f"malformed network mask {mask.hex()}")


def _match(pattern: str, text: str) -> re.Match[str]:
    match = re.fullmatch(pattern, text, re.DOTALL)
    if match is None:
        raise ValueError(f"malformed name {text!r}")
    return match
