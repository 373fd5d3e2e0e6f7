"""Admission control for the API group certificates.k8s.io.

This module records who requests a certificate, and checks the permissions ``approve``, ``sign`` and ``attest``. It
follows the page "Certificates and Certificate Signing Requests" in the Kubernetes documentation.
"""

from cryptography import x509
from cryptography.x509.oid import NameOID

from knarr.control.api import meta
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.errors import forbidden, invalid
from knarr.control.api.formats import times
from knarr.control.api.validation.certificates import APPROVED, DENIED
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.identity import MASTERS, User
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.control.apiserver.store.feed import Feed
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest

CLIENT = "kubernetes.io/kube-apiserver-client"
"""The name of the signer for client certificates that authenticate users."""


def admit_certificate_request(request: Request, feed: Feed) -> None:
    """Record the requester in a new CSR, and allow approval or denial only through the ``approval`` subresource."""
    if request.kind.native != "CertificateSigningRequest" or request.obj is None:
        return
    if request.verb == "create":
        _record_user(request.obj, request.user)
    elif request.subresource and request.old is not None:
        _set_times(request.obj, request.old)
        if request.subresource == "status" and _decisions(request.obj) != _decisions(request.old):
            raise forbidden(request.kind, request.name, "only the subresource approval may approve or deny")


def restrict_subject(request: Request, feed: Feed) -> None:
    """Reject a CSR for a client certificate of system:masters."""
    is_new = request.kind.native == "CertificateSigningRequest" and request.verb == "create"
    if is_new and request.obj.spec.signerName == CLIENT and MASTERS in _groups(request.obj):
        raise forbidden(request.kind, request.name, f"use of {CLIENT} signer with {MASTERS} group is not allowed")


def authorize_signer(subresource: str, verb: str, request: Request, feed: Feed) -> None:
    """Reject a change to a CSR's ``subresource`` unless the user has the permission ``verb`` on the CSR's signer."""
    if (request.kind.native, request.subresource) != ("CertificateSigningRequest", subresource):
        return
    signer = request.old.spec.signerName
    if request.obj.status != request.old.status and not _is_authorized(verb, signer, request, feed):
        raise forbidden(request.kind, request.name, f'user not permitted to {verb} requests with signerName "{signer}"')


def authorize_pod_signer(request: Request, feed: Feed) -> None:
    """Reject a change to a PodCertificateRequest's status unless the user has the ``sign`` permission on the signer."""
    if (request.kind.native, request.subresource) != ("PodCertificateRequest", "status"):
        return
    signer = request.old.spec.signerName
    if request.obj.status != request.old.status and not _is_authorized("sign", signer, request, feed):
        errors = FieldErrors()
        errors.forbidden(
            "spec.signerName", f'User "{request.user.name}" is not permitted to "sign" for signer "{signer}"'
        )
        raise invalid(request.kind, request.name, errors.causes)


def authorize_attester(request: Request, feed: Feed) -> None:
    """Reject a write to a signer's ClusterTrustBundle unless the user has the permission ``attest`` on the signer."""
    if request.kind.native != "ClusterTrustBundle" or request.obj is None or not request.obj.spec.signerName:
        return
    if request.old is not None and _differs_only_for_collector(request.obj, request.old):
        return
    signer = request.obj.spec.signerName
    if not _is_authorized("attest", signer, request, feed):
        raise forbidden(request.kind, request.name, f'user not permitted to attest for signerName "{signer}"')


def _differs_only_for_collector(new: meta.ApiObject, old: meta.ApiObject) -> bool:
    """Whether an update changes nothing except the metadata fields that the garbage collector writes."""
    new, old = meta.copy_of(new), meta.copy_of(old)
    for name in ("ownerReferences", "finalizers", "managedFields"):
        new.metadata.ClearField(name)
        old.metadata.ClearField(name)
    return meta.equal(new, old)


def _record_user(obj: CertificateSigningRequest, user: User) -> None:
    """Record the requesting user in the spec."""
    info = user.info()
    for name in ("username", "uid", "groups", "extra"):
        obj.spec.ClearField(name)
    obj.spec.username = info.username
    obj.spec.uid = info.uid
    obj.spec.groups.extend(info.groups)
    for name, values in info.extra.items():
        obj.spec.extra[name].items.extend(values.items)


def _groups(obj: CertificateSigningRequest) -> set[str]:
    """Return the groups in the CSR's subject, or an empty set if the CSR cannot be parsed."""
    try:
        subject = x509.load_pem_x509_csr(obj.spec.request).subject
    except ValueError, TypeError:
        return set()
    return {str(attribute.value) for attribute in subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)}


def _decisions(obj: CertificateSigningRequest) -> set[str]:
    return {condition.type for condition in obj.status.conditions} & {APPROVED, DENIED}


def _set_times(new: CertificateSigningRequest, old: CertificateSigningRequest) -> None:
    """Fill in the missing timestamps of the CSR's conditions."""
    before = {condition.type: condition for condition in old.status.conditions}
    for condition in new.status.conditions:
        if not condition.lastUpdateTime.seconds:
            condition.lastUpdateTime.CopyFrom(times.now())
        if not condition.lastTransitionTime.seconds:
            previous = before.get(condition.type)
            is_new = previous is None or previous.status != condition.status or not previous.lastTransitionTime.seconds
            condition.lastTransitionTime.CopyFrom(times.now() if is_new else before[condition.type].lastTransitionTime)


def _is_authorized(verb: str, signer: str, request: Request, feed: Feed) -> bool:
    """Whether the user has the permission ``verb`` on the signer, or on all signers in the signer's domain."""
    names = (signer, f"{signer.partition('/')[0]}/*")
    group = request.kind.group
    return any(is_allowed(request.user, Attributes(verb, "signers", group, "", name), feed) for name in names)
