"""Lists, stops and removes the pods of a Compose project that ``ctl dev`` has deployed."""

import time
from collections import Counter
from collections.abc import Collection, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, NoReturn

from knarr.control.api.meta import is_deleting
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import Client
from knarr.ctl.client.advice import suggest, why_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.lookup import forwarder_report_dir
from knarr.ctl.dev.plan.placement import PODS
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets.pods.objects.objects import DELETION_S, Objects
from knarr.ctl.dev.targets.pods.objects.rules import has_data
from knarr.ctl.dev.targets.pods.pod_states import has_completed
from knarr.ctl.dev.targets.pods.tracker import workload_name
from knarr.ctl.docker.compose.pods.choice import Copy
from knarr.ctl.docker.compose.pods.containers import PodContainer
from knarr.ctl.docker.compose.pods.manifests import removable_claims
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_detail
from knarr.linux.host_access import LOWEST_PORT
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim, Pod
from knarr.rpc.blocking_client import run_blocking
lazy from knarr.ctl.dev.targets import down

POLL_S = 0.1


class PodProject:
    """A Compose project on pods. The methods raise CtlError and ApiError."""

    def __init__(self, context: Context, client: Client, copy: Copy, is_unambiguous: bool = False) -> None:
        self.context = context
        self.client = client
        self.copy = copy
        self.is_unambiguous = is_unambiguous
        """Whether the user must mean these pods, and not the same project on the engine or in another namespace."""

    @cached_property
    def objects(self) -> Objects:
        """Creates and deletes objects on behalf of the project."""
        if not self.copy.mark.has_identity(self.copy.namespace):
            self.refuse(f"An earlier version of knarr has deployed it, so run '{self.copy.dev_command}' first")
        return Objects(self.client, self.copy.mark.project, self.copy.origin)

    def refuse(self, advice: str) -> NoReturn:
        """Raise CtlError because a command does not work on pods. ``advice`` tells the user what to run instead."""
        copy = self.copy
        subject = "has deployed the project" if copy.is_deployed else "has kept the volumes of the project"
        place = f", from {copy.mark.directory}" if copy.mark.origin and copy.mark.directory != Path.cwd() else ""
        fail(
            f"nothing was changed, because 'ctl dev' {subject} {copy.name} on pods{place}.\n{advice}.\n"
            "For a second copy with separate data, use 'ctl compose --run-on engine'."
        )

    def find_all(self, kind: Any) -> list[Any]:
        """Return the project's objects of one kind, including those that are being deleted."""
        selector = f"{PROJECT}={self.copy.mark.project}"
        return list(run_blocking(self.client.list(kind, self.copy.namespace, label_selector=selector)).items)

    def workloads(self) -> dict[str, Deployment | Job]:
        """Return the project's Deployments and Jobs by name."""
        found = [*self.find_all(Deployment), *self.find_all(Job)]
        return {obj.metadata.name: obj for obj in found if not is_deleting(obj)}

    def pods_of(self, service: str) -> list[Pod]:
        """Return a service's replicas, including those that are being deleted."""
        return [pod for pod in self.find_all(Pod) if workload_name(pod) == object_name(service)]

    def containers(self, services: Collection[str] = ()) -> list[PodContainer]:
        """Return the project's containers. ``services`` lists the service names as spelled in the Compose file."""
        return self.to_containers(self.find_all(Pod), services)

    def to_containers(self, pods: Sequence[Pod], services: Collection[str]) -> list[PodContainer]:
        """Describe pods as containers. The newest replica comes first, since older ones may run outdated code."""
        spellings = {object_name(name): name for name in services}
        lowest_port = int(LOWEST_PORT.read_text()) if forwarder_report_dir(self.context.layout.state_dir) else 0
        counts: Counter[str] = Counter()
        containers = []
        for pod in sorted(pods, key=lambda pod: (-pod.metadata.creationTimestamp.seconds, pod.metadata.name)):
            if is_deleting(pod):
                continue
            service = pod.spec.containers[0].name
            counts[workload_name(pod)] += 1
            found = {
                labels.PROJECT: self.copy.name if self.copy.namespace == "default" else self.copy.full_name,
                labels.SERVICE: spellings.get(service, service),
                labels.NUMBER: str(counts[workload_name(pod)]),
                labels.ONE_OFF: pod.metadata.labels.get(labels.ONE_OFF, "False"),
            }
            containers.append(PodContainer(pod, found, lowest_port))
        return sorted(containers, key=lambda container: (container.service, container.number))

    def deployments(self, project: Project | None, names: Sequence[str]) -> list[Deployment]:
        """Return the Deployments of the named services, or by default those of all active services."""
        workloads = self.workloads()
        for name in names:
            if not isinstance(workloads.get(object_name(name)), Deployment):
                command = suggest(f"ctl compose run {name}")
                self.refuse(f"The service {name} has no Deployment there. To run it once, use '{command}'")
        selected = {object_name(name) for name in names or (project.services if project else workloads)}
        return [obj for name, obj in workloads.items() if name in selected and isinstance(obj, Deployment)]

    def scale(self, name: str, replicas: int) -> None:
        """Set the number of pods of a Deployment."""
        run_blocking(self.client.patch(Deployment, name, {"spec": {"replicas": replicas}}, self.copy.namespace))

    def require_no_containers(self, deployments: Sequence[Deployment], starts_again: bool) -> None:
        """Raise CtlError if any of the Deployments has replicas, and therefore containers.

        Such a service must not be stopped or restarted. Unlike a Docker container, its pod would lose the files outside
        its volumes.
        """
        if names := " ".join(item.spec.template.spec.containers[0].name for item in deployments if item.spec.replicas):
            start = f" && ctl compose start {names}" if starts_again else ""
            command = suggest(f"ctl compose rm --stop --force {names}{start}")
            self.refuse(
                "A container there cannot be stopped or started again without losing the files outside its volumes. "
                f"To {'recreate' if starts_again else 'remove'} it anyway, run '{command}'"
            )

    def exited(self, deployments: Sequence[Deployment]) -> list[Deployment]:
        """Return the Deployments whose container has exited and will not be restarted."""
        return [item for item in deployments if any(map(has_completed, self.pods_of(item.metadata.name)))]

    def remove_pods(self, deployments: Sequence[Deployment]) -> None:
        """Scale Deployments to zero, and wait until their pods have released their ports and volumes."""
        for deployment in deployments:
            self.scale(deployment.metadata.name, 0)
        for deployment in deployments:
            name = deployment.metadata.name
            deadline = time.monotonic() + deployment.spec.template.spec.terminationGracePeriodSeconds + DELETION_S
            while self.pods_of(name):
                if time.monotonic() > deadline:
                    fail(f'service "{name}" has not stopped: {self.why(f"deployment/{name}")}')
                time.sleep(POLL_S)
            report_detail(f"Service {name} Removed")

    def why(self, target: str) -> str:
        """Return the advice to run ``ctl why`` for an object such as ``deployment/web``."""
        return f"see '{why_command(target, self.copy.namespace, self.context)}'"

    def down(self, project: Project | None, names: Sequence[str], deletes_data: bool, removes_orphans: bool) -> None:
        """Delete the project like ``ctl dev --down``. Raises CtlError if that differs from what was requested."""
        dev = self.copy.dev_command
        if deletes_data and not (project and self.is_unambiguous and self._defines_all_data(project)):
            self.refuse(f"To delete it with all its volumes, run '{dev} --down --volumes --run-on pods'")
        if names:
            self.refuse(f"To remove only some services, run '{suggest('ctl compose rm --stop')} {' '.join(names)}'")
        if not project:  # a name does not prove whose project it is
            self.refuse(f"To delete it, run '{dev} --down' in its directory")
        defined = {object_name(name) for name in project.services | project.inactive}
        if not removes_orphans and (others := self.workloads().keys() - defined):
            self.refuse(f"These files do not define its service {min(others)}. To delete it all, run '{dev} --down'")
        down.take_down(self.context, self.objects, self.copy.origin, Selection(), deletes_data, PODS)

    def _defines_all_data(self, project: Project) -> bool:
        """Return whether ``compose down --volumes`` with these files would cover all the project's stored data."""
        claims = removable_claims(project, map(to_json, self.workloads().values()))
        data = filter(has_data, run_blocking(self.objects.own_objects()))
        return all(isinstance(obj, PersistentVolumeClaim) and obj.metadata.name in claims for obj in data)
