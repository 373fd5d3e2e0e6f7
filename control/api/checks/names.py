"""Check the syntax of names. Each check returns a list of error messages, which is empty if the name is valid.

The messages are Kubernetes'. Source: apimachinery, util/validation and api/validate/content; RFC 1035, RFC 1123.
"""

import ipaddress
import re

MATCHED_MAX = 8192
"""The maximum length of text that is matched against a regex, since matching blocks all other threads.

Longer text is simply reported as too long.
"""
LABEL = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
DNS_LABEL = re.compile(LABEL)
DNS_SUBDOMAIN = re.compile(rf"{LABEL}(\.{LABEL})*")
SEARCH_LABEL = "_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?"
DNS_SEARCH = re.compile(rf"{SEARCH_LABEL}(\.{SEARCH_LABEL})*")
DNS_WILDCARD = re.compile(rf"\*\.{DNS_SUBDOMAIN.pattern}")
DNS_1035 = re.compile("[a-z]([-a-z0-9]*[a-z0-9])?")
QUALIFIED = re.compile("([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]")
LABEL_VALUE = re.compile(f"({QUALIFIED.pattern})?")
ENV_NAME = re.compile("[ -<>-~]+")  # printable ASCII, except "="
CONFIG_KEY = re.compile(r"[-._a-zA-Z0-9]+")
HEADER = re.compile("[-A-Za-z0-9]+")
PERCENT = re.compile("[0-9]+%")
URL_PATH = re.compile(r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+")


def regex_error(rule: str, pattern: str, *examples: str) -> str:
    """The message for text that does not match a pattern, with examples and the regular expression."""
    example_text = " or ".join(f"'{example}', " for example in examples)
    return f"{rule} ({f'e.g. {example_text}' if example_text else ''}regex used for validation is '{pattern}')"


NOT_LABEL = regex_error(
    "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with "
    "an alphanumeric character",
    DNS_LABEL.pattern,
    "my-name",
    "123-abc",
)
NOT_SUBDOMAIN = regex_error(
    "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and "
    "end with an alphanumeric character",
    DNS_SUBDOMAIN.pattern,
    "example.com",
)
NOT_CASELESS = regex_error(
    "an RFC 1123 subdomain must consist of alphanumeric characters, '-' or '.', and must start and end with an "
    "alphanumeric character",
    DNS_SUBDOMAIN.pattern,
    "Example.com",
)
NOT_SEARCH = regex_error(
    "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must "
    "start and end with an alphanumeric character",
    DNS_SEARCH.pattern,
    "example.com",
)
NOT_WILDCARD = regex_error(
    "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of "
    "lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character",
    DNS_WILDCARD.pattern,
    "*.example.com",
)
NOT_1035 = regex_error(
    "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, "
    "and end with an alphanumeric character",
    DNS_1035.pattern,
    "my-name",
    "abc-123",
)
KEY_RULE = regex_error(
    "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character",
    QUALIFIED.pattern,
    "MyName",
    "my.name",
    "123-abc",
)
NOT_QUALIFIED = f"name part {KEY_RULE}"
NOT_KEY = f"a valid label key {KEY_RULE} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
NOT_LABEL_VALUE = regex_error(
    "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and "
    "end with an alphanumeric character",
    LABEL_VALUE.pattern,
    "MyValue",
    "my_value",
    "12345",
)
NOT_CONFIG_KEY = regex_error(
    "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
    CONFIG_KEY.pattern,
    "key.name",
    "KEY_NAME",
    "key-name",
)
NOT_HEADER = regex_error(
    "a valid HTTP header must consist of alphanumeric characters or '-'", HEADER.pattern, "X-Header-Name"
)
NOT_PERCENT = regex_error(
    "a valid percent string must be a numeric string followed by an ending '%'", PERCENT.pattern, "1%", "93%"
)


def too_long(limit: int, unit: str = "characters") -> str:
    """The error message for text over ``limit`` characters."""
    return f"must be no more than {limit} {unit}"


def _check_pattern(
    text: str, pattern: re.Pattern[str], limit: int, message: str, unit: str = "characters"
) -> list[str]:
    problems = [too_long(limit, unit)] if len(text) > limit else []
    return problems if len(text) > MATCHED_MAX or pattern.fullmatch(text) else [*problems, message]


def dns_label(text: str, unit: str = "characters") -> list[str]:
    """Validate an RFC 1123 label, as used for the names of namespaces, containers and volumes."""
    is_dotted = len(text) <= MATCHED_MAX and DNS_SUBDOMAIN.fullmatch(text)
    return _check_pattern(text, DNS_LABEL, 63, "must not contain dots" if is_dotted else NOT_LABEL, unit)


def dns_subdomain(text: str) -> list[str]:
    """Validate an RFC 1123 subdomain, as used for most object names."""
    return _check_pattern(text, DNS_SUBDOMAIN, 253, NOT_SUBDOMAIN)


def short_name(text: str) -> list[str]:
    """Validate an RFC 1123 label, in the words of Kubernetes' generated validation."""
    return dns_label(text, "bytes")


def long_name(text: str) -> list[str]:
    """Validate an RFC 1123 subdomain, in the words of Kubernetes' generated validation."""
    return _check_pattern(text, DNS_SUBDOMAIN, 253, NOT_SUBDOMAIN, "bytes")


def caseless_name(text: str) -> list[str]:
    """Validate an RFC 1123 subdomain that may contain uppercase letters."""
    return _check_pattern(text.lower(), DNS_SUBDOMAIN, 253, NOT_CASELESS, "bytes")


def dns_search(text: str) -> list[str]:
    """Validate a DNS search domain, which may contain underscores."""
    return _check_pattern(text, DNS_SEARCH, 253, NOT_SEARCH)


def dns_wildcard(text: str) -> list[str]:
    """Validate a wildcard domain such as ``*.example.com``."""
    return _check_pattern(text, DNS_WILDCARD, 253, NOT_WILDCARD)


def dns_1035(text: str) -> list[str]:
    """Validate an RFC 1035 label, which must start with a letter."""
    return _check_pattern(text, DNS_1035, 63, NOT_1035)


def path_segment(text: str) -> list[str]:
    """Check that a name is safe to use as a URL path segment. RBAC objects use this rule."""
    if text in (".", ".."):
        return [f"may not be '{text}'"]
    return [f"may not contain '{char}'" for char in "/%" if char in text]


def qualified(text: str) -> list[str]:
    """Validate a name of the form ``[prefix/]name``, such as a label key or a finalizer."""
    if text.count("/") > 1:
        return [NOT_KEY]
    prefix, slash, name = text.rpartition("/")
    problems = []
    if slash:
        problems = [
            f"prefix part {problem}" for problem in (dns_subdomain(prefix) if prefix else ["must be non-empty"])
        ]
    if not name:
        problems.append("name part must be non-empty")
    elif len(name) > 63:
        problems.append(f"name part {too_long(63, 'bytes')}")
    return problems if len(name) > MATCHED_MAX or QUALIFIED.fullmatch(name) else [*problems, NOT_QUALIFIED]


def label_value(text: str) -> list[str]:
    """Validate a label value."""
    return _check_pattern(text, LABEL_VALUE, 63, NOT_LABEL_VALUE, "bytes")


def port_name(text: str) -> list[str]:
    """Validate a port name, which must be an IANA service name."""
    problems = [too_long(15)] if len(text) > 15 else []
    if not re.fullmatch("[-a-z0-9]+", text):
        problems.append("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)")
    if not re.search("[a-z]", text):
        problems.append("must contain at least one letter (a-z)")
    if "--" in text:
        problems.append("must not contain consecutive hyphens")
    if text.startswith("-") or text.endswith("-"):
        problems.append("must not begin or end with a hyphen")
    return problems


def env_name(text: str) -> list[str]:
    """Check that an environment variable's name consists of printable ASCII characters other than '='."""
    if not text:
        return ["environment variable name must be non-empty"]
    message = "a valid environment variable name must consist only of printable ASCII characters other than '='"
    return [] if ENV_NAME.fullmatch(text) else [message]


def config_key(text: str) -> list[str]:
    """Validate a ConfigMap or Secret key, which must also be usable as a file name."""
    problems = _check_pattern(text, CONFIG_KEY, 253, NOT_CONFIG_KEY)
    if text in (".", ".."):
        return [*problems, f"must not be '{text}'"]
    return [*problems, "must not start with '..'"] if text.startswith("..") else problems


def header(text: str) -> list[str]:
    """Validate an HTTP header name."""
    return [] if HEADER.fullmatch(text) else [NOT_HEADER]


def percent(text: str) -> list[str]:
    """Validate a percentage such as ``25%``."""
    return [] if PERCENT.fullmatch(text) else [NOT_PERCENT]


def no_backsteps(text: str) -> list[str]:
    """Check that a path has no ``..`` segments."""
    return ["must not contain '..'"] if ".." in text.split("/") else []


def relative_path(text: str) -> list[str]:
    """Check that a path is relative and has no ``..`` segments."""
    return [*(["must be a relative path"] if text.startswith("/") else []), *no_backsteps(text)]


def file_path(text: str) -> list[str]:
    """Validate a file's path within a volume. Paths that begin with ``..`` are reserved for the kubelet."""
    is_reserved = text.startswith("..") and not text.startswith("../")
    return [*relative_path(text), *(["must not start with '..'"] if is_reserved else [])]


def port(number: int) -> list[str]:
    """Validate a port number."""
    return in_range(number, 1, 65535)


def in_range(number: int, minimum: int, maximum: int) -> list[str]:
    """Check that a number is between ``minimum`` and ``maximum``, inclusive."""
    return [] if minimum <= number <= maximum else [f"must be between {minimum} and {maximum}, inclusive"]


def url_path(text: str) -> list[str]:
    """Validate the path part of a URL."""
    return [] if URL_PATH.fullmatch(text) else [regex_error("Invalid path", URL_PATH.pattern)]


def ip(text: str) -> list[str]:
    """Validate an IP address."""
    if (address := parse_address(text)) is not None:
        return ["must not be an IPv4-mapped IPv6 address"] if getattr(address, "ipv4_mapped", None) else []
    bare = re.sub(r"(^|\.)0+(?=\d)", r"\1", text)
    if bare != text and parse_address(bare) is not None:
        return ["must not have leading 0s"]
    return ["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"]


def parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse an IP address, or return None if ``text`` is invalid."""
    try:
        return None if "%" in text else ipaddress.ip_address(text)
    except ValueError:
        return None


def endpoint_ip(text: str) -> list[str]:
    """Validate an endpoint's IP address, which must not be unspecified, loopback or link-local."""
    address = parse_address(text)
    if address is None:
        return ["must be a valid IP address"]
    if address.is_unspecified:
        return [f"may not be unspecified ({text})"]
    if address.is_loopback:
        return ["may not be in the loopback range (127.0.0.0/8, ::1/128)"]
    if address.is_link_local:
        return ["may not be in the link-local range (169.254.0.0/16, fe80::/10)"]
    if address in ipaddress.ip_network("224.0.0.0/24" if address.version == 4 else "ff02::/16"):
        return ["may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"]
    return []


def canonical_ip(text: str) -> list[str]:
    """Check that an IP address is in canonical form, as required for the names of IPAddress objects."""
    problems = ip(text)
    canonical = text if problems else str(ipaddress.ip_address(text))
    return problems if text == canonical else [f'must be in canonical form ("{canonical}")']


def cidr(text: str) -> list[str]:
    """Validate a CIDR. Host bits may be set, as in ``10.0.0.1/24``."""
    problem = ["must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"]
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        return problem
    return [] if re.search("/[0-9]+$", text) and "%" not in text else problem


def first_cidr(text: str) -> list[str]:
    """Validate a CIDR that must have no host bits set."""
    problems = cidr(text)
    if problems or ipaddress.ip_interface(text).ip == ipaddress.ip_network(text, strict=False).network_address:
        return problems
    return ["must not have bits set beyond the prefix length"]


def group_version(text: str) -> list[str]:
    """Validate an apiVersion."""
    return [f"unexpected GroupVersion string: {text}"] if text.count("/") > 1 else []


def kind(text: str) -> list[str]:
    """Validate the name of a kind."""
    problems = dns_1035(text.lower())
    return [f"may have mixed case, but should otherwise match: {','.join(problems)}"] if problems else []


def joined(problems: list[str]) -> list[str]:
    """Join error messages into a list with a single message. An empty list stays empty."""
    return [",".join(problems)] if problems else []
