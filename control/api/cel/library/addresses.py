"""URLs, IP addresses and CIDR ranges. Source: Kubernetes' libraries URL, IP and CIDR; Go's net/url and net/netip."""

import re
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import parse_qs, quote, unquote_to_bytes

from knarr.control.api.cel.budget import spend
from knarr.control.api.cel.overloads import define, defines, scan, succeeds
from knarr.control.api.cel.values import value_class

URL = re.compile(
    r"""(?:(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*+):|(?=/|\*$))
        (?://(?:[\w.:~!$&'()*+,;=%@-]*@)?
           (?P<host>(?P<name>\[[^]/]*+\]|[^][\s/?#@:\\^`{|}%]*+)(?::(?P<port>\d*+))?)(?=[/?]|$)
          |(?!//))
        (?P<path>[^?#]*+)(?:\?(?P<query>[^#]*+))?(?:\#.*)?""",
    re.VERBOSE | re.ASCII,
)
INVALID_URL = re.compile(r"[\x00-\x1f\x7f]|^[^?]*%(?![0-9a-fA-F]{2})")
ESCAPED_PATH = re.compile(r"[\w.~!$&'()*+,;=:@\[\]%/-]*", re.ASCII)


@value_class("kubernetes.URL")
@dataclass(frozen=True)
class Url:
    """The parts of a URL. ``host`` includes the port."""

    scheme: str
    host: str
    hostname: str
    port: str
    path: str
    query: str


@defines("url(string) kubernetes.URL", cost=scan)
def url(text: str) -> Url:
    """Parse an absolute URL, or an absolute path."""
    spend(len(text) // 10)
    parts = None if INVALID_URL.search(text) else URL.fullmatch(text)
    if parts is None:
        raise ValueError(f'URL parse error during conversion from string: parse "{text}": invalid URI for request')
    scheme, host, name, port, path, query = parts.groupdict("").values()
    is_opaque = bool(scheme) and not path.startswith("/")
    return Url(scheme.lower(), host, name.strip("[]"), port, "" if is_opaque else path, query)


@defines("kubernetes.URL:getEscapedPath() string")
def _escaped_path(address: Url) -> str:
    spend(len(address.path) // 10)
    return address.path if ESCAPED_PATH.fullmatch(address.path) else quote(unquote_to_bytes(address.path), "$&+,/:;=@")


@defines("kubernetes.URL:getQuery() map<string,list<string>>")
def _query(address: Url) -> dict[str, list[str]]:
    spend(len(address.query) // 10 + address.query.count("&"))
    return parse_qs(address.query, keep_blank_values=True)


define("isURL(string) bool", succeeds(url))
for part in ("Scheme", "Host", "Hostname", "Port"):
    define(f"kubernetes.URL:get{part}() string", lambda address, part=part: getattr(address, part.lower()))


@value_class("net.IP")
@dataclass(frozen=True)
class Ip:
    """An IP address, and the text that it was parsed from."""

    address: IPv4Address | IPv6Address
    text: str = field(compare=False)


@value_class("net.CIDR")
@dataclass(frozen=True)
class Cidr:
    """An address with its network prefix length."""

    address: IPv4Address | IPv6Address
    bits: int


@defines("ip(string) net.IP", cost=scan)
def _ip(text: str) -> Ip:
    address = ip_address(text)
    if isinstance(address, IPv6Address) and address.scope_id:
        raise ValueError(f'IP address "{text}" with zone value is not allowed')
    if isinstance(address, IPv6Address) and address.ipv4_mapped:
        raise ValueError(f'IPv4-mapped IPv6 address "{text}" is not allowed')
    return Ip(address, text)


@defines("cidr(string) net.CIDR", cost=scan)
def _cidr(text: str) -> Cidr:
    head, _, bits = text.partition("/")
    address = _ip(head).address
    if not re.fullmatch("0|[1-9][0-9]{0,2}", bits) or int(bits) > address.max_prefixlen:
        raise ValueError(f'network address parse error during conversion from string: "{text}" has no valid prefix')
    return Cidr(address, int(bits))


@defines("net.CIDR:masked() net.CIDR")
def _apply_mask(network: Cidr) -> Cidr:
    return Cidr(ip_network((network.address, network.bits), strict=False).network_address, network.bits)


@defines("net.CIDR:containsCIDR(net.CIDR) bool")
def _contains(network: Cidr, other: Cidr) -> bool:
    is_comparable = other.address.version == network.address.version and other.bits >= network.bits
    return is_comparable and _apply_mask(Cidr(other.address, network.bits)) == _apply_mask(network)


@defines("net.CIDR:containsIP(net.IP) bool")
def _contains_ip(network: Cidr, ip: Ip) -> bool:
    return _contains(network, Cidr(ip.address, ip.address.max_prefixlen))


@defines("net.IP:isCanonical() bool")
def _is_canonical(ip: Ip) -> bool:
    return str(ip.address) == ip.text


@defines("net.IP:isGlobalUnicast() bool")
def _is_global_unicast(ip: Ip) -> bool:
    address = ip.address
    is_special = address.is_unspecified or address.is_loopback or address.is_multicast or address.is_link_local
    return not is_special and address.packed != b"\xff" * 4


@defines("net.IP:isLinkLocalMulticast() bool")
def _is_link_local_multicast(ip: Ip) -> bool:
    data = ip.address.packed
    return data[:3] == b"\xe0\0\0" if len(data) == 4 else data[0] == 0xFF and data[1] & 0x0F == 2


define("isIP(string) bool", succeeds(_ip), scan)
define("isCIDR(string) bool", succeeds(_cidr), scan)
define("ip.isCanonical(string) bool", lambda text: _is_canonical(_ip(text)), scan)
define("string(net.IP) string", lambda ip: str(ip.address))
define("string(net.CIDR) string", lambda network: f"{network.address}/{network.bits}")
define("net.IP:family() int", lambda ip: ip.address.version)
define("net.IP:isUnspecified() bool", lambda ip: ip.address.is_unspecified)
define("net.IP:isLoopback() bool", lambda ip: ip.address.is_loopback)
define("net.IP:isLinkLocalUnicast() bool", lambda ip: ip.address.is_link_local)
define("net.CIDR:containsIP(string) bool", lambda network, text: _contains_ip(network, _ip(text)))
define("net.CIDR:containsCIDR(string) bool", lambda network, text: _contains(network, _cidr(text)))
define("net.CIDR:ip() net.IP", lambda network: Ip(network.address, str(network.address)))
define("net.CIDR:prefixLength() int", lambda network: network.bits)
