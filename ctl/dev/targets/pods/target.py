"""The cluster as the target of the edit loop.

Files reach a container in one of two ways. A running container gets them through ``tar``, which is fastest. Otherwise
its pods are replaced, with an image that has the files (``snapshot.py``). That happens for a restart, if ``tar`` fails,
and if a container has started without files that were synced earlier.
"""

import os
import shlex
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from itertools import filterfalse
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.control.insight.progress import WAITING
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.charts import Release, hook_events
from knarr.ctl.client.objects.discovery import KindDiscovery
from knarr.ctl.dev.project.application import Application, assign_namespaces, load_application
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import SKAFFOLD, add_metadata, chart_of, containers_of, key_of, template_of
from knarr.ctl.dev.project.selection import providers, select_services, selects
from knarr.ctl.dev.targets.origin import image_owner
from knarr.ctl.dev.targets.pods.compose.deployment import WAITING_FOR_BUILD, ComposeDeployment
from knarr.ctl.dev.targets.pods.helm.releases import Progress, Releases
from knarr.ctl.dev.targets.pods.objects.objects import WEBHOOK_KINDS, Objects
from knarr.ctl.dev.targets.pods.report import Reporter
from knarr.ctl.dev.targets.pods.skaffold.steps import SkaffoldSteps
from knarr.ctl.dev.targets.pods.snapshot import build_snapshot
from knarr.ctl.dev.targets.pods.templates import Slot, Version, Workload, prepare
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.compose.build_order import full_name
from knarr.ctl.projects.compose.model import Hook
from knarr.ctl.projects.compose.project import Project
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.images import draft_name
from knarr.ctl.projects.watch.loop import Loop, NeedsRebuild, Overlays
from knarr.ctl.projects.watch.overlay import Entries, Entry, Overlay, archive, copied, removal_commands
from knarr.ctl.projects.watch.rules import has_sync_rules, is_below
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import run_blocking

UNPACK = ("tar", "-x", "-f", "-", "-C", "/")


class Replica(NamedTuple):
    """A service's container in one pod. ``id`` is empty unless it is running."""

    pod: Pod
    slot: Slot
    id: str


class Cluster:
    """A ``Target`` of the edit loop."""

    def __init__(self, context: Context, client: Client, objects: Objects, selection: Selection, loop: Loop) -> None:
        self._context, self._objects, self._selection, self._images = context, objects, selection, loop.images
        self._pods = Pods(context, objects.project, loop.wake)
        self._client, self._pinned = client, loop.pinned
        loop.on_prune = self._remove_unused_images
        self._reporter = Reporter(context, client, self._pods)
        self._compose = ComposeDeployment(context, client, self._pods, objects.project)
        self._skaffold = loop.extension = SkaffoldSteps(context, loop, self._pods, self)
        self._run_id = os.urandom(8).hex()
        self._restarts: Counter[str] = Counter()
        self._versions: dict[str, Version] = {}
        self._snapshots: dict[str, Entries] = {}
        """What the image of each service's version has of its overlay."""
        self._present: dict[str, Entries] = {}
        """What each running container has of its service's overlay, by ID."""
        self._releases = Releases(client, objects, self._pods, self._prepare_release)
        self._builder, self._fail_deployment = loop.builder, loop.fail_deployment
        self._applied = self._reported = Progress([], [], {})
        """What was applied without helm, and what the reporter knows of the releases."""
        self._held: Collection[str] = ()
        """The services that wait for a build. Their workloads stay as they are."""
        self._needs_check = False
        self._deployed: Application | None = None
        self.logs, self._delays = self._pods.lines, loop.delays
        self.is_deployed = False

    @property
    def pods(self) -> Pods:
        """The pods of the application."""
        return self._pods

    @property
    def _workloads(self) -> list[Workload]:
        return self._applied.workloads + self._releases.workloads()

    def load(self, sources: set[Path]) -> Project:
        """See ``Target``."""
        namespace = self._context.current_namespace()
        release = Release(self._context.layout.kubeconfig, namespace)
        with KindDiscovery(self._context):
            application = load_application(
                self._selection, Path.cwd(), sources, release, self._context.namespace, self._skaffold.run_hooks
            )
        assign_namespaces(application.documents, namespace, self._context.namespace)
        if not application.is_converted:
            self._prefer_local_images(application.documents)
        self._defined = application.documents
        self._application = select_services(application, self._selection.services)
        for document in filter(template_of, self._application.documents):
            self.logs.add_source(key_of(document).name)
        self._skaffold.configure(self._application)
        return self._application.project

    def deploy(self, overlays: Overlays, rebuilt: Collection[str] | None, held: Collection[str]) -> None:
        """See ``Target``."""
        project = self._application.project
        if rebuilt is None:
            run_blocking(self._objects.ensure_namespace(self._context.current_namespace()))
            self._versions = {name: version for name, version in self._versions.items() if name in held}
            if not self.is_deployed:
                run_blocking(self._objects.recover(self._application.documents, {*map(key_of, self._defined)}))
        if self._deployed is not self._application:
            self._releases.reset(self._application, self._defined)
        self._held = held
        for name in (name for name in project.services if name not in held and (rebuilt is None or name in rebuilt)):
            synced = {target for replica in self._replicas(name) for target in self._present.get(replica.id, ())}
            self._restarts[name] += bool(synced - {*overlays[name].entries})  # the image may be the same as before
            if full_name(project.image_of(name)) in self._pinned or "develop" in project.services[name]:
                self._update_version(name, overlays[name])
        self._needs_check |= rebuilt is None
        self._deployed = self._application
        self._apply()

    def sync(self, name: str, overlays: Overlays, restart: bool, hooks: Sequence[Hook]) -> None:
        """See ``Target``."""
        replicas, overlay = [*self._replicas(name)], overlays[name]
        if name not in self._versions:  # the deployment has failed, and is tried again next
            return
        if restart:
            return self._replace_pods(name, overlay, "")
        if not replicas or not all(replica.id for replica in replicas):
            return self._replace_pods(name, overlay, "a container is not running")
        if self._update_replicas(name, overlay, replicas):
            for replica in replicas:
                self._run_hooks(replica, hooks)

    def poll(self, overlays: Overlays) -> None:
        """See ``Target``."""
        if self._pods.error:
            raise self._pods.error.with_traceback(None)
        running = {status.containerID for pod in self._pods.all() for status in pod.status.containerStatuses}
        self._present = {key: entries for key, entries in self._present.items() if key in running}
        delays = self._delays()
        for name in [name for name in self._versions if name not in delays]:  # a replacement would get a newer image
            new = [replica for replica in self._replicas(name) if replica.id and replica.id not in self._present]
            if new and self._update_replicas(name, overlays[name], new):
                for replica in new:
                    self._run_hooks(replica, overlays[name].hooks)
        run_blocking(self._objects.apply_postponed())
        if self._compose.needs_apply(self._application):
            self._apply()
        self._poll_releases()
        self._reporter.outdated = {
            key_of(item).name for item in self._workloads_of(delays)
        } | self._releases.undeployed()
        self._reporter.poll()

    def statuses(self) -> list[ServiceStatus]:
        """The state of each workload, also of those that are not deployed yet."""
        reported, statuses = {status.workload: status for status in self._reporter.statuses()}, []
        for document in filter(template_of, self._application.documents):
            key, images = key_of(document), sorted(providers(self._application, [document]))
            if key not in reported and chart_of(document) and hook_events(document):
                continue
            if key in reported or self._needs_check or not self.is_deployed or {*images} & {*self._held}:
                status = reported.pop(key, None) or ServiceStatus(key.name, "starting", workload=key)
                statuses.append(replace(status, images=images))
        return [*statuses, *reported.values()]  # an upgrade may render other workloads than the preview has

    def is_ready(self) -> bool:
        """Whether all workloads are ready or have completed."""
        return self._releases.is_deployed and all(status.state in ("ready", "completed") for status in self.statuses())

    def running_containers(self, service: str) -> list[tuple[Pod, str]]:
        """The current pods and containers of a service; all of them if ``service`` is empty."""
        if service:
            return [(replica.pod, replica.slot.container) for replica in self._replicas(service) if replica.id]
        statuses = ((pod, status) for pod in self._pods.all() for status in pod.status.containerStatuses)
        return [(pod, status.name) for pod, status in statuses if status.state.HasField("running")]

    def retry(self, names: Collection[str]) -> None:
        """Nothing to do: the kubelet retries pulls and starts."""

    def restart(self, overlays: Overlays, names: Collection[str]) -> None:
        """Replace the pods of these workloads. Raises NeedsRebuild."""
        workloads = [workload for workload in self._workloads if workload.key.name in names]
        for workload in workloads:
            if not workload.slots and workload.key.kind not in ("Pod", "Job"):  # others would not come back
                report_progress(f"Restarting {workload.key.name}")
                for pod in self._pods.of_revision(workload.revision):
                    run_blocking(self._client.delete(Pod, pod.metadata.name, pod.metadata.namespace))
        for service in dict.fromkeys(slot.service for workload in workloads for slot in workload.slots):
            self._replace_pods(service, overlays[service], "")

    def leave(self, overlays: Overlays) -> None:
        """After the loop has stopped, name the services whose containers have files that their images lack."""
        self._releases.close()
        if names := [name for name in self._snapshots if overlays[name].missing_from(self._snapshots[name])]:
            report_progress(f"Synced files of {', '.join(names)} are not in the image: a restarted pod will lose them.")

    def _update_version(self, name: str, overlay: Overlay) -> None:
        project = self._application.project
        reference = project.image_of(name)
        pinned = self._pinned.get(full_name(reference))
        image = pinned or self._images.find(reference)
        entries = {target: entry for target, entry in overlay.entries.items() if entry.stamp or entry.is_added}
        if copied(entries):
            draft = draft_name(f"{object_name(project.name)}-{object_name(name)}", image_owner(self._objects.project))
            build_snapshot(
                self._context, image.name if image else reference, image.user if image else "", entries, draft
            )
            pinned = self._images.pin(draft)
        is_synced = has_sync_rules(project, name) or self._skaffold.has_sync_rules(name)
        run_id = self._run_id if is_synced else ""  # pods may have the files of an earlier run
        version = Version(pinned.name if pinned else reference, f"{run_id} {self._restarts[name]}")
        self._versions[name], self._snapshots[name] = version, entries

    def _prefer_local_images(self, documents: Sequence[Document]) -> None:
        """An image that was built on this host cannot be pulled, whatever the pull policy is."""
        for template in filter(None, map(template_of, documents)):
            for container in containers_of(template):
                image = self._images.find(container["image"]) if container.get("image") else None
                if image and image.is_local and container.get("imagePullPolicy") != "Never":
                    container["imagePullPolicy"] = "IfNotPresent"

    def _remove_unused_images(self) -> None:
        with suppress(errors.ApiError):  # the cluster is stopped, so what it uses is not known
            used = run_blocking(self._client.workload_images())
            used += [image.name for image in self._pinned.values()] + [item.image for item in self._versions.values()]
            self._images.remove_pinned(used)

    def _workloads_of(self, services: Collection[str]) -> list[Document]:
        workloads = filter(template_of, self._application.documents) if services else ()
        return [document for document in workloads if providers(self._application, [document]) & {*services}]

    def _apply(self) -> None:
        if self._deployed is not self._application:  # it was loaded again, and its deployment follows
            return
        application = self._application
        documents, checks_all = deepcopy(application.documents), self._needs_check
        held = self._workloads_of(self._held)
        if any(map(_needs_all_workloads, filterfalse(chart_of, documents))):
            if self._workloads_of({*self._held} - self._versions.keys()):
                return
            held = []  # they keep their previous images
        in_charts = {*map(key_of, filter(chart_of, self._defined))}
        kept = self._objects.kept = {*map(key_of, held)} | in_charts
        self._compose.place(application, documents, self._versions, checks_all)
        workloads = prepare(documents, self._objects.project, application.service_of, self._versions)
        for document in documents if application.pipeline else ():
            add_metadata(document, "annotations", SKAFFOLD, "true")
        self._compose.hold(documents, workloads, kept)
        documents = [document for document in documents if key_of(document) not in kept]
        for service in (document for document in documents if selects(document, held)):
            add_metadata(service, "annotations", WAITING, WAITING_FOR_BUILD)
        workloads = [new for new in workloads if new.key not in kept] + [
            old for old in self._applied.workloads if old.key in kept and old.key not in in_charts
        ]
        run_blocking(self._objects.apply(documents, application.is_converted, checks_all))
        self.is_deployed, self._needs_check = True, False
        self._applied = Progress(workloads, documents, self._compose.confirm())
        self._releases.request(self._versions, self._held)
        self._update_reporter()

    def _prepare_release(self, documents: Sequence[Document]) -> list[Workload]:
        """Prepare what helm has rendered. Its pods may also use the ConfigMaps and Secrets of the manifests."""
        self._prefer_local_images(documents)
        settings = filterfalse(template_of, self._applied.documents)
        workloads = prepare(
            [*settings, *documents], self._objects.project, self._application.service_of, self._versions
        )
        for document in documents if self._application.pipeline else ():
            add_metadata(document, "annotations", SKAFFOLD, "true")
        return workloads

    def _poll_releases(self) -> None:
        if self._deployed is not self._application:
            return
        if failures := self._releases.poll(bool(self._builder.in_progress)):
            self._fail_deployment("\n".join(failures))
        if self._releases.progress() != self._reported:
            self._update_reporter()

    def _update_reporter(self) -> None:
        applied, one_shots = self._applied, self._application.possible_one_shots()
        released = self._reported = self._releases.progress()
        self._reporter.expect(applied.workloads + released.workloads, applied.documents + released.documents, one_shots)
        self._reporter.expect_waiting(applied.waiting | released.waiting)

    def _replace_pods(self, name: str, overlay: Overlay, reason: str) -> None:
        report_progress(f"Restarting {name} with the current files" + (f": {reason}" if reason else ""))
        # The image may stay the same, so only this count gives the pods a new revision.
        self._restarts[name] += 1
        if any(entry.needs_build for entry in overlay.entries.values()):
            raise NeedsRebuild(name, "files were deleted")
        self._update_version(name, overlay)
        self._apply()

    def _replicas(self, name: str) -> Iterator[Replica]:
        for workload in self._workloads:
            for slot in (slot for slot in workload.slots if slot.service == name):
                for pod in self._pods.of_revision(workload.revision):
                    statuses = [status for status in pod.status.containerStatuses if status.name == slot.container]
                    is_running = statuses and statuses[0].state.HasField("running")
                    yield Replica(pod, slot, statuses[0].containerID if is_running else "")

    def _update_replicas(self, name: str, overlay: Overlay, replicas: Sequence[Replica]) -> bool:
        """Bring running containers up to date. Returns False if their pods are replaced instead."""
        synced = 0
        for replica in replicas:
            slot, is_new = replica.slot, replica.id not in self._present
            in_image = {key: entry for key, entry in self._snapshots[name].items() if not is_below(key, slot.mounts)}
            missing = overlay.missing_from(self._present.get(replica.id, in_image))
            missing = {target: entry for target, entry in missing.items() if not is_below(target, slot.host_mounts)}
            self._present[replica.id] = dict(overlay.entries)
            can_replace = any(_fits_in_image(target, entry, slot) for target, entry in missing.items())
            if is_new and can_replace:
                problem = f"pod {replica.pod.metadata.name} has started without the synced files"
            else:
                problem = self._copy(replica, missing)
            if problem and not can_replace:
                report_progress(f"error: {problem}")
            elif problem:
                self._replace_pods(name, overlay, problem)
                return False
            synced += bool(missing and not problem)
        if synced:
            report_progress(f"Synced {name} ({synced} {'pod' if synced == 1 else 'pods'})")
        return True

    def _copy(self, replica: Replica, entries: Entries) -> str:
        """Apply ``entries`` to a running container. Returns the problem, if there is one."""
        steps: list[tuple[Sequence[str], bytes | None]] = [(command, None) for command in removal_commands(entries)]
        if files := copied(entries):
            steps.append((UNPACK, archive({target: entry.source for target, entry in files.items()})))
        for command, stdin in steps:
            code, output = self._pods.execute(replica.pod, replica.slot.container, command, stdin)
            if code and command[0] != "rmdir":
                cause = output.partition("\n")[0] or f"exit code {code}"
                return f"{command[0]} failed in pod {replica.pod.metadata.name} ({cause})"
        return ""

    def _run_hooks(self, replica: Replica, hooks: Sequence[Hook]) -> None:
        for hook in hooks:
            if hook.get("user") or hook.get("privileged"):
                warn(f"{replica.slot.service}: in a pod, sync+exec ignores user and privileged")
            code, output = self._pods.execute(replica.pod, replica.slot.container, _command_of(hook))
            if output:
                report_progress(output)
            if code:
                report_progress(
                    f"Warning: the command of sync+exec exited with code {code} in {replica.pod.metadata.name}"
                )


def _needs_all_workloads(document: Document) -> bool:
    """A webhook without its server could reject that server."""
    return document["kind"] in WEBHOOK_KINDS


def _fits_in_image(target: str, entry: Entry, slot: Slot) -> bool:
    """Whether a new image would apply an entry."""
    return bool(entry.stamp or entry.is_in_image) and not is_below(target, slot.mounts)


def _command_of(hook: Hook) -> list[str]:
    """The exec API of pods has no working directory or environment, so a shell sets them."""
    variables = {name: value for name, value in hook.get("environment", {}).items() if value is not None}
    steps = [["export", f"{name}={value}"] for name, value in variables.items()]
    steps += [["cd", hook["working_dir"]]] if "working_dir" in hook else []
    command = hook.get("command") or []
    return ["sh", "-c", " && ".join(map(shlex.join, [*steps, ["exec", *command]]))] if steps else command
