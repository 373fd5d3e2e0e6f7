"""Create one shared LoadBalancer Service for Ingresses, and report its address in each Ingress's status."""

from knarr.control.api import meta
from knarr.control.api.networking.ingress import (
    NAME,
    NAMESPACE,
    certificate_errors,
    is_served,
    missing_class_warning,
    secrets_of,
)
from knarr.control.api.networking.ingress_annotations import AccessError, access_of, ignored_annotations
from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.core_v1_pb2 import Secret, Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass, IngressLoadBalancerIngress

SERVICE = f"{NAMESPACE}/{NAME}"
PORTS = {"http": 80, "https": 443}


class IngressController(Controller):
    """Writes the address of each ingress to its status, and warns about what cannot be served."""

    name = "ingress"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self.ingresses = env.informer(Ingress)
        self.classes = env.informer(IngressClass)
        self.services = env.informer(Service)
        self.secrets = env.informer(Secret)
        self.secrets.add_handler(self._secret_changed)
        self.ingresses.add_handler(self.enqueue_object)
        self.classes.add_handler(lambda old, new: self._enqueue_all())
        self.services.add_handler(self._service_changed)

    def _service_changed(self, old: Service | None, new: Service | None) -> None:
        if any(service is not None and meta.key(service) == SERVICE for service in (old, new)):
            self._enqueue_all()

    def _secret_changed(self, old: Secret | None, new: Secret | None) -> None:
        for metadata in (secret.metadata for secret in (old, new) if secret is not None):
            for ingress in self.env.in_namespace(Ingress, metadata.namespace):
                if any(name == metadata.name for name, _ in secrets_of(ingress)):
                    self.queue.add(meta.key(ingress))

    def _enqueue_all(self) -> None:
        for ingress in self.ingresses.list():
            self.queue.add(meta.key(ingress))

    async def sync(self, key: str) -> None:
        """Bring the status of the ingress ``key`` up to date."""
        ingress = self.ingresses.get(key)
        if ingress is None:
            return
        classes = {ingress_class.metadata.name: ingress_class for ingress_class in self.classes.list()}
        is_managed = is_served(ingress, classes)
        # With an address, it is served by another controller, which may need no IngressClass.
        if (warning := missing_class_warning(ingress, classes)) and not ingress.status.loadBalancer.ingress:
            self.recorder.warning(ingress, "MissingIngressClass", warning)
        if is_managed:
            for name, problem in certificate_errors(ingress, self.secrets.get):
                message = f"Secret {name} {problem}: clients get a default certificate, or one from the local CA"
                self.recorder.warning(ingress, "MissingCertificate", message)
            self._check_annotations(ingress)
        service = self.services.get(SERVICE)
        if service is None:
            service = await self._create_service() if is_managed else Service()
        addresses = [IngressLoadBalancerIngress(ip=entry.ip) for entry in service.status.loadBalancer.ingress]
        current = [*ingress.status.loadBalancer.ingress]
        desired = (
            addresses if is_managed else [entry for entry in current if entry not in addresses]
        )  # another controller may serve it
        if current != desired:
            changed = meta.copy_of(ingress)
            del changed.status.loadBalancer.ingress[:]
            changed.status.loadBalancer.ingress.extend(desired)
            await self.client.update_status(changed)

    def _check_annotations(self, ingress: Ingress) -> None:
        try:
            access_of(ingress, self.secrets.get)
        except AccessError as err:
            self.recorder.warning(ingress, "NotServed", f"All requests get status 503: {err}")
        if ignored := "; ".join(ignored_annotations(ingress)):
            self.recorder.warning(ingress, "UnsupportedAnnotation", ignored)

    async def _create_service(self) -> Service:
        service = Service(metadata={"name": NAME, "namespace": NAMESPACE})
        service.spec.type = "LoadBalancer"
        for name, port in PORTS.items():
            service.spec.ports.add(name=name, port=port, protocol="TCP")
        try:
            return await self.create(service)
        except errors.AlreadyExists:
            return service  # the watch will show its address
