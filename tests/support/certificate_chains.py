"""Generates certificate chains, valid and invalid: a plain chain, changed by some of ``TRAITS``.

The certificates are encoded here, because libraries refuse to write many of them.
"""

import random
from base64 import encodebytes
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address, ip_network
from pathlib import Path
from ssl import SSLContext
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

HOST = "hook.default.svc"
SERVER, CLIENT, CODE_SIGNING, ANY_PURPOSE = (*(f"1.3.6.1.5.5.7.3.{n}" for n in (1, 2, 3)), "2.5.29.37.0")
KEY_ID, USAGE, NAMES, BASIC, CONSTRAINTS, AUTHORITY_ID, PURPOSES = (f"2.5.29.{n}" for n in (14, 15, 17, 19, 30, 35, 37))
POLICIES, MAPPINGS, POLICY_CONSTRAINTS, INHIBIT_ANY, ANY_POLICY = (f"2.5.29.{n}" for n in (32, 33, 36, 54, "32.0"))
TRUE = b"\x01\x01\xff"
NULL = b"\x05\x00"


def encode(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    digits = len(content).to_bytes(2).lstrip(b"\0")
    length = bytes([len(content)]) if len(content) < 0x80 else bytes([0x80 + len(digits)]) + digits
    return bytes([tag]) + length + content


def sequence(*parts: bytes) -> bytes:
    return encode(0x30, *parts)


def integer(value: int) -> bytes:
    return encode(2, value.to_bytes(1, signed=True))


def oid(dotted: str) -> bytes:
    first, second, *rest = map(int, dotted.split("."))
    content = b""
    for arc in (40 * first + second, *rest):
        shifts = range((arc.bit_length() - 1) // 7 * 7, 0, -7)
        content += bytes([*(0x80 | arc >> shift & 0x7F for shift in shifts), arc & 0x7F])
    return encode(6, content)


def general_name(text: str) -> bytes:
    """Of ``DNS:NAME``, ``IP:ADDRESS``, ``NET:CIDR``, ``email:ADDRESS``, ``URI:URI`` or ``DN:COMMON_NAME``."""
    type_, _, value = text.partition(":")
    if type_ == "IP":
        return encode(0x87, ip_address(value).packed)
    if type_ == "NET":
        return encode(0x87, ip_network(value).network_address.packed, ip_network(value).netmask.packed)
    if type_ == "DN":
        return encode(0xA4, distinguished_name(value))
    return encode({"email": 0x81, "DNS": 0x82, "URI": 0x86}[type_], value.encode())


def distinguished_name(common_name: str, tag: int = 0x0C) -> bytes:
    return sequence(encode(0x31, sequence(oid("2.5.4.3"), encode(tag, common_name.encode()))))


def names(*texts: str) -> bytes:
    return sequence(*map(general_name, texts))


def subtrees(tag: int, *texts: str) -> bytes:
    return sequence(encode(tag, *(sequence(general_name(text)) for text in texts)))


def purposes(*dotted: str) -> bytes:
    return sequence(*map(oid, dotted))


def policies(*dotted: str) -> bytes:
    return sequence(*(sequence(oid(policy)) for policy in dotted))


def usage(bits: int) -> bytes:
    return encode(3, bytes([(bits & -bits).bit_length() - 1, bits]))


def new_key() -> Any:
    return ec.generate_private_key(ec.SECP256R1())


@cache
def rsa_key(bits: int, owner: str) -> Any:
    return rsa.generate_private_key(65537, bits)


@dataclass
class Draft:
    """A certificate that is not signed yet. An extension whose value is None is omitted."""

    name: str
    extensions: dict[str, bytes | None]
    issuer: Draft | None = None
    key: Any = field(default_factory=new_key)
    critical: tuple[str, ...] = (BASIC, USAGE)
    version: int = 3
    serial: int = 1
    days: tuple[int, int] = (-1, 1)
    hash: str = "SHA256"
    uses_pss: bool = False
    signer: Any = None
    issuer_tag: int = 0x0C

    def sign(self) -> bytes:
        issuer = self.issuer or self
        algorithm, sign = _signer(self.signer or issuer.key, self.hash, self.uses_pss)
        now = datetime.now(UTC).replace(microsecond=0)
        extensions = [
            sequence(oid(name), TRUE * (name in self.critical), encode(4, value))
            for name, value in self.extensions.items()
            if value is not None
        ]
        signed = sequence(
            encode(0xA0, integer(2)) * (self.version == 3),
            integer(self.serial),
            algorithm,
            distinguished_name(issuer.name, self.issuer_tag),
            sequence(*(_time(now + timedelta(days)) for days in self.days)),
            distinguished_name(self.name),
            self.key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
            encode(0xA3, sequence(*extensions)) * (self.version == 3 and bool(extensions)),
        )
        return sequence(signed, algorithm, encode(3, b"\0", sign(signed)))


def _time(time: datetime) -> bytes:
    text = f"{time:%Y%m%d%H%M%SZ}".encode()
    return encode(0x17, text[2:]) if time.year < 2050 else encode(0x18, text)


def _signer(key: Any, hash_name: str, uses_pss: bool) -> tuple[bytes, Callable[[bytes], bytes]]:
    hash_ = getattr(hashes, hash_name)()
    index = ["SHA1", "SHA224", "SHA256", "SHA384", "SHA512"].index(hash_name)
    if isinstance(key, ec.EllipticCurvePrivateKey):
        algorithm = f"1.2.840.10045.4.3.{index}" if index else "1.2.840.10045.4.1"
        return sequence(oid(algorithm)), lambda data: key.sign(data, ec.ECDSA(hash_))
    if not isinstance(key, rsa.RSAPrivateKey):
        return sequence(oid("1.3.101.113" if isinstance(key, ed448.Ed448PrivateKey) else "1.3.101.112")), key.sign
    if uses_pss and hash_name == "SHA256":
        sha256 = sequence(oid("2.16.840.1.101.3.4.2.1"), NULL)
        mask = sequence(oid("1.2.840.113549.1.1.8"), sha256)
        parameters = sequence(encode(0xA0, sha256), encode(0xA1, mask), encode(0xA2, integer(32)))
        pss = padding.PSS(padding.MGF1(hash_), 32)
        return sequence(oid("1.2.840.113549.1.1.10"), parameters), lambda data: key.sign(data, pss, hash_)
    algorithm = f"1.2.840.113549.1.1.{(5, 14, 11, 12, 13)[index]}"
    return sequence(oid(algorithm), NULL), lambda data: key.sign(data, padding.PKCS1v15(), hash_)


class Chain:
    """What a peer presents, and the bundle that its verifier trusts. ``label`` makes the names unique."""

    def __init__(self, label: str, *traits: str) -> None:
        self.traits = traits
        authority = {BASIC: sequence(TRUE), USAGE: usage(0x86)}
        self.root = Draft(f"root {label}", dict(authority))
        self.ca = Draft(f"ca {label}", dict(authority), self.root)
        hosts = names(f"DNS:{HOST}", "IP:127.0.0.1")
        extensions = {USAGE: usage(0x80), PURPOSES: purposes(SERVER, CLIENT), NAMES: hosts}
        self.leaf = Draft(f"leaf {label}", extensions, self.ca)
        self.sent, self.trusted, self.host = [self.leaf, self.ca], [self.root], HOST
        for trait in traits:
            TRAITS[trait](self)
        signed = {id(draft): draft.sign() for draft in (*self.sent, *self.trusted)}
        self.presented = [signed[id(draft)] for draft in self.sent]
        self.bundle = b"".join(_pem(signed[id(draft)]) for draft in self.trusted)

    def has(self, *traits: str) -> bool:
        """Whether any certificate has one of these traits."""
        return any(trait.endswith(traits) for trait in self.traits)

    def write(self, file: Path) -> Path:
        """Write the presented certificates and the key."""
        key = self.leaf.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        file.write_bytes(b"".join(map(_pem, self.presented)) + key)
        return file

    def context(self, protocol: Any, directory: Path) -> SSLContext:
        """A context that presents the chain, however weak it is."""
        context = SSLContext(protocol)
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_cert_chain(self.write(directory / "chain.pem"))
        return context


def _pem(der: bytes) -> bytes:
    return b"-----BEGIN CERTIFICATE-----\n" + encodebytes(der) + b"-----END CERTIFICATE-----\n"


def _set(role: str, **fields: Any) -> Callable[[Chain], None]:
    """A trait that sets fields of a certificate. A callable value is called with the role."""
    return lambda chain: vars(getattr(chain, role)).update(
        {name: value(role) if callable(value) else value for name, value in fields.items()}
    )


def _extend(role: str, name: str, value: bytes | None, is_critical: bool = False) -> Callable[[Chain], None]:
    def change(chain: Chain) -> None:
        draft = getattr(chain, role)
        draft.extensions[name] = value
        draft.critical += (name,) * is_critical

    return change


def _all(*changes: Callable[[Chain], Any]) -> Callable[[Chain], Any]:
    return lambda chain: [change(chain) for change in changes]


def _without_intermediate(chain: Chain) -> None:
    chain.leaf.issuer, chain.sent = chain.root, [chain.leaf]


def _self_signed(chain: Chain) -> None:
    chain.leaf.issuer, chain.sent = None, [chain.leaf]


def _named_as_issuer(chain: Chain) -> None:
    chain.leaf.name = (chain.leaf.issuer or chain.leaf).name


def _trust(role: str) -> Callable[[Chain], None]:
    return lambda chain: setattr(chain, "trusted", [getattr(chain, role)])


def _cross_sign(chain: Chain) -> None:
    other = replace(chain.root, name=f"other {chain.root.name}", key=new_key())
    chain.sent[1:1] = [replace(chain.ca, issuer=other), other]


def _by_address(chain: Chain) -> None:
    chain.host = "127.0.0.1"


def _traits_of(role: str) -> dict[str, Callable[[Chain], Any]]:
    traits = {
        "expired": _set(role, days=(-2, -1)),
        "not yet valid": _set(role, days=(1, 2)),
        "valid for a century": _set(role, days=(-1, 36500)),
        "version 1": _set(role, version=1),
        "serial 0": _set(role, serial=0),
        "negative serial": _set(role, serial=-5),
        "forged": _set(role, signer=lambda _: new_key()),
        "issuer in another encoding": _set(role, issuer_tag=0x13),
        "RSA": _set(role, key=lambda role: rsa_key(2048, role)),
        "RSA 1024": _set(role, key=lambda role: rsa_key(1024, role)),
        "P-384": _set(role, key=lambda _: ec.generate_private_key(ec.SECP384R1())),
        "Ed25519": _set(role, key=lambda _: ed25519.Ed25519PrivateKey.generate()),
        "Ed448": _set(role, key=lambda _: ed448.Ed448PrivateKey.generate()),
        **{name: _set(role, hash=name) for name in ("SHA1", "SHA224", "SHA512")},
        "no key usage": _extend(role, USAGE, None),
        "only encipherment": _extend(role, USAGE, usage(0x20)),
        "no basic constraints": _extend(role, BASIC, None),
        "not a CA": _extend(role, BASIC, sequence()),
        "path length 0": _extend(role, BASIC, sequence(TRUE, integer(0))),
        "for servers": _extend(role, PURPOSES, purposes(SERVER)),
        "for clients": _extend(role, PURPOSES, purposes(CLIENT)),
        "for code": _extend(role, PURPOSES, purposes(CODE_SIGNING)),
        "for any purpose": _extend(role, PURPOSES, purposes(ANY_PURPOSE)),
        "unknown extension": _extend(role, "1.2.3.4", NULL),
        "unknown critical extension": _extend(role, "1.2.3.4", NULL, is_critical=True),
        "critical key identifier": _extend(role, KEY_ID, encode(4, b"id"), is_critical=True),
        "policy": _extend(role, POLICIES, policies("1.2.3"), is_critical=True),
        "any policy": _extend(role, POLICIES, policies(ANY_POLICY)),
        "requires a policy": _extend(role, POLICY_CONSTRAINTS, sequence(encode(0x80, b"\0")), is_critical=True),
    }
    if role != "leaf":
        traits["secp256k1"] = _set(role, key=lambda _: ec.generate_private_key(ec.SECP256K1()))
        traits["another name"] = _extend(role, NAMES, names("DNS:ca.example"))
        for name in SUBTREES:
            traits[f"permits {name}"] = _extend(role, CONSTRAINTS, subtrees(0xA0, name), is_critical=role == "ca")
            traits[f"excludes {name}"] = _extend(role, CONSTRAINTS, subtrees(0xA1, name), is_critical=role == "ca")
    return {f"{role}: {name}": change for name, change in traits.items()}


SUBTREES = ("DNS:svc", "DNS:.default.svc", f"DNS:.{HOST}", "DNS:fault.svc", "NET:127.0.0.0/8", "NET:::/0", "DN:other")
SUBTREES += ("email:a.example", "email:me@a.example", "URI:.example")
LEAF_NAMES = ("DNS:*.default.svc", "DNS:*.svc", "DNS:h*.default.svc", f"DNS:{HOST.upper()}", f"DNS:{HOST}.")
LEAF_NAMES += ("DNS:other", "DNS:127.0.0.1", "IP:127.0.0.1", "IP:127.0.0.2", "IP:::ffff:127.0.0.1")
MALFORMED_URIS = ("URI:http://a..b/", "URI:http://a b/", "URI:http://a:b/", "URI:http://a/%zz", "URI::a")
REQUIRE_POLICY = _extend("ca", POLICY_CONSTRAINTS, sequence(encode(0x80, b"\0")))
TRAITS: dict[str, Callable[[Chain], Any]] = {
    "plain": lambda chain: None,
    "no intermediate": _without_intermediate,
    "named as its CA": _all(_without_intermediate, _named_as_issuer),
    "named as its intermediate": _named_as_issuer,
    "named as its CA, and forged": _all(_without_intermediate, _named_as_issuer, _set("leaf", signer=new_key())),
    "self-signed": _self_signed,
    "self-signed and trusted": _all(_self_signed, _trust("leaf")),
    "leaf is trusted": _trust("leaf"),
    "intermediate is trusted": _trust("ca"),
    "intermediate is missing": lambda chain: setattr(chain, "sent", [chain.leaf]),
    "root is sent first": lambda chain: chain.sent.insert(1, chain.root),
    "root is sent, and not trusted": lambda chain: vars(chain).update(
        sent=[*chain.sent, chain.root], trusted=[replace(chain.root, key=new_key())]
    ),
    "rotated root": lambda chain: chain.trusted.insert(0, replace(chain.root, key=new_key())),
    "renewed root": lambda chain: chain.trusted.insert(0, replace(chain.root, days=(-9, -8))),
    "renewed intermediate": lambda chain: chain.sent.insert(1, replace(chain.ca, days=(-9, -8))),
    "cross-signed": _cross_sign,
    "key identifiers differ": _all(
        _extend("ca", KEY_ID, encode(4, b"one")), _extend("leaf", AUTHORITY_ID, sequence(encode(0x80, b"two")))
    ),
    "RSA-PSS": _all(_set("ca", key=lambda role: rsa_key(2048, role)), _set("leaf", uses_pss=True)),
    "only a common name": _all(_set("leaf", name=HOST), _extend("leaf", NAMES, None)),
    "by address": _by_address,
    "with email and URI": _extend(
        "leaf", NAMES, names(f"DNS:{HOST}", "email:me@a.example", "URI:spiffe://a.example/b")
    ),
    **{f"for {name}": _extend("leaf", NAMES, names(name)) for name in LEAF_NAMES},
    **{f"by address, for {name}": _all(_by_address, _extend("leaf", NAMES, names(name))) for name in LEAF_NAMES[-4:]},
    **{f"with {name}": _extend("leaf", NAMES, names(f"DNS:{HOST}", name)) for name in MALFORMED_URIS},
    "malformed name below other constraints": _all(
        _extend("leaf", NAMES, names(f"DNS:{HOST}", "DNS:absolute.")),
        _extend("root", CONSTRAINTS, subtrees(0xA1, "DN:other")),
    ),
    "required policy is present": _all(
        REQUIRE_POLICY, _extend("ca", POLICIES, policies(ANY_POLICY)), _extend("leaf", POLICIES, policies("1.2.3"))
    ),
    "required policy is mapped": _all(
        REQUIRE_POLICY,
        _extend("ca", POLICIES, policies("1.2.3")),
        _extend("ca", MAPPINGS, sequence(purposes("1.2.3", "1.2.4"))),
        _extend("leaf", POLICIES, policies("1.2.4")),
    ),
    "any policy is inhibited": _extend("ca", INHIBIT_ANY, integer(0)),
    **{name: change for role in ("leaf", "ca", "root") for name, change in _traits_of(role).items()},
}


def generate(singles: tuple[str, ...], combinations: int, seed: int) -> Iterator[Chain]:
    """A chain for each of ``singles``, and then chains with several random traits."""
    chooser = random.Random(seed)
    combinable = [trait for trait in TRAITS if "Ed448" not in trait]  # a server may refuse to send it to Go
    combinable = [trait for trait in combinable if not trait.endswith(MALFORMED_URIS)]  # they hide all other traits
    chosen = [chooser.sample(combinable, chooser.randint(2, 3)) for _ in range(combinations)]
    for number, traits in enumerate([*([trait] for trait in singles), *chosen]):
        yield Chain(str(number), *traits)
