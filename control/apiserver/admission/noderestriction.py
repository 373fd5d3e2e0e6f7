"""NodeRestriction: a node may write only its own objects, and cannot attract other pods or gain permissions.

Source: Kubernetes' reference "Admission Control in Kubernetes", NodeRestriction.
"""

import time
from collections.abc import Callable, Iterator
from typing import Any

from cryptography import x509

from knarr.control.api import meta
from knarr.control.api.cluster import nodes
from knarr.control.api.errors import forbidden
from knarr.control.api.kinds import by_name
from knarr.control.api.pods import references
from knarr.control.api.pods.staticpods import MIRROR, is_mirror
from knarr.control.api.security import nodecertificates, revocations
from knarr.control.api.storage import claims
from knarr.control.apiserver.auth.authorization import is_allowed
from knarr.control.apiserver.auth.node_authorizer import volumes_of
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.core_v1_pb2 import Pod

NODES = by_name("nodes")
CLAIMS = by_name("persistentvolumeclaims")
DRIVERS = by_name("csidrivers")
PODS = by_name("pods")
ACCOUNTS = by_name("serviceaccounts")

OWN_LABELS = frozenset(
    {
        *("kubernetes.io/hostname", "kubernetes.io/os", "kubernetes.io/arch"),
        *("beta.kubernetes.io/os", "beta.kubernetes.io/arch", "beta.kubernetes.io/instance-type"),
        *("topology.kubernetes.io/zone", "topology.kubernetes.io/region"),
        *("failure-domain.beta.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/region"),
    }
)
OWN_DOMAINS = (".kubelet.kubernetes.io", ".node.kubernetes.io")
"""The subdomains of kubernetes.io in which a node may set any label on itself, in addition to ``OWN_LABELS``."""
ANY_POD_VERB = "request-serviceaccounts-podcertificate-signer"
"""The RBAC verb that lets a node request a certificate for a pod even if none of the pod's volumes uses that signer."""
RESIZE_STATUS = ("capacity", "conditions", "allocatedResources", "allocatedResourceStatuses")
"""The fields of a claim's status that a node writes when it has enlarged the volume."""


def restrict_node(request: Request, feed: Feed) -> None:
    """If the user is a node, reject writes that it is not allowed to make. Raises Forbidden."""
    node = request.user.node
    check = CHECKS.get(request.kind.native)
    if node and check and (reason := next(check(node, request, feed), "")):
        raise forbidden(request.kind, request.name, f'node "{node}" {reason}')


def _own_name(node: str, request: Request, feed: Feed) -> Iterator[str]:
    if request.name != node:
        yield f"may write only the {request.kind.kind} with its own name"


def _lease(node: str, request: Request, feed: Feed) -> Iterator[str]:
    if (request.namespace, request.name) not in ((nodes.LEASE_NAMESPACE, node), nodes.UPGRADE_LEASE):
        yield "may write only the Lease with its own name, and the upgrade Lease"


def _node(node: str, request: Request, feed: Feed) -> Iterator[str]:
    yield from _own_name(node, request, feed)
    new, old = request.obj, request.old or core.Node()
    if new is None:
        yield "may not delete itself, since it would re-register without its taints: ask an administrator"
        return
    if request.old is not None and new.spec.taints != old.spec.taints:
        yield "is not allowed to modify taints"
    if request.old is not None and new.metadata.ownerReferences != old.metadata.ownerReferences:
        yield "is not allowed to modify ownerReferences"
    changed = {key for key, _ in set(new.metadata.labels.items()) ^ set(old.metadata.labels.items())}
    if reserved := sorted(filter(is_reserved, changed)):
        yield f"is not allowed to modify labels: {', '.join(reserved)}; an administrator sets them"
    has_returned = request.old is None and revocations.has_returned(request.user.valid_from_s, time.time())
    if has_returned or revocations.RETURNED in old.metadata.annotations:
        new.metadata.annotations[revocations.RETURNED] = "true"


def is_reserved(label: str) -> bool:
    """Return whether only administrators may set the label on a node."""
    domain = "." + label.rpartition("/")[0]
    is_kubernetes = domain.endswith((".kubernetes.io", ".k8s.io"))
    return is_kubernetes and label not in OWN_LABELS and not domain.endswith(OWN_DOMAINS)


def _pod(node: str, request: Request, feed: Feed) -> Iterator[str]:
    new: Any = request.obj
    old = request.old
    if (old or new).spec.nodeName != node:
        yield "may write only pods that run on it"
    if old is None:
        yield from _mirror(node, new, feed)
    elif new is not None:
        if request.subresource != "status":
            yield "may change only the status of its pods"
        if new.metadata.labels != old.metadata.labels:
            yield "cannot update labels through pod status"
        if is_mirror(new) != is_mirror(old) or references.of_pod(new) != references.of_pod(old):
            yield "cannot update the claims of a pod or its mirror annotation"


def _mirror(node: str, pod: Pod, feed: Feed) -> Iterator[str]:
    if not is_mirror(pod):
        yield f"can only create mirror pods, which have the annotation {MIRROR}"
    node_object = feed.cache(NODES).get(key_of(NODES, "", node))
    owners = [
        (owner.apiVersion, owner.kind, owner.name, owner.uid, owner.controller, owner.blockOwnerDeletion)
        for owner in pod.metadata.ownerReferences
    ]
    if node_object is None or owners != [("v1", "Node", node, node_object.metadata.uid, True, False)]:
        yield "can only create pods whose one owner reference is the node itself, as their controller"
    sources = [volume.volumeSource for volume in pod.spec.volumes]
    referenced = sorted({plural for plural, _ in references.of_pod(pod)})
    referenced += ["tokens"] if audiences_in(pod) else []
    referenced += ["resourceclaims"] if pod.spec.resourceClaims else []
    referenced += ["csidrivers"] if any(source.HasField("csi") for source in sources) else []
    parts = [part for source in sources for part in source.projected.sources]
    referenced += ["clustertrustbundles"] if any(part.HasField("clusterTrustBundle") for part in parts) else []
    referenced += ["podcertificates"] if any(part.HasField("podCertificate") for part in parts) else []
    if referenced:
        yield f"can not create pods that reference {referenced[0]}"


def _claim(node: str, request: Request, feed: Feed) -> Iterator[str]:
    if request.subresource != "status":
        yield "may change only the status of claims"
    new, old = meta.copy_of(request.obj), meta.copy_of(request.old)
    for claim in (new, old):
        claim.metadata.ClearField("managedFields")
        for field in RESIZE_STATUS:
            claim.status.ClearField(field)
    if not meta.equal(new, old):
        yield f"may change only these fields of a claim's status: {', '.join(RESIZE_STATUS)}"


def _volume(node: str, request: Request, feed: Feed) -> Iterator[str]:
    """Yield the reasons to reject a node's write to a PersistentVolume.

    A node may provision volumes only on its own disk.
    """
    volume: Any = request.old or request.obj
    if claims.node_of(volume) != node:
        yield f"may write only volumes of {claims.NODE_DISK} on its own disk"
    if request.old is not None:
        if request.obj is not None or volume.status.phase != "Released":
            yield "may only delete a volume, after it is released"
        return
    claim_ref = volume.spec.claimRef
    claim = feed.cache(CLAIMS).get(key_of(CLAIMS, claim_ref.namespace, claim_ref.name))
    if claim is None or claim.metadata.uid != claim_ref.uid or claims.selected_node(claim) != node:
        yield "may create volumes only for claims that the scheduler has assigned to it"


def _slice(node: str, request: Request, feed: Feed) -> Iterator[str]:
    if any(obj is not None and obj.spec.nodeName != node for obj in (request.obj, request.old)):
        yield "may write only slices with its own spec.nodeName"


def _certificate_request(node: str, request: Request, feed: Feed) -> Iterator[str]:
    csr = request.obj
    if csr is None or csr.spec.signerName not in (nodecertificates.CLIENT, nodecertificates.SERVING):
        return
    try:
        subject = x509.load_pem_x509_csr(csr.spec.request).subject
    except ValueError, TypeError:  # validation reports it
        return
    if [attribute.value for attribute in subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)] != [
        request.user.name
    ]:
        yield f"can only create a node CSR with CN={request.user.name}"


def _pod_certificate_request(node: str, request: Request, feed: Feed) -> Iterator[str]:
    """Yield the reasons to reject a node's PodCertificateRequest.

    Signers trust the pod, service account and node that a request names, so all three are verified here.
    """
    if request.verb != "create":
        yield "may only create PodCertificateRequests"
        return
    spec = request.obj.spec
    pod = feed.cache(PODS).get(key_of(PODS, request.namespace, spec.podName))
    if pod is None or (spec.nodeName, pod.spec.nodeName) != (node, node) or is_mirror(pod):
        yield "may request certificates only for pods that are bound to it, and not for mirror pods"
        return
    if spec.serviceAccountName != pod.spec.serviceAccountName:
        yield f'may request certificates only for the pod\'s service account "{pod.spec.serviceAccountName}"'
    for kind, name, uid in (
        (PODS, spec.podName, spec.podUID),
        (ACCOUNTS, spec.serviceAccountName, spec.serviceAccountUID),
        (NODES, node, spec.nodeUID),
    ):
        current = feed.cache(kind).get(key_of(kind, request.namespace, name))
        if current is None or current.metadata.uid != uid:
            yield f'named the UID "{uid}", which is not that of {kind.singular} "{name}"'
    parts = (part for volume in pod.spec.volumes for part in volume.volumeSource.projected.sources)
    signers = {part.podCertificate.signerName for part in parts if part.HasField("podCertificate")}
    resource = spec.signerName.replace("/", ":")
    exception = Attributes(ANY_POD_VERB, resource, request.kind.group, request.namespace, spec.serviceAccountName)
    if spec.signerName not in signers and not is_allowed(request.user, exception, feed):
        yield f'may not request a certificate of signer "{spec.signerName}", because no volume of the pod asks for it'


CHECKS: dict[str, Callable[[str, Request, Feed], Iterator[str]]] = {
    "Node": _node,
    "Pod": _pod,
    "Lease": _lease,
    "CSINode": _own_name,
    "PersistentVolumeClaim": _claim,
    "PersistentVolume": _volume,
    "ResourceSlice": _slice,
    "CertificateSigningRequest": _certificate_request,
    "PodCertificateRequest": _pod_certificate_request,
}
"""For each kind, a function that yields reasons to reject a write. Only the first reason is used."""


def audiences_in(pod: core.Pod) -> set[str]:
    """Return the audiences of the tokens that a pod mounts. An empty string means the API server."""
    parts = (part for volume in pod.spec.volumes for part in volume.volumeSource.projected.sources)
    return {part.serviceAccountToken.audience for part in parts if part.HasField("serviceAccountToken")}


def audiences_for(pod: core.Pod, feed: Feed) -> set[str]:
    """Return the token audiences that the pod or its CSI drivers ask for, which the pod's node may request."""
    used = {name for plural, name in references.of_pod(pod) if plural == CLAIMS.plural}
    names = {volume.volumeSource.csi.driver for volume in pod.spec.volumes} | {
        volume.spec.persistentVolumeSource.csi.driver
        for volume in volumes_of(pod.spec.nodeName, feed)
        if volume.spec.claimRef.namespace == pod.metadata.namespace and volume.spec.claimRef.name in used
    }
    drivers = filter(None, (feed.cache(DRIVERS).get(key_of(DRIVERS, "", name)) for name in names))
    return audiences_in(pod) | {
        token_request.audience for driver in drivers for token_request in driver.spec.tokenRequests
    }
