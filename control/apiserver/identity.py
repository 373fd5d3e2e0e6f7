"""User identities. As in Kubernetes, a client certificate's CN is the user name, and each O field is a group."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import NameOID

from knarr.control.api.errors import Unauthorized
from knarr.control.api.fieldmanager.managedfields import manager_name
from knarr.control.api.security import nodecertificates
from knarr.protos.k8s.authentication_v1_pb2 import ExtraValue, UserInfo

MASTERS = "system:masters"
AUTHENTICATED = "system:authenticated"
UNAUTHENTICATED = "system:unauthenticated"
PROXY = "system:kube-proxy"
SERVER_MANAGER = "kube-apiserver"
"""The field manager of the server's own writes."""


@dataclass(frozen=True)
class User:
    """An authenticated user.

    ``program`` is the client program that is recorded in the write history, and ``manager`` is the field manager.
    ``extra`` describes the user's credential.
    """

    name: str
    groups: tuple[str, ...] = ()
    program: str = field(default="", compare=False)
    manager: str = field(default=SERVER_MANAGER, compare=False)
    uid: str = field(default="", compare=False)
    extra: Mapping[str, Sequence[str]] = field(default_factory=dict, compare=False)
    asker: User | None = field(default=None, compare=False)
    """The real caller, if this user is being impersonated."""
    valid_from_s: float | None = field(default=None, compare=False)
    """The Unix time at which the user's certificate became valid, or None if there is no certificate."""

    @property
    def node(self) -> str:
        """The node's name if the user is a kubelet, or else an empty string."""
        is_node = self.name.startswith(nodecertificates.PREFIX) and nodecertificates.GROUP in self.groups
        return self.name.removeprefix(nodecertificates.PREFIX) if is_node else ""

    def using(self, program: str, manager: str = "") -> User:
        """Return a copy of the user with the given client program and field manager.

        ``manager`` defaults to ``program``.
        """
        return replace(self, program=program, manager=manager_name(manager or program) or "unknown")

    def info(self) -> UserInfo:
        """Convert the user to a UserInfo message."""
        extra = {name: ExtraValue(items=values) for name, values in self.extra.items()}
        return UserInfo(username=self.name, uid=self.uid, groups=self.groups, extra=extra)


def account_groups(namespace: str) -> tuple[str, str]:
    """The groups of every service account in a namespace."""
    return "system:serviceaccounts", f"system:serviceaccounts:{namespace}"


LOCAL = User("system:local", (MASTERS, AUTHENTICATED))
"""The administrator identity given to all requests on a plaintext listener, which does not authenticate clients."""


ANONYMOUS = User("system:anonymous", (UNAUTHENTICATED,))
"""The identity given to HTTPS requests without credentials. It has only the permissions that RBAC grants it."""


def user_of(auth_context: Mapping[str, Any]) -> User:
    """Return the user who made a gRPC call. Raises Unauthorized if a TLS client has no certificate or no name."""
    pems = auth_context.get("x509_pem_cert")
    if pems:
        return _user_of_pem(bytes(pems[0]))
    if b"ssl" in auth_context.get("transport_security_type", ()):
        raise Unauthorized("no client certificate: connect with one that the cluster's CA signed")
    return LOCAL


@lru_cache(maxsize=256)
def user_of_der(certificate: bytes) -> User:
    """Return the user identified by a DER certificate. Raises Unauthorized if the certificate contains no name."""
    return _user_of_certificate(x509.load_der_x509_certificate(certificate))


@lru_cache(maxsize=256)
def _user_of_pem(pem: bytes) -> User:
    return _user_of_certificate(x509.load_pem_x509_certificate(pem))


def _user_of_certificate(certificate: x509.Certificate) -> User:
    subject = certificate.subject
    names = [str(attribute.value) for attribute in subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    if not names or not names[0]:
        raise Unauthorized("the client certificate has no common name, so it names no user")
    groups = [str(attribute.value) for attribute in subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)]
    extra = {"authentication.kubernetes.io/credential-id": (f"X509SHA256={certificate.fingerprint(SHA256()).hex()}",)}
    valid_from_s = certificate.not_valid_before_utc.timestamp()
    return User(names[0], (*groups, AUTHENTICATED), extra=extra, valid_from_s=valid_from_s)
