"""Deploys a ``ctl dev`` project to pods in the local cluster.

Changed files are normally copied into running containers with ``tar``, which is fastest. Alternatively, the pods are
replaced using an image that contains the files (see ``snapshot.py``). That happens when a restart is requested, when
``tar`` fails, or when a new container lacks previously synced files.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from knarr.control.api.serialization.documents import Document
from knarr.control.client import errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.charts import hook_events
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.dev.plan.needs import API, describe
from knarr.ctl.dev.plan.plan import Plan, Request, make_plan
from knarr.ctl.dev.project.charts import PreviewError
from knarr.ctl.dev.project.documents import chart_of, key_of, template_of
from knarr.ctl.dev.project.questions import Question, format_problems
from knarr.ctl.dev.project.selection import providers
from knarr.ctl.dev.targets.pods.deployer import Deployer, admit, objects_of
from knarr.ctl.dev.targets.pods.helm.releases import Progress
from knarr.ctl.dev.targets.pods.host_paths import HostPathNotes
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.pod_states import running_ids
from knarr.ctl.dev.targets.pods.report import Reporter
from knarr.ctl.dev.targets.pods.skaffold.steps import SkaffoldSteps
from knarr.ctl.dev.targets.pods.supplies import (
    add_missing_password,
    can_supply,
    check_needs,
    report_apis,
    report_released_volumes,
)
from knarr.ctl.dev.targets.pods.sync import Replica, Syncer
from knarr.ctl.dev.targets.pods.tracker import PodContainer, Pods
from knarr.ctl.dev.targets.pods.versions import Versions
from knarr.ctl.dev.targets.status import ServiceStatus, State, exposed_ports
from knarr.ctl.local.state.settings_file import read_settings
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.model import Hook, Service
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.images import image_config
from knarr.ctl.projects.watch.loop import Loop, NeedsRebuild, Overlays
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.rules import has_sync_rules
from knarr.ctl.projects.watch.shared import note_host_paths
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import run_blocking


class PodTarget:
    """The deployment target that runs a project as Kubernetes pods."""

    keeps_files = False

    def __init__(self, context: Context, objects: Objects, request: Request, loop: Loop) -> None:
        self._context = context
        self._host_paths = HostPathNotes(context.layout.host_paths)
        self._objects = objects
        self._request = request
        self._loop = loop
        self._pods = Pods(context, objects.project, loop.wake)
        self._versions = Versions(context, loop, objects.project)
        self._deployer = Deployer(objects, self._pods, loop.images, self._versions)
        self._syncer = Syncer(self._pods)
        runtimes = [context.ensure_runtime(), *context.neighbors()]
        self._reporter = Reporter(context, objects.client, self._pods, runtimes, self._find_exposed)
        self._reported: Progress | None = None
        self._skaffold = SkaffoldSteps(context, loop, self._pods, self)
        self.extension: Extension = self._skaffold
        self.logs = self._pods.lines

    @property
    def is_deployed(self) -> bool:
        """Whether a plan has been applied during this run."""
        return self._deployer.applied is not None

    def load(self, sources: set[Path]) -> Project:
        """Load the project, create a new plan, and warn about missing dependencies."""
        with KindDiscovery(self._context):
            self._plan = self._make_plan(sources)
            report_apis(self._plan)
        self._warn_about_needs()
        application = self._plan.application
        for document in filter(template_of, application.documents):
            self.logs.add_source(key_of(document).name)
        note_host_paths((key_of(item).name, template_of(item) or {}) for item in application.documents)
        self._host_paths.watch(application.documents)
        self._skaffold.configure(application)
        return application.project

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """Deploy the current plan with the latest images. Services in ``held`` are still waiting for a build."""
        project = self._plan.project
        if rebuilt is None:
            run_blocking(admit(self._objects, self._plan, self._request))
            self._versions.keep_only(held)
        self._deployer.prepare(self._plan, held, checks_all=rebuilt is None)
        for name, service in project.services.items():
            if name in held or (rebuilt is not None and name not in rebuilt):
                continue
            synced_paths = self._syncer.synced_paths(self._replicas(name))
            if synced_paths - overlays[name].entries.keys():
                self._versions.count_restart(name)  # the image may be the same as before
            is_built = full_name(project.image_of(name)) in self._loop.pinned
            if is_built or "develop" in service:
                self._update_version(name, overlays[name])
        self._apply()

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """Copy changed files into a service's containers, or replace its pods if necessary."""
        if name not in self._versions.current():
            return  # the deployment has failed, and is tried again next
        replicas = self._replicas(name)
        overlay = overlays[name]
        if restart:
            self._replace_pods(name, overlay)
        elif not replicas or not all(replica.id for replica in replicas):
            self._replace_pods(name, overlay, "a container is not running")
        elif self._update_replicas(name, replicas, overlay, hooks):
            self._update_references(name, overlay)

    def poll(self, overlays: Overlays) -> None:
        """Sync newly started containers, continue pending deployments, and report status changes."""
        if self._pods.error:
            raise self._pods.error.with_traceback(None)
        self._host_paths.poll()
        self._syncer.forget_removed()
        delays = self._loop.delays()
        for name in self._versions.current():
            if name in delays:
                continue  # a replacement of its pods would get a newer image
            started = [replica for replica in self._replicas(name) if self._syncer.is_new(replica)]
            if started:
                self._update_replicas(name, started, overlays[name], overlays[name].hooks)
        self._deployer.apply_postponed()
        if self._deployer.plan is self._plan:
            self._poll_deployer()
        delayed_objects = objects_of(self._plan.application, delays)
        outdated = {key_of(document).name for document in delayed_objects}
        outdated |= self._deployer.releases.undeployed()
        self._reporter.poll(outdated)

    def statuses(self) -> list[ServiceStatus]:
        """Return the status of each workload, including workloads that are not deployed yet."""
        application = self._plan.application
        reported = {service.key: service for service in self._reporter.statuses()}
        is_behind = self._is_behind()
        undeployed = self._deployer.releases.undeployed()
        failed = self._deployer.releases.failed() if self._loop.error else set()
        statuses: list[ServiceStatus] = []
        for document in filter(template_of, application.documents):
            key = key_of(document)
            images = sorted(providers(application, [document]))
            if key in reported:
                status = replace(reported.pop(key), images=images)
                if key.name in failed and status.state is not State.FAILED:
                    status.fail(f"not deployed: {self._loop.error.removeprefix('error: ')}")
                elif status.is_settled and (is_behind or key.name in undeployed):
                    status.wait("waiting for the deployment")
                statuses.append(status)
            elif self._will_be_deployed(document, images):
                statuses.append(ServiceStatus(key.name, images=images, workload=key))
        statuses += reported.values()  # an upgrade may render other workloads than the preview has
        return statuses

    def intercept_arguments(self, name: str) -> list[str]:
        """Return the ``ctl intercept`` arguments for a workload, or an empty list if it has no current pod."""
        if self._is_behind():
            return []
        for workload in self._deployer.workloads:
            key = workload.key
            if key.name == name and self._pods.of_revision(workload.revision):
                return [f"--namespace={key.namespace}", f"{key.kind.lower()}/{name}"]
        return []

    def restart(self, overlays: Overlays, names: Collection[str]) -> None:
        """Replace the pods of the named workloads."""
        services = []
        for workload in self._deployer.workloads:
            if workload.key.name not in names:
                continue
            if workload.slots:
                services += [slot.service for slot in workload.slots]
            elif workload.key.kind not in ("Pod", "Job"):  # their pods would not come back
                report_progress(f"Restarting {workload.key.name}")
                for pod in self._pods.of_revision(workload.revision):
                    run_blocking(self._objects.client.delete(Pod, pod.metadata.name, pod.metadata.namespace))
        for service in dict.fromkeys(services):
            self._replace_pods(service, overlays[service])

    def retry(self, names: Collection[str]) -> None:
        """Do nothing, because the kubelet already retries image pulls and container starts."""

    def remove_unused_images(self) -> None:
        """Remove old image builds that no workload uses."""
        with suppress(errors.ApiError):  # the cluster is stopped, so what it uses is not known
            used = run_blocking(self._objects.client.workload_images())
            self._versions.remove_unused_images(used)

    def leave(self, overlays: Overlays) -> None:
        """Stop Helm and the watch of the pods, and warn about synced files that a pod restart would lose."""
        self._deployer.releases.close()
        self._pods.close()
        versions = self._versions
        names = [name for name in versions.current() if overlays[name].missing_from(versions.snapshot_of(name))]
        if names:
            report_progress(f"Synced files of {', '.join(names)} are not in the image: a restarted pod will lose them.")

    def is_ready(self) -> bool:
        """Whether all workloads are ready or have completed."""
        if not self._deployer.releases.is_deployed:
            return False
        return all(status.is_settled for status in self.statuses())

    def running_containers(self, service: str) -> list[PodContainer]:
        """Return a service's running containers, or all running containers if ``service`` is empty."""
        if service:
            running = [replica for replica in self._replicas(service) if replica.id]
            return [PodContainer(replica.pod, replica.slot.container) for replica in running]
        return [PodContainer(pod, name) for pod in self._pods.all() for name in running_ids(pod)]

    def _make_plan(self, sources: set[Path]) -> Plan:
        while True:
            try:
                return make_plan(self._request, sources, self._skaffold.run_render_hooks)
            except PreviewError as err:
                if not run_blocking(add_missing_password(self._objects, err.namespace, err)):
                    raise

    def _warn_about_needs(self) -> None:
        run_blocking(report_released_volumes(self._objects, self._plan))
        has_node_files = read_settings(self._context.layout).node_files
        needs = run_blocking(check_needs(self._objects, has_node_files, self._plan))
        needs = [need for need in needs if not can_supply(need, self._request.selection.object_values)]
        problems = [Question(describe(need), "") for need in needs if need.key.kind != API]
        if problems:
            warn(format_problems(problems, "the project needs more to run:"))

    def _find_exposed(self, pod: Pod) -> set[int]:
        """Return the ports that a pod's images expose."""
        ports: set[int] = set()
        for container in pod.spec.containers:
            # Any image may be the project's own, so treat each container as a service with a build.
            service = Service(build={"context": "."}, command=[*container.command, *container.args])
            config = image_config(self._context.runtime_endpoint, container.image).get("config") or {}
            ports |= exposed_ports(service, config.get("ExposedPorts") or ())
        return ports

    def _is_behind(self) -> bool:
        """Whether the current plan has not been applied to the cluster yet."""
        return self._deployer.plan is not self._plan or self._deployer.needs_check

    def _will_be_deployed(self, document: Document, images: Collection[str]) -> bool:
        """Return whether a workload that is not tracked yet is still waiting to be deployed."""
        if chart_of(document) and hook_events(document):
            return False
        if self._deployer.needs_check or not self.is_deployed:
            return True
        return any(image in self._deployer.held for image in images)

    def _replicas(self, name: str) -> list[Replica]:
        return [*self._syncer.find_replicas(self._deployer.workloads, name)]

    def _update_replicas(self, name: str, replicas: Sequence[Replica], overlay: Overlay, hooks: Sequence[Hook]) -> bool:
        """Sync files into a service's containers. Return False if the pods had to be replaced instead."""
        snapshot = self._versions.snapshot_of(name)
        problem = self._syncer.update(replicas, overlay, snapshot, hooks)
        if problem:
            self._replace_pods(name, overlay, problem)
        return not problem

    def _update_references(self, name: str, overlay: Overlay) -> None:
        """If an operator or a CronJob uses a service's image, build and deploy an image with the synced files."""
        if any(name in services for services in self._plan.application.references.values()):
            _require_no_deletion(name, overlay)
            self._versions.update_synced_image(self._plan.project, name, overlay)
            self._apply()

    def _replace_pods(self, name: str, overlay: Overlay, reason: str = "") -> None:
        suffix = f": {reason}" if reason else ""
        report_progress(f"Restarting {name} with the current files{suffix}")
        self._versions.count_restart(name)
        _require_no_deletion(name, overlay)
        self._update_version(name, overlay)
        self._apply()

    def _update_version(self, name: str, overlay: Overlay) -> None:
        project = self._plan.project
        is_synced = has_sync_rules(project, name) or self._skaffold.has_sync_rules(name)
        self._versions.update(project, name, overlay, is_synced)

    def _apply(self) -> None:
        """Apply the current plan, unless a newer plan is about to be deployed anyway."""
        if self._deployer.plan is self._plan and self._deployer.apply():
            self._update_reporter()

    def _poll_deployer(self) -> None:
        is_building = bool(self._loop.builder.in_progress)
        failures = self._deployer.releases.poll(is_building)
        if failures:
            self._loop.fail_deployment("\n".join(failures))
        if self._deployer.progress() != self._reported:
            self._update_reporter()

    def _update_reporter(self) -> None:
        progress = self._deployer.progress()
        self._reported = progress
        self._reporter.expect(progress.workloads, progress.documents)
        self._reporter.expect_waiting(progress.waiting)


def _require_no_deletion(name: str, overlay: Overlay) -> None:
    """Raise NeedsRebuild if files must be deleted from the image, which a COPY layer cannot do."""
    if any(entry.needs_build for entry in overlay.entries.values()):
        raise NeedsRebuild(name, "files were deleted")
