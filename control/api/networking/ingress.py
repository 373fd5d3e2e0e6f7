"""Which Ingresses knarr's proxies serve, and at which Service. Shared by the controller and the proxies."""

from collections.abc import Callable, Container, Iterator, Mapping
from functools import lru_cache

from knarr.control.api.networking.ingress_annotations import AUTH_SECRET, auth_secret_name
from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass

CONTROLLER = "knarr.dev/ingress"
"""``spec.controller`` of the classes whose ingresses the proxies serve."""
CLASS = "knarr"
"""The ingress class that every new cluster has."""
DEFAULT_CLASS = "ingressclass.kubernetes.io/is-default-class"
"""Annotation that marks the class for ingresses that name none."""
FALLBACK_CLASS = "knarr.dev/is-fallback-class"
"""Annotation of one of knarr's classes: it serves ingresses without a class, unless another controller has one."""
LEGACY_CLASS = "kubernetes.io/ingress.class"
"""Annotation of an ingress: its class. It is older than the field ``spec.ingressClassName``."""
MISSING_CLASS = (
    "IngressClass {name} does not exist, so knarr does not serve this Ingress; "
    "to serve it, run: ctl create ingressclass {name}"
)
CLASS_LIST = "knarr-ingress-classes"
"""The ConfigMap in NAMESPACE whose keys are the IngressClasses. Only a cluster of 'ctl up --kubernetes' has it."""

TLS_SECRET = "kubernetes.io/tls"
"""The type of the secrets that hold certificates of ingresses."""

NAMESPACE, NAME = "kube-system", "ingress"
"""The Service whose addresses serve all Ingresses. It has no selector: the proxy on each node handles the requests."""


def class_of(ingress: Ingress) -> str:
    """The name of the Ingress's class; empty if it has none."""
    return ingress.spec.ingressClassName or ingress.metadata.annotations.get(LEGACY_CLASS, "")


def missing_class_warning(ingress: Ingress, classes: Container[str]) -> str:
    """The warning about an Ingress that names a class that does not exist; otherwise empty."""
    name = class_of(ingress)
    return MISSING_CLASS.format(name=name) if name and name not in classes else ""


def is_served(ingress: Ingress, classes: Mapping[str, IngressClass]) -> bool:
    """Whether the class of the ingress, looked up in ``classes``, is one that the cluster's proxies serve."""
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
    """Yield (name, problem) for each secret in ``spec.tls`` that the proxies cannot use. ``secret_of`` takes a key."""
    for name in dict.fromkeys(entry.secretName for entry in ingress.spec.tls if entry.secretName):
        if problem := certificate_problem(secret_of(f"{ingress.metadata.namespace}/{name}")):
            yield name, problem


def certificate_problem(secret: Secret | None) -> str:
    """Why the proxies cannot serve TLS with a Secret, as the end of a sentence about it; "" if they can."""
    if secret is None:
        return "does not exist"
    if secret.type != TLS_SECRET:
        return f"has the type {secret.type}, not {TLS_SECRET}"
    return _check_key_pair(secret.data.get("tls.crt", b""), secret.data.get("tls.key", b""))


@lru_cache(maxsize=256)
def _check_key_pair(certificate_pem: bytes, key_pem: bytes) -> str:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        public_key = x509.load_pem_x509_certificate(certificate_pem).public_key()
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        return "has no certificate in tls.crt"
    try:
        key = load_pem_private_key(key_pem, password=None, unsafe_skip_rsa_key_validation=True)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return "has no private key in tls.key"
    return "" if key.public_key() == public_key else "has a key in tls.key that does not match its certificate"
