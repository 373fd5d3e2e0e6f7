"""Matches the alternative names of a certificate against a host, and against the name constraints of a CA.

This module is pure (it does no I/O).
"""

import re
from ipaddress import ip_address

from knarr.rpc.x509 import syntax
from knarr.rpc.x509.certificate import DNS, EMAIL, IP, URI, Certificate

HOST_NAME = re.compile(r"(\w[\w-]*\.)*\w[\w-]*", re.ASCII)
IPV4_MAPPED = bytes(10) + b"\xff\xff"


def is_valid_for(certificate: Certificate, host: str) -> bool:
    """Whether the certificate is for this DNS name or IP address. Its common name does not count."""
    if address := _pack_address(host):
        addresses = (name for type_, name in certificate.names if type_ == IP)
        return any(_unmap(other) == _unmap(address) for other in addresses)
    patterns = {name.decode().lower() for type_, name in certificate.names if type_ == DNS}
    host = host.lower()
    relative = host.removesuffix(".")
    if not HOST_NAME.fullmatch(relative):
        return bool(relative) and host in patterns
    parent = relative.partition(".")[2]
    matches_wildcard = bool(parent) and f"*.{parent}" in patterns
    return host in patterns or relative in patterns or matches_wildcard


def describe_names(certificate: Certificate) -> str:
    """The hosts that a certificate is valid for, separated by commas."""
    hosts = [name.decode() for type_, name in certificate.names if type_ == DNS]
    hosts += [str(ip_address(name)) for type_, name in certificate.names if type_ == IP]
    return ", ".join(hosts)


def check_constraints(certificate: Certificate, ca: Certificate) -> None:
    """Raises ValueError if the CA's constraints forbid any name of the certificate (RFC 5280, section 4.2.1.10)."""
    if not ca.has_name_constraints:
        return
    for type_, name in certificate.names:
        if type_ != IP:
            _domain_of(type_, name)  # it must be well-formed, even if only other types of names are constrained
        permitted = [subtree for other, subtree in ca.permitted if other == type_]
        excluded = [subtree for other, subtree in ca.excluded if other == type_]
        is_permitted = any(_is_within(type_, name, subtree) for subtree in permitted)
        is_excluded = any(_overlaps(type_, name, subtree) for subtree in excluded)
        if is_excluded or (permitted and not is_permitted):
            text = ip_address(name) if type_ == IP else name.decode()
            raise ValueError(f"the name constraints of a CA do not permit {text}")


def _overlaps(type_: int, name: bytes, subtree: bytes) -> bool:
    """Return whether a name falls under a name constraint, or is a wildcard that could match the constraint."""
    if type_ in (DNS, URI) or (type_ == EMAIL and b"@" not in subtree):
        label, _, parent = _domain_of(type_, name).lower().partition(".")
        if label.startswith("*") and parent and subtree.decode().lower().partition(".")[2] == parent:
            return True
    return _is_within(type_, name, subtree)


def _is_within(type_: int, name: bytes, subtree: bytes) -> bool:
    if type_ == IP:
        size = len(name)
        network = int.from_bytes(subtree[:size])
        mask = int.from_bytes(subtree[size:])
        return len(subtree) == 2 * size and int.from_bytes(name) & mask == network & mask
    domain = _domain_of(type_, name)
    constraint = subtree.decode()
    if type_ == EMAIL and "@" in constraint:
        mailbox, _ = syntax.parse_mailbox(name.decode())
        other_mailbox, other_domain = syntax.parse_mailbox(constraint)
        return mailbox == other_mailbox and domain.lower() == other_domain.lower()
    domain = domain.lower()
    constraint = constraint.lower()
    return not constraint or domain == constraint or domain.endswith("." + constraint.removeprefix("."))


def _domain_of(type_: int, name: bytes) -> str:
    """Extract the domain from a DNS name, email address or URI. Raises ValueError if it is missing or malformed."""
    text = name.decode()
    if type_ == EMAIL:
        return syntax.parse_mailbox(text)[1]
    if type_ == DNS:
        syntax.check_domain(text)
        return text
    host = syntax.parse_uri_host(text)
    if not host or ":" in host or "]" in host:
        raise ValueError(f"the URI {text} has no domain to match against name constraints")
    syntax.check_uri_domain(host)
    return host


def _pack_address(host: str) -> bytes:
    """Return ``host`` as a packed IP address, or empty bytes if it is not an IP address."""
    try:
        return ip_address(host.removeprefix("[").removesuffix("]")).packed
    except ValueError:
        return b""


def _unmap(address: bytes) -> bytes:
    return address.removeprefix(IPV4_MAPPED)
