"""Adds the sync rules, hooks and port forwards of skaffold.yaml to the edit loop.

By default, any change in a build context triggers a rebuild. ``classify`` drops changes to files that the Dockerfile
does not use, and converts changes that match a sync rule into syncs. This happens at change time, because it depends on
the current Dockerfile and the built image's WORKDIR.
"""

import json
import os
import shlex
import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Protocol

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.context import Context
from knarr.ctl.dev.plan.exposure import default_forwards
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.discovery.dockerfiles import repository
from knarr.ctl.dev.project.discovery.files import peek_mapping
from knarr.ctl.dev.project.documents import key_of, template_of
from knarr.ctl.dev.project.selection import selects
from knarr.ctl.dev.project.skaffold.config import Config
from knarr.ctl.dev.project.skaffold.pipeline import Forward, Hook, Pipeline, command_of
from knarr.ctl.dev.project.skaffold.sync import is_used, sync_targets
from knarr.ctl.dev.targets.pods.skaffold.forwards import Forwarder
from knarr.ctl.dev.targets.pods.skaffold.hooks import HostHooks, format_manifests
from knarr.ctl.dev.targets.pods.skaffold.processes import Processes
from knarr.ctl.dev.targets.pods.tracker import PodContainer, Pods
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.inputs import Inputs, read_inputs
from knarr.ctl.projects.progress import report_output, report_progress
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.images import inspect_image
from knarr.ctl.projects.watch.index import Change
from knarr.ctl.projects.watch.loop import Loop
from knarr.ctl.projects.watch.rules import Rule
from knarr.formats.wildcards import matches

_EMPTY = Pipeline(Config({}), {}, [], [])
_OVERRIDES = (
    "HELM_KUBE",
    "KUBERNETES_MASTER",
    "DOCKER_TLS",
    "DOCKER_CERT_PATH",
    "DOCKER_CONTEXT",
    "BUILDX_BUILDER",
)
"""Prefixes of the variables that would send a hook's commands to another cluster or engine."""


class Workloads(Protocol):
    """The interface through which Skaffold hooks inspect the deployed workloads."""

    def is_ready(self) -> bool:
        """Whether all workloads are ready or have completed."""

    def statuses(self) -> list[ServiceStatus]:
        """Return the status of each workload."""

    def running_containers(self, service: str) -> list[PodContainer]:
        """Return a service's running containers, or all running containers if ``service`` is empty."""


class SkaffoldSteps(Extension):
    """Extends the edit loop with Skaffold's features. Other projects get only the automatic port forwards."""

    def __init__(self, context: Context, loop: Loop, pods: Pods, workloads: Workloads) -> None:
        self._context = context
        self._loop = loop
        self._pods = pods
        self._workloads = workloads
        self._pipeline = _EMPTY
        self._processes = Processes()
        self._hooks = HostHooks(self._processes)
        self._forwarder = Forwarder()
        self._workdirs: dict[str, str] = {}
        self._served: dict[Forward, list[str]] = {}
        """The names of the target workloads of each port forward."""
        self._unopened: dict[Forward, list[str]] = {}
        """The automatic port forwards that will be opened once their workloads are ready."""
        self._due: set[str] = set()
        """The phases, such as "before build", whose project-wide hooks still have to run."""
        self._before_build = threading.Lock()

    def configure(self, application: Application) -> None:
        """Switch to a newly loaded application, and update the port forwards. Raises CtlError."""
        self._application = application
        self._pipeline = application.pipeline or _EMPTY
        self._due = {"before build"}
        defaults = dict(map(self._locate, default_forwards(application)))
        opened = {forward: names for forward, names in defaults.items() if forward in self._served}
        self._unopened = {forward: names for forward, names in defaults.items() if forward not in opened}
        self._served = dict(map(self._locate, self._pipeline.forwards)) | opened
        self._pods.call(partial(self._forwarder.update, self._served))

    def has_sync_rules(self, name: str) -> bool:
        """Whether files may be synced to the containers of a service."""
        has_containers = [name] in self._application.services_by_image.values()
        if not has_containers:  # a base image must be rebuilt
            return False
        artifact = self._pipeline.artifacts.get(name)
        return artifact is not None and "sync" in artifact.data and not artifact.builder

    def classify(self, changes: Sequence[Change]) -> list[Change]:
        """Apply Skaffold's sync rules to file changes, and drop changes to unused or hook-written files."""
        if self._pipeline is _EMPTY:
            return list(changes)
        services = {change.rule.service for change in changes if change.rule.context}
        artifacts = services & self._pipeline.artifacts.keys()
        inputs = {name: self._inputs_of(name) for name in artifacts}
        classified = []
        for change in changes:
            classified += self._classify(change, inputs.get(change.rule.service))
        result = [change for change in classified if not self._hooks.has_written(change)]
        if result:
            self._due.add("before build")
        return result

    @contextmanager
    def building(self, name: str, image: str) -> Iterator[None]:
        """Run the build hooks before and after an image build."""
        # Builds run in parallel. The first one runs the shared hooks, and the others wait for them.
        with self._before_build:
            if "before build" in self._due:
                self._run_hooks("before build")
                self._due.discard("before build")
        self._run_hooks("before build", name)
        yield
        if self.has_sync_rules(name):
            self._record_workdir(name, image)
        self._run_hooks("after build", name)
        self._due.add("after build")

    def run_program(self, name: str, image: str, archive: Path) -> None:
        """Build an artifact with Jib or ko, and write the image to ``archive``."""
        pipeline = self._pipeline
        command = command_of(pipeline, name, image, archive)
        for path, text in command.files.items():
            path.write_text(text, encoding="utf-8")
        environment = self._environment(pipeline, name) | command.variables
        print(shlex.join(command.arguments))
        result = self._processes.run(command.arguments, command.directory, environment, print)
        program = Path(command.arguments[0]).name
        if result.exit_code:
            fail(f"{program} exited with code {result.exit_code}")
        if not archive.is_file():
            fail(f"{program} has built no image for {name}: check the artifact's project and arguments")

    @contextmanager
    def syncing(self, name: str, changes: Sequence[Change]) -> Iterator[None]:
        """Run the sync hooks before and after copying changed files."""
        written = [os.path.relpath(change.path) for change in changes if change.new]
        deleted = [os.path.relpath(change.path) for change in changes if not change.new]
        files = {
            "SKAFFOLD_FILES_ADDED_OR_MODIFIED": ";".join(written),
            "SKAFFOLD_FILES_DELETED": ";".join(deleted),
        }
        self._run_hooks("before sync", name, files)
        yield
        self._run_hooks("after sync", name, files)

    @contextmanager
    def deploying(self) -> Iterator[None]:
        """Run the hooks that precede a deployment, and schedule the after-deploy hooks."""
        if "after build" in self._due and not self._loop.builder.in_progress:
            self._run_hooks("after build")
            self._due.discard("after build")
        self._run_hooks("before deploy")
        yield
        self._due.add("after deploy")

    def poll(self) -> None:
        """Open pending port forwards and run the after-deploy hooks when the workloads become ready."""
        if self._unopened:
            self._open_forwards()
        is_due = "after deploy" in self._due and self._pipeline.hooks_of("after deploy")
        if is_due and not self._loop.delays() and self._workloads.is_ready():
            self._due.discard("after deploy")
            self._run_hooks("after deploy")

    def urls(self) -> Mapping[str, Sequence[str]]:
        """Return the port-forward URLs of each workload."""
        urls = defaultdict(list)
        for forward, url in self._forwarder.urls.items():
            for name in self._served.get(forward, ()):
                urls[name].append(url)
        return urls

    def close(self) -> None:
        """Terminate running hooks and builders, and close the port forwards."""
        self._processes.close()
        self._pods.call(self._forwarder.close)

    def run_render_hooks(self, pipeline: Pipeline, phase: str, modules: Sequence[Sequence[Document]]) -> None:
        """Run the before-render or after-render hooks, passing any manifests on stdin. Raises CtlError."""
        for hook in pipeline.hooks_of(phase):
            manifests = format_manifests(modules[hook.module], pipeline) if modules else ""
            self._run_hook(pipeline, hook, {}, manifests)

    def _open_forwards(self) -> None:
        ready = {status.name for status in self._workloads.statuses() if status.is_settled}
        due = [forward for forward, names in self._unopened.items() if ready.issuperset(names)]
        if due:
            self._served |= {forward: self._unopened.pop(forward) for forward in due}
            self._pods.call(partial(self._forwarder.update, self._served))

    def _record_workdir(self, name: str, image: str) -> None:
        built = inspect_image(self._context.runtime_endpoint, image)
        if built:
            config = json.loads(built.config).get("config") or {}
            self._workdirs[name] = config.get("WorkingDir") or "/"

    def _run_hooks(self, phase: str, service: str = "", variables: Mapping[str, str] | None = None) -> None:
        """Run the hooks of a phase in order, stopping at the first failure. Raises CtlError."""
        pipeline = self._pipeline
        for hook in pipeline.hooks_of(phase, service):
            self._run_hook(pipeline, hook, variables or {})

    def _run_hook(self, pipeline: Pipeline, hook: Hook, variables: Mapping[str, str], stdin: str = "") -> None:
        owner = f" of {hook.service}" if hook.service else ""
        report_progress(f"Running the hook {hook.phase}{owner}: {shlex.join(hook.command)}")
        if hook.directory:
            environment = self._environment(pipeline, hook.service)
            environment.update(variables)
            self._hooks.run(hook, environment, report_output, stdin)
        else:
            self._run_in_containers(hook)

    def _environment(self, pipeline: Pipeline, service: str) -> dict[str, str]:
        layout = self._context.layout
        inherited = pipeline.config.environment
        variables = {key: text for key, text in inherited.items() if not key.startswith(_OVERRIDES)}
        variables |= {
            "KNARR_STATE_DIR": str(layout.state_dir),
            "KUBECONFIG": str(layout.kubeconfig),
            "DOCKER_HOST": f"unix://{layout.engine_socket}",
            "SKAFFOLD_WORK_DIR": str(Path.cwd()),
            "SKAFFOLD_KUBE_CONTEXT": peek_mapping(layout.kubeconfig).get("current-context", ""),
            "SKAFFOLD_NAMESPACES": self._context.current_namespace(),
        }
        artifact = pipeline.artifacts.get(service)
        if artifact:
            variables |= {
                "SKAFFOLD_IMAGE": artifact.image,
                "SKAFFOLD_IMAGE_REPO": repository(artifact.image).rpartition("/")[0],
                "SKAFFOLD_IMAGE_TAG": artifact.image.rpartition(":")[2],
                "SKAFFOLD_PUSH_IMAGE": "false",
                "SKAFFOLD_BUILD_CONTEXT": str(artifact.source.context),
            }
        return variables

    def _run_in_containers(self, hook: Hook) -> None:
        for container in self._workloads.running_containers(hook.service):
            pod_name = container.pod.metadata.name
            if not matches(hook.pod_pattern, pod_name) or not matches(hook.container_pattern, container.name):
                continue
            result = self._pods.execute(container.pod, container.name, hook.command)
            if result.output:
                report_output(result.output)
            if result.exit_code:
                fail(f"the hook {hook.phase} exited with code {result.exit_code} in pod {pod_name}")

    def _inputs_of(self, name: str) -> Inputs:
        project = self._application.project
        services = project.services | project.inactive
        build = services[name]["build"]
        args = {key: value for key, value in build["args"].items() if value is not None}
        inputs = read_inputs(Path(build["dockerfile"]), args, build["target"])
        context = Path(build["context"])
        sources = set(inputs.sources)
        for source in inputs.sources:
            real_path = os.path.realpath(context / source)  # COPY follows a symbolic link
            sources.add(os.path.relpath(real_path, context))
        return inputs._replace(sources=tuple(sources))

    def _classify(self, change: Change, inputs: Inputs | None) -> list[Change]:
        service = change.rule.service
        context = change.rule.context
        if not inputs or not context:
            return [change]
        if service in self._loop.builder.failed:  # any file may fix a build's hook
            return [change]
        stamps = [stamp for stamp in (change.old, change.new) if stamp]
        if all(stamp.is_directory for stamp in stamps):  # its files have their own changes
            return []
        name = change.path.relative_to(context).as_posix()
        syncs = []
        for target in self._sync_targets(service, name, inputs):
            rule = Rule(service, "sync", change.path, target, context=context)
            syncs.append(change._replace(rule=rule))
        if syncs:
            return syncs
        if is_used(name, inputs) or self._loop.error:
            return [change]
        return []

    def _sync_targets(self, service: str, name: str, inputs: Inputs) -> list[str]:
        """Return the container paths to which a file in the build context is synced."""
        if service not in self._workdirs:
            return []
        rules = self._pipeline.artifacts[service].data.get("sync", {})
        return sync_targets(name, rules, inputs, self._workdirs[service])

    def _locate(self, forward: Forward) -> tuple[Forward, list[str]]:
        """Return ``forward`` with its namespace filled in, and the names of the workloads to which it leads."""
        documents = self._application.documents
        named = [item for item in documents if str(key_of(item)) == forward.resource]
        if forward.namespace and not self._context.namespace:  # -n moves the whole application
            named = [item for item in named if key_of(item).namespace == forward.namespace]
        if not named:
            namespace = forward.namespace or self._context.current_namespace()
            return forward._replace(namespace=namespace), []
        target = named[0]
        workloads = [item for item in filter(template_of, documents) if item is target or selects(target, [item])]
        return forward._replace(namespace=key_of(target).namespace), [key_of(item).name for item in workloads]
