"""Build the DNS Service, StorageClass and IngressClass that a knarr cluster starts with.

This module is pure (it does no I/O).
"""

from knarr.control.api.networking import ingress
from knarr.control.api.storage.claims import DEFAULT_CLASS, NODE_DISK
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
from knarr.protos.k8s.networking_v1_pb2 import IngressClass
from knarr.protos.k8s.storage_v1_pb2 import StorageClass


def dns_service(ip: str) -> Service:
    """The service of the cluster DNS. It has no selector, because every node's proxy serves DNS at its address."""
    service = Service()
    service.metadata.name, service.metadata.namespace = "kube-dns", "kube-system"
    service.metadata.labels.update({"k8s-app": "kube-dns", "kubernetes.io/name": "CoreDNS"})
    service.spec.clusterIP = ip
    for name, protocol in (("dns", "UDP"), ("dns-tcp", "TCP")):
        service.spec.ports.add(name=name, port=53, protocol=protocol)
    return service


def storage_class() -> StorageClass:
    """Build the default StorageClass, which creates each volume on the node where the claim's first pod runs."""
    standard = StorageClass(provisioner=NODE_DISK, reclaimPolicy="Delete", volumeBindingMode="WaitForFirstConsumer")
    standard.metadata.name = "standard"
    standard.metadata.annotations[DEFAULT_CLASS] = "true"
    return standard


def ingress_class() -> IngressClass:
    """The default ingress class, which the proxies serve."""
    annotations = {ingress.DEFAULT_CLASS: "true"}
    return IngressClass(
        metadata=ObjectMeta(name=ingress.CLASS, annotations=annotations), spec={"controller": ingress.CONTROLLER}
    )
