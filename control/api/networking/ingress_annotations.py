"""The annotations of an Ingress: which ones are supported, and how they restrict access.

An unsupported annotation causes a warning. If it would restrict access, or if a supported restriction cannot be
enforced, the Ingress is not served.

This module is pure (it does no I/O).
"""

import ipaddress
import re
from collections.abc import Callable, Iterator
from typing import Any

from knarr.control.api.networking.route_patterns import EXPRESSION, compile_route_pattern
from knarr.formats.patterns import PatternError
from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.protos.k8s.networking_v1_pb2 import Ingress

NGINX = "nginx.ingress.kubernetes.io/"
SUPPORTED = {
    "knarr.dev/resolve-in-pods": "if set to `true`, pods resolve even the public hostnames of the Ingress to it",
    "knarr.dev/ssl-redirect": "if set to `true`, plain HTTP requests are redirected to HTTPS",
    "knarr.dev/rewrite-target": (
        "replaces the matched path prefix. If the rule's path is `/shop` and the value is `/v1`, then "
        "`/shop/cart` becomes `/v1/cart`"
    ),
    f"{NGINX}force-ssl-redirect": "if set to `true`, plain HTTP requests are redirected to HTTPS",
    f"{NGINX}ssl-redirect": (
        "if set to `true`, plain HTTP requests are redirected to HTTPS, provided that an Ingress of their host has "
        "`spec.tls`. It is on by default if the name of the IngressClass contains `nginx`"
    ),
    f"{NGINX}rewrite-target": (
        "replaces the whole request path. The value may include a query string, and capture groups such as "
        "`$2` from the rule's path. If the value is a full URL, the client is redirected with status 302. "
        "nginx variables are not expanded. The value `/` has no effect on the path `/`"
    ),
    f"{NGINX}use-regex": (
        "if set to `true`, all paths of the Ingress's hosts are regular expressions, even those in other Ingresses. "
        "An expression must match the start of the request path, ignoring case. The syntax is RE2, plus lookaround "
        "and backreferences. A `rewrite-target` that has an effect also turns this on"
    ),
    f"{NGINX}backend-protocol": (
        "sets the backend's protocol to `HTTP`, `HTTPS`, `GRPC` or `GRPCS`. The backend's certificate is not verified"
    ),
    f"{NGINX}allowlist-source-range": (
        "allows only clients in these comma-separated CIDR ranges. Other clients get status 403. Behind NAT "
        "or a port forwarder, knarr checks the forwarder's address instead of the original client's"
    ),
    f"{NGINX}whitelist-source-range": "the older name of `allowlist-source-range`",
    f"{NGINX}denylist-source-range": "rejects clients in these comma-separated CIDR ranges with status 403",
    f"{NGINX}auth-type": "if set to `basic`, clients must log in with HTTP basic authentication",
    f"{NGINX}auth-secret": (
        "selects the Secret for basic authentication. It must be an `Opaque` Secret in the same namespace, with "
        "an htpasswd file under the key `auth`"
    ),
    f"{NGINX}auth-secret-type": (
        "sets the format of the authentication Secret. Use `auth-file` for an htpasswd file, or `auth-map` for "
        "one key per user"
    ),
    f"{NGINX}auth-realm": "sets the realm that clients see when they are asked to log in",
}
"""The annotations that the proxies implement, with their descriptions in docs/reference/compatibility.md."""
BACKEND_PROTOCOLS = ("HTTP", "HTTPS", "GRPC", "GRPCS")
CANARY = f"{NGINX}canary"
SWITCHES = (
    *(CANARY, "knarr.dev/resolve-in-pods", "knarr.dev/ssl-redirect"),
    *(f"{NGINX}force-ssl-redirect", f"{NGINX}ssl-redirect", f"{NGINX}use-regex"),
)
TRUE, FALSE = ("true", "True", "TRUE", "t", "T", "1"), ("false", "False", "FALSE", "f", "F", "0")
"""The accepted values of a boolean annotation. They are the same as for Go's ``strconv.ParseBool``."""

LIMITS = {
    "proxy-body-size": 1 << 20,
    "client-max-body-size": 1 << 20,
    "proxy-connect-timeout": 5,
    "proxy-read-timeout": 60,
    "proxy-send-timeout": 60,
}
"""The annotations that set one of nginx's limits, with the default in bytes or seconds. Raising it needs no warning."""
LIMIT_VALUE = re.compile(r"([0-9]{1,18})([bskmgh]?)")
UNITS = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "h": 3600}
"""The factors of the units of a limit. In a timeout, "m" means minutes, but either reading reaches the default."""
BUFFER_SIZE = re.compile(r"client-body-buffer-size|proxy-(buffers(-number)?|(buffer|busy-buffers|max-temp-file)-size)")
BUFFERING = ("proxy-buffering", "proxy-request-buffering")

CONTROLLER_PREFIX = re.compile(
    r"([^/]*\.)?(ingress\.kubernetes\.io|nginx\.(org|com)|haproxy[^/]*|konghq\.com|knarr\.dev)/"
)
"""Matches the annotations that configure an ingress controller."""
BOOKKEEPING = ("knarr.dev/origin", "knarr.dev/chart", "knarr.dev/generated-from")
"""The annotations that ``ctl dev`` adds to the objects that it deploys. They do not affect routing."""
RESTRICTION = re.compile(
    r"(?<!global-)auth|jwt|(allow|white|deny|black)-?list|snippet|modsecurity|owasp|proxy-ssl-verify$|middlewares"
)
"""Matches the names of annotations that restrict access, or can do so."""
DISABLED = ("", "false", "off")

AUTH_SECRET = "Opaque"
"""The type of the Secrets that hold password hashes."""
PASSWORD_HASH = re.compile(
    r"\{(PLAIN|SHA|SSHA)\}.+|\$(apr1|1)\$[^$]{0,8}\$.{22}|\$2[aby]\$(0\d|1[0-4])\$.{53}"
    r"|\$[56]\$(rounds=\d{1,6}\$)?[^$]{0,16}\$[^$]+|[./0-9A-Za-z]{13}"
)
"""Matches the password hashes of htpasswd and ``openssl passwd``, unless they would be too slow to verify."""


class AccessError(Exception):
    """Raised when an Ingress asks for an access restriction that cannot be enforced."""


def unsupported_annotations(ingress: Ingress) -> list[str]:
    """The annotations that are meant for an ingress controller and that the proxies do not implement."""
    annotations = ingress.metadata.annotations
    keys = filter(CONTROLLER_PREFIX.match, annotations.keys() - {*SUPPORTED, *BOOKKEEPING, CANARY})
    return sorted(key for key in keys if not _is_unnecessary(key.partition("/")[2], annotations[key].strip().lower()))


def _is_unnecessary(name: str, value: str) -> bool:
    """Return whether an annotation asks for what the proxies do anyway, which is to stream without limits."""
    if name in LIMITS and (parsed := LIMIT_VALUE.fullmatch(value)):
        limit = int(parsed[1]) * UNITS.get(parsed[2], 1)
        return limit == 0 or limit >= LIMITS[name]
    if name in BUFFERING:
        return value in DISABLED
    return BUFFER_SIZE.fullmatch(name) is not None or (name, value) == ("proxy-http-version", "1.1")


def _is_restriction(ingress: Ingress, key: str) -> bool:
    is_enabled = ingress.metadata.annotations[key].strip().lower() not in DISABLED
    return is_enabled and RESTRICTION.search(key.partition("/")[2]) is not None


def ignored_annotations(ingress: Ingress) -> Iterator[str]:
    """Yield a warning for each annotation or path that has no effect."""
    if is_canary(ingress):
        yield f"annotation {CANARY} is not supported, so this Ingress gets no requests; use an HTTPRoute with weights"
        return
    for key in unsupported_annotations(ingress):
        if not _is_restriction(ingress, key):
            yield f"annotation {key} is not supported and has no effect"
    for key in SWITCHES:
        if (value := ingress.metadata.annotations.get(key)) and value not in (*TRUE, *FALSE):
            yield f"annotation {key}: {value} is neither true nor false, and has no effect"
    protocol = ingress.metadata.annotations.get(f"{NGINX}backend-protocol", "").strip()
    if protocol and protocol.upper() not in BACKEND_PROTOCOLS:
        yield f"annotation {NGINX}backend-protocol: {protocol} is not supported, so backends get HTTP"
    if variable := re.search(r"\$\{?[A-Za-z_]\w*\}?", rewrite_target(ingress)):
        yield f"annotation {NGINX}rewrite-target: the variable {variable[0]} is not supported, and is not expanded"
    for path in (path.path for rule in ingress.spec.rules for path in rule.ingressRuleValue.http.paths):
        try:
            if is_expression(ingress, path):
                compile_route_pattern(path, ignores_case=True)
        except PatternError as err:
            yield f"path {path} matches no request, because it is not a valid regular expression: {err}"


def is_switched_on(ingress: Ingress, key: str) -> bool:
    """Return whether the boolean annotation ``key`` is set to true."""
    return ingress.metadata.annotations.get(key) in TRUE


def is_canary(ingress: Ingress) -> bool:
    """Return whether the Ingress only asks for a share of another Ingress's requests."""
    return is_switched_on(ingress, CANARY)


def rewrite_target(ingress: Ingress) -> str:
    """Return the value of ingress-nginx's ``rewrite-target`` annotation, or "" if it is not set."""
    return ingress.metadata.annotations.get(f"{NGINX}rewrite-target", "").strip()


def is_expression(ingress: Ingress, path: str) -> bool:
    """Return whether the Ingress itself enables regular expressions, and this path of it uses their syntax."""
    is_enabled = bool(rewrite_target(ingress)) or is_switched_on(ingress, f"{NGINX}use-regex")
    return is_enabled and EXPRESSION.search(path) is not None


def auth_secret_name(ingress: Ingress) -> str:
    """Return the name of the Ingress's basic-auth Secret.

    Return "" if basic authentication is off, or if the name is invalid or refers to another namespace.
    """
    annotations = ingress.metadata.annotations
    name = annotations.get(f"{NGINX}auth-secret", "").removeprefix(f"{ingress.metadata.namespace}/")
    is_valid = re.fullmatch(r"[a-z0-9.-]+", name) is not None
    return name if is_valid and annotations.get(f"{NGINX}auth-type") == "basic" else ""


def restrictions(ingress: Ingress) -> dict[str, Any]:
    """Parse the Ingress's access restrictions into a dict with the optional keys ``allow``, ``deny`` and ``realm``.

    Raises AccessError if a restriction is invalid or unsupported.
    """
    annotations = ingress.metadata.annotations
    if keys := [key for key in unsupported_annotations(ingress) if _is_restriction(ingress, key)]:
        raise AccessError(f"unsupported annotations may restrict access; remove them: {', '.join(keys)}")
    access: dict[str, Any] = {}
    for field, name in (("allow", "whitelist"), ("allow", "allowlist"), ("deny", "denylist")):
        key = f"{NGINX}{name}-source-range"
        if annotations.get(key, "").strip():
            try:
                ranges = (ipaddress.ip_network(text.strip(), strict=False) for text in annotations[key].split(","))
                access[field] = [str(network) for network in ranges]
            except ValueError as err:
                raise AccessError(f"annotation {key} must be a comma-separated list of CIDRs: {err}") from err
    if annotations.get(f"{NGINX}auth-type") or annotations.get(f"{NGINX}auth-secret"):
        if annotations.get(f"{NGINX}auth-type") != "basic":
            raise AccessError(f'annotation {NGINX}auth-type must be "basic"; other types are not supported')
        if not auth_secret_name(ingress):
            raise AccessError(f"annotation {NGINX}auth-secret must name a Secret in the namespace of the Ingress")
        if annotations.get(f"{NGINX}auth-secret-type", "auth-file") not in ("auth-file", "auth-map"):
            raise AccessError(f'annotation {NGINX}auth-secret-type must be "auth-file" or "auth-map"')
        access["realm"] = annotations.get(f"{NGINX}auth-realm", "")
    return access


def access_of(ingress: Ingress, secret_of: Callable[[str], Secret | None]) -> dict[str, Any]:
    """Return the Ingress's access restrictions, including any basic-auth password hashes under the key ``users``.

    ``secret_of`` looks up a Secret by ``namespace/name``. Raises AccessError if a restriction cannot be enforced.
    """
    access = restrictions(ingress)
    if "realm" in access:
        name = auth_secret_name(ingress)
        secret = secret_of(f"{ingress.metadata.namespace}/{name}")
        if secret is None:
            raise AccessError(f"Secret {name} does not exist; create it from an htpasswd file, with the key auth")
        is_map = ingress.metadata.annotations.get(f"{NGINX}auth-secret-type") == "auth-map"
        access["users"] = _read_users(secret, is_map)
    return access


def _read_users(secret: Secret, is_map: bool) -> dict[str, str]:
    name = secret.metadata.name
    if secret.type != AUTH_SECRET:
        raise AccessError(f"Secret {name} has the type {secret.type}, not {AUTH_SECRET}")
    if is_map:
        users = {user: value.decode(errors="replace").strip() for user, value in secret.data.items()}
    else:
        lines = secret.data.get("auth", b"").decode(errors="replace").splitlines()
        entries = [line.strip().split(":") for line in lines if ":" in line and not line.startswith("#")]
        users = {entry[0]: entry[1] for entry in reversed(entries)}  # the first line of a user counts
    if not users:
        raise AccessError(f"Secret {name} has no users; put an htpasswd file in its key auth")
    if not all(map(PASSWORD_HASH.fullmatch, users.values())):
        raise AccessError(f"Secret {name} has a password hash in an unsupported format; create it with htpasswd -B")
    return users
