"""Watch the Services and controllers whose pods are spread by default."""

from typing import Any

from knarr.control.api.formats.selectors import Selector
from knarr.control.client import Client, Informer
from knarr.control.scheduler.topology_spread import default_selector
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core


class Workloads:
    """Finds the Services and the controller of a pod. The caller runs the ``informers``."""

    def __init__(self, client: Client) -> None:
        self._services: Informer[core.Service] = Informer(client, core.Service)
        self._services.add_index("label", _first_selected_label)
        self._controllers: dict[str, Informer[Any]] = {
            "replicationcontrollers": Informer(client, core.ReplicationController),
            "replicasets": Informer(client, apps.ReplicaSet),
            "statefulsets": Informer(client, apps.StatefulSet),
        }
        self.informers: tuple[Informer[Any], ...] = (self._services, *self._controllers.values())

    def spread_selector(self, pod: core.Pod) -> Selector:
        """Return the selector of the pod's default spread constraints."""
        labels = (f"{pod.metadata.namespace}/{key}={value}" for key, value in pod.metadata.labels.items())
        services = (service for label in labels for service in self._services.by_index("label", label))
        return default_selector(pod, services, lambda plural, key: self._controllers[plural].get(key))


def _first_selected_label(service: core.Service) -> list[str]:
    """Return the index key of a Service. One label is enough, because its pods have all labels of its selector."""
    return [f"{service.metadata.namespace}/{key}={value}" for key, value in sorted(service.spec.selector.items())[:1]]
