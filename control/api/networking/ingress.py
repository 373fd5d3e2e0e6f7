"""Decide which Ingresses knarr's proxies serve, and check the TLS Secrets of those Ingresses."""

from collections.abc import Callable, Container, Iterator, Mapping
from functools import lru_cache

lazy from cryptography import x509
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.serialization import load_pem_private_key

from knarr.control.api.networking.ingress_annotations import (
    AUTH_SECRET,
    AccessError,
    auth_secret_name,
    ignored_annotations,
    restrictions,
)
from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass

CONTROLLER = "knarr.dev/ingress"
"""The ``spec.controller`` value of the IngressClasses that knarr implements."""
CLASS = "knarr"
"""The ingress class that every new cluster has."""
DEFAULT_CLASS = "ingressclass.kubernetes.io/is-default-class"
"""The annotation that marks an IngressClass as the cluster's default."""
FALLBACK_CLASS = "knarr.dev/is-fallback-class"
"""An IngressClass annotation that makes knarr serve Ingresses that specify no class.

It has no effect if any IngressClass belongs to another controller.
"""
LEGACY_CLASS = "kubernetes.io/ingress.class"
"""The annotation that set an Ingress's class before ``spec.ingressClassName`` existed."""
MISSING_CLASS = (
    "IngressClass {name} does not exist, so knarr does not serve this Ingress; "
    "to serve it, run: ctl create ingressclass {name}"
)
CLASS_LIST = "knarr-ingress-classes"
"""The name of the ConfigMap that lists all IngressClasses. It exists only with ``ctl up --kubernetes``."""

TLS_SECRET = "kubernetes.io/tls"
"""The Secret type that holds an Ingress's TLS certificate."""

NAMESPACE, NAME = "kube-system", "ingress"
"""The Service whose addresses serve all Ingresses. It has no selector: the proxy on each node handles the requests."""


def class_of(ingress: Ingress) -> str:
    """Return the name of the Ingress's class, or "" if no class is specified."""
    return ingress.spec.ingressClassName or ingress.metadata.annotations.get(LEGACY_CLASS, "")


def is_for_nginx(ingress: Ingress) -> bool:
    """Return whether the name of the Ingress's class shows that the Ingress was written for ingress-nginx."""
    return "nginx" in class_of(ingress)


def write_warnings(ingress: Ingress, classes: Mapping[str, IngressClass]) -> Iterator[str]:
    """Yield the warnings for a client that creates or updates an Ingress."""
    if missing := missing_class_warning(ingress, classes):
        yield missing
    # After creating the missing class, the user will not write the Ingress again, so this is the only chance to warn.
    will_be_served = bool(missing) and (is_for_nginx(ingress) or class_of(ingress) == CLASS)
    if will_be_served or is_served(ingress, classes):
        yield from ignored_annotations(ingress)
        try:
            restrictions(ingress)
        except AccessError as err:
            yield f"this Ingress is not served: {err}"


def missing_class_warning(ingress: Ingress, classes: Container[str]) -> str:
    """Return a warning if the Ingress refers to an IngressClass that does not exist, and otherwise ""."""
    name = class_of(ingress)
    return MISSING_CLASS.format(name=name) if name and name not in classes else ""


def is_served(ingress: Ingress, classes: Mapping[str, IngressClass]) -> bool:
    """Return whether knarr's proxies are responsible for the Ingress, judging by its class."""
    name = class_of(ingress)
    if not name:
        has_fallback = any(item.metadata.annotations.get(FALLBACK_CLASS) == "true" for item in classes.values())
        return has_fallback and all(item.spec.controller == CONTROLLER for item in classes.values())
    ingress_class = classes.get(name)
    return ingress_class is not None and ingress_class.spec.controller == CONTROLLER


def secrets_of(ingress: Ingress) -> set[tuple[str, str]]:
    """The name and the type of each Secret that the proxies read to serve an Ingress."""
    references = {(auth_secret_name(ingress), AUTH_SECRET), *((tls.secretName, TLS_SECRET) for tls in ingress.spec.tls)}
    return {(name, type_) for name, type_ in references if name}


def certificate_errors(ingress: Ingress, secret_of: Callable[[str], Secret | None]) -> Iterator[tuple[str, str]]:
    """Yield (name, problem) for each unusable Secret in ``spec.tls``.

    ``secret_of`` looks up a Secret by ``namespace/name``.
    """
    for name in dict.fromkeys(entry.secretName for entry in ingress.spec.tls if entry.secretName):
        if problem := certificate_problem(secret_of(f"{ingress.metadata.namespace}/{name}")):
            yield name, problem


def certificate_problem(secret: Secret | None) -> str:
    """Return why a Secret cannot be used for TLS, such as "does not exist", or "" if the Secret is usable."""
    if secret is None:
        return "does not exist"
    if secret.type != TLS_SECRET:
        return f"has the type {secret.type}, not {TLS_SECRET}"
    return _check_key_pair(secret.data.get("tls.crt", b""), secret.data.get("tls.key", b""))


@lru_cache(maxsize=256)
def _check_key_pair(certificate_pem: bytes, key_pem: bytes) -> str:
    try:
        public_key = x509.load_pem_x509_certificate(certificate_pem).public_key()
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        return "has no certificate in tls.crt"
    try:
        key = load_pem_private_key(key_pem, password=None, unsafe_skip_rsa_key_validation=True)
    except ValueError, TypeError, UnsupportedAlgorithm:
        return "has no private key in tls.key"
    return "" if key.public_key() == public_key else "has a key in tls.key that does not match its certificate"
