"""The fields of a certificate that verification needs (RFC 5280, section 4). This module is pure (it does no I/O)."""

import re
from binascii import a2b_base64
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime

from knarr.rpc.x509 import der, syntax

PEM = re.compile(rb"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]*)-----END CERTIFICATE-----")
EMAIL, DNS, URI, IP = (der.IMPLICIT + number for number in (1, 2, 6, 7))
NAME_TYPES = (EMAIL, DNS, URI, IP)
"""The types of subject alternative name that Go supports."""
KEY_USAGE, ALTERNATIVE_NAMES, BASIC_CONSTRAINTS, NAME_CONSTRAINTS = (f"2.5.29.{n}" for n in (15, 17, 19, 30))
POLICIES, POLICY_MAPPINGS, POLICY_CONSTRAINTS, INHIBIT_ANY_POLICY = (f"2.5.29.{n}" for n in (32, 33, 36, 54))
EXTENDED_KEY_USAGE = "2.5.29.37"
CRL_DISTRIBUTION_POINTS = "2.5.29.31"
NEVER_CRITICAL = ("2.5.29.14", "2.5.29.35", "1.3.6.1.5.5.7.1.1")
"""The extensions that must not be marked critical: subject key ID, authority key ID and authority info access."""
KEY_CERT_SIGN = 0x04
RSA = "1.2.840.113549.1.1.1"
EC = "1.2.840.10045.2.1"
ED25519 = "1.3.101.112"
P224 = "1.3.132.0.33"
P256 = "1.2.840.10045.3.1.7"
P384 = "1.3.132.0.34"
P521 = "1.3.132.0.35"
RSA_BITS = range(1024, 16385)

Name = tuple[int, bytes]
"""A subject alternative name, as a pair of its type (such as DNS or IP) and its value."""


class Certificate:
    """A parsed X.509 certificate. Attributes keep their class defaults if the corresponding extension is absent."""

    is_ca: bool | None = None
    intermediates_max: int | None = None
    has_signing_usage = True
    names: tuple[Name, ...] = ()
    has_name_constraints = False
    permitted: tuple[Name, ...] = ()
    excluded: tuple[Name, ...] = ()
    purposes: frozenset[str] = frozenset()
    policies: frozenset[str] = frozenset()
    policy_mappings: tuple[tuple[str, str], ...] = ()
    require_explicit_policy: int | None = None
    inhibit_policy_mapping: int | None = None
    inhibit_any_policy: int | None = None
    unhandled_extension = ""
    """The OID of an unsupported critical extension, or an empty string if there is none."""

    def __init__(self, raw: bytes) -> None:
        """Parse a DER-encoded certificate. Raises ValueError."""
        signed, algorithm, signature = der.read(raw).children()
        self.raw = raw
        self.signed = signed.raw
        self.algorithm = algorithm
        self.signature = signature.octets()
        fields = signed.children()
        self.version = 1
        if fields and fields[0].tag == der.EXPLICIT:
            self.version += der.read(fields.pop(0).content).integer()
        serial, signed_algorithm, issuer, validity, subject, key, *optional = fields
        if self.version not in (1, 2, 3):
            raise ValueError("invalid version")
        if serial.integer() < 0:
            raise ValueError("negative serial number")
        if signed_algorithm != algorithm:
            raise ValueError("the two signature algorithms differ")
        self.issuer = issuer.expect(der.SEQUENCE)
        self.subject = subject.expect(der.SEQUENCE)
        syntax.check_distinguished_name(self.issuer)
        syntax.check_distinguished_name(self.subject)
        self.not_before, self.not_after = map(_read_time, validity.children())
        self._read_key(key)
        for field in optional:
            if field.tag == der.EXPLICIT + 3 and self.version == 3:
                self._read_extensions(der.read(field.content).children())

    def _read_key(self, info: der.Element) -> None:
        algorithm, key = info.children()
        identifier, *parameters = algorithm.children()
        self.key_type = identifier.oid()
        self.key = key.octets()
        self.curve = ""
        self.is_key_supported = self.key_type in (EC, ED25519)
        if self.key_type == RSA:
            modulus, exponent = self.rsa_numbers()
            self.is_key_supported = modulus > 0 and modulus.bit_length() in RSA_BITS and 1 < exponent < 1 << 31
        elif self.key_type == EC:
            (curve,) = parameters
            self.curve = curve.oid()
            if self.curve not in (P224, P256, P384, P521):
                raise ValueError(f"unsupported elliptic curve {self.curve}")

    def rsa_numbers(self) -> tuple[int, int]:
        """The modulus and the exponent of an RSA key."""
        modulus, exponent = der.read(self.key).children()
        return modulus.integer(), exponent.integer()

    def _read_extensions(self, extensions: list[der.Element]) -> None:
        seen = set()
        for extension in extensions:
            identifier, *flags, value = extension.children()
            oid = identifier.oid()
            is_critical = any(flag.boolean() for flag in flags)
            if oid in seen:
                raise ValueError(f"duplicate extension {oid}")
            if is_critical and oid in NEVER_CRITICAL:
                raise ValueError(f"the extension {oid} must not be critical")
            seen.add(oid)
            is_handled = self._read_extension(oid, value.expect(der.OCTET_STRING))
            if is_critical and not is_handled:
                self.unhandled_extension = oid

    def _read_extension(self, oid: str, value: bytes) -> bool:
        """Parse one extension into this object's attributes. Return whether it is fully supported."""
        if oid == KEY_USAGE:
            bits = der.read(value).bits()
            self.has_signing_usage = not any(bits) or bool(bits[0] & KEY_CERT_SIGN)
        elif oid == BASIC_CONSTRAINTS:
            fields = {field.tag: field for field in der.read(value).children()}
            self.is_ca = der.BOOLEAN in fields and fields[der.BOOLEAN].boolean()
            self.intermediates_max = _read_count(fields, der.INTEGER)
        elif oid == ALTERNATIVE_NAMES:
            self.names = _read_names(der.read(value).children(), address_sizes=(4, 16))
            for type_, name in self.names:
                if type_ == URI:
                    syntax.parse_uri_host(name.decode())
            return bool(self.names)
        elif oid == NAME_CONSTRAINTS:
            return self._read_name_constraints(der.read(value).children())
        elif oid == EXTENDED_KEY_USAGE:
            self.purposes = frozenset(purpose.oid() for purpose in der.read(value).children())
        elif oid == POLICIES:
            self.policies = frozenset(_first_child(policy).oid() for policy in der.read(value).children())
        elif oid == POLICY_MAPPINGS:
            pairs = (mapping.children() for mapping in der.read(value).children())
            self.policy_mappings = tuple((source.oid(), target.oid()) for source, target in pairs)
        elif oid == POLICY_CONSTRAINTS:
            fields = {field.tag: field for field in der.read(value).children()}
            self.require_explicit_policy = _read_count(fields, der.IMPLICIT)
            self.inhibit_policy_mapping = _read_count(fields, der.IMPLICIT + 1)
        elif oid == INHIBIT_ANY_POLICY:
            self.inhibit_any_policy = der.read(value).integer()
        else:
            return oid == CRL_DISTRIBUTION_POINTS
        return True

    def _read_name_constraints(self, fields: list[der.Element]) -> bool:
        subtrees = {field.tag: der.read_all(field.content) for field in fields}
        permitted = [_first_child(subtree) for subtree in subtrees.get(der.EXPLICIT, ())]
        excluded = [_first_child(subtree) for subtree in subtrees.get(der.EXPLICIT + 1, ())]
        if not permitted and not excluded:
            raise ValueError("empty name constraints")
        self.has_name_constraints = True
        self.permitted = _read_names(permitted, address_sizes=(8, 32))
        self.excluded = _read_names(excluded, address_sizes=(8, 32))
        for type_, subtree in (*self.permitted, *self.excluded):
            _check_subtree(type_, subtree)
        return all(name.tag in NAME_TYPES for name in (*permitted, *excluded))


def read_validity(raw: bytes) -> tuple[float, float]:
    """Return the Unix times at which a DER certificate begins and ends to be valid. Raises ValueError."""
    fields = der.read(raw).children()[0].children()
    start, end = map(_read_time, fields[4 if fields[0].tag == der.EXPLICIT else 3].children())
    return start.timestamp(), end.timestamp()


def read_bundle(pem: bytes) -> Iterator[Certificate]:
    """Yield the certificates in a PEM bundle. As in Go, comments, keys and malformed certificates are skipped."""
    for text in dict.fromkeys(PEM.findall(pem)):
        with suppress(ValueError):
            yield Certificate(a2b_base64(text))


def _first_child(element: der.Element) -> der.Element:
    first, *_ = element.children()
    return first


def _read_count(fields: dict[int, der.Element], tag: int) -> int | None:
    count = fields[tag].integer(tag) if tag in fields else None
    if count is not None and count < 0:
        raise ValueError("negative constraint")
    return count


def _read_names(elements: list[der.Element], address_sizes: tuple[int, int]) -> tuple[Name, ...]:
    names = tuple((element.tag, element.content) for element in elements if element.tag in NAME_TYPES)
    for type_, name in names:
        is_valid = len(name) in address_sizes if type_ == IP else name.isascii()
        if not is_valid:
            raise ValueError(f"malformed name {name!r}")
    return names


def _check_subtree(type_: int, subtree: bytes) -> None:
    if type_ == IP:
        syntax.check_network(subtree)
    elif type_ == EMAIL and b"@" in subtree:
        syntax.parse_mailbox(subtree.decode())
    elif subtree.startswith(b"."):  # all subdomains
        syntax.check_domain(f"*{subtree.decode()}")
    elif type_ == URI:
        syntax.check_uri_domain(subtree.decode())
    else:
        syntax.check_domain(subtree.decode())


def _read_time(element: der.Element) -> datetime:
    text = element.content.decode("ascii")
    if element.tag == der.UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    else:
        element.expect(der.GENERALIZED_TIME)
    if not re.fullmatch(r"\d{12}(\d\d)?(Z|[+-]\d{4})", text):
        raise ValueError(f"malformed time {text!r}")
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}")
