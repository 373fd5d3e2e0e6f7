"""Adds the sync rules, hooks and port forwards of skaffold.yaml to the edit loop.

The loop watches each context with one rule that rebuilds. ``classify`` then drops the files that the Dockerfile does
not use, and turns those of a sync rule into syncs. That needs the current Dockerfile and the built image's WORKDIR.
"""

import json
import os
import shlex
import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Protocol

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.context import Context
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
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.inputs import Inputs, read_inputs
from knarr.ctl.projects.progress import report_progress
from knarr.ctl.projects.watch.extension import Extension
from knarr.ctl.projects.watch.files import Change
from knarr.ctl.projects.watch.images import inspect_image
from knarr.ctl.projects.watch.loop import Loop
from knarr.ctl.projects.watch.rules import Rule
from knarr.protos.k8s.core_v1_pb2 import Pod

_EMPTY = Pipeline(Config({}), {}, [], [])
_OVERRIDES = ("HELM_KUBE", "KUBERNETES_MASTER", "DOCKER_TLS", "DOCKER_CERT_PATH", "DOCKER_CONTEXT", "BUILDX_BUILDER")
"""Prefixes of the variables that would send a hook's commands to another cluster or engine."""


class Workloads(Protocol):
    """What the hooks need to know of the deployed application."""

    def is_ready(self) -> bool:
        """Whether all workloads are ready or have completed."""

    def running_containers(self, service: str) -> list[tuple[Pod, str]]:
        """The current pods and containers of a service; all of them if ``service`` is empty."""


class SkaffoldSteps(Extension):
    """Adds nothing to an application that is not Skaffold's."""

    def __init__(self, context: Context, loop: Loop, pods: Pods, workloads: Workloads) -> None:
        self._context, self._loop, self._pods, self._workloads = context, loop, pods, workloads
        self._pipeline, self._hooks, self._forwarder = _EMPTY, HostHooks(), Forwarder()
        self._builders = Processes()
        self._workdirs: dict[str, str] = {}
        self._served: dict[Forward, list[str]] = {}
        """The workloads behind each forward."""
        self._due: set[str] = set()
        """The phases whose hooks must still run, of those that belong to no artifact."""
        self._before_build = threading.Lock()

    def configure(self, application: Application) -> None:
        """Continue with an application that has been loaded. Raises CtlError."""
        self._application, self._pipeline = application, application.pipeline or _EMPTY
        self._due = {"before build"}
        self._served = dict(map(self._locate, self._pipeline.forwards))
        self._pods.call(partial(self._forwarder.update, self._served))

    def has_sync_rules(self, name: str) -> bool:
        """Whether files may be synced to the containers of a service."""
        has_containers = [name] in self._application.services_by_image.values()  # a base image must be rebuilt
        artifact = self._pipeline.artifacts.get(name)
        return has_containers and artifact is not None and "sync" in artifact.data and not artifact.builder

    def classify(self, changes: Sequence[Change]) -> list[Change]:
        """See ``Extension``."""
        if self._pipeline is _EMPTY:
            return [*changes]
        names = {change.rule.service for change in changes if change.rule.context} & self._pipeline.artifacts.keys()
        inputs = {name: self._inputs_of(name) for name in names}
        result = [item for change in changes for item in self._classify(change, inputs.get(change.rule.service))]
        if result := [change for change in result if not self._hooks.has_written(change)]:
            self._due.add("before build")
        return result

    @contextmanager
    def building(self, name: str, image: str) -> Iterator[None]:
        """See ``Extension``."""
        # Builds run in parallel. The first one runs the shared hooks, and the others must wait for them.
        with self._before_build:
            if "before build" in self._due:
                self._run_hooks("before build")
                self._due.discard("before build")
        self._run_hooks("before build", name)
        yield
        if self.has_sync_rules(name) and (built := inspect_image(self._context.runtime_endpoint, image)):
            self._workdirs[name] = (json.loads(built.config).get("config") or {}).get("WorkingDir") or "/"
        self._run_hooks("after build", name)
        self._due.add("after build")

    def run_program(self, name: str, image: str, archive: Path) -> None:
        """See ``Extension``."""
        pipeline = self._pipeline
        command = command_of(pipeline, name, image, archive)
        for path, text in command.files.items():
            path.write_text(text, encoding="utf-8")
        environment = self._environment(pipeline, name) | command.variables
        print(shlex.join(command.arguments))
        code, _ = self._builders.run(command.arguments, command.directory, environment, print)
        program = Path(command.arguments[0]).name
        if code:
            fail(f"{program} exited with code {code}")
        if not archive.is_file():
            fail(f"{program} has built no image for {name}: check the artifact's project and arguments")

    @contextmanager
    def syncing(self, name: str, changes: Sequence[Change]) -> Iterator[None]:
        """See ``Extension``."""
        files = {
            "SKAFFOLD_FILES_ADDED_OR_MODIFIED": ";".join(os.path.relpath(item.path) for item in changes if item.new),
            "SKAFFOLD_FILES_DELETED": ";".join(os.path.relpath(item.path) for item in changes if not item.new),
        }
        self._run_hooks("before sync", name, files)
        yield
        self._run_hooks("after sync", name, files)

    @contextmanager
    def deploying(self) -> Iterator[None]:
        """See ``Extension``."""
        if "after build" in self._due and not self._loop.builder.in_progress:
            self._run_hooks("after build")
            self._due.discard("after build")
        self._run_hooks("before deploy")
        yield
        self._due.add("after deploy")

    def poll(self) -> None:
        """Run the hooks after a deployment, when the application is ready."""
        is_due = "after deploy" in self._due and self._pipeline.hooks_of("after deploy")
        if is_due and not self._loop.delays() and self._workloads.is_ready():
            self._due.discard("after deploy")
            self._run_hooks("after deploy")

    def urls(self) -> Mapping[str, Sequence[str]]:
        """See ``Extension``."""
        urls = defaultdict(list)
        for forward, url in self._forwarder.urls.items():
            for name in self._served.get(forward, ()):
                urls[name].append(url)
        return urls

    def close(self) -> None:
        """See ``Extension``."""
        self._hooks.close()
        self._builders.close()
        self._pods.call(partial(self._forwarder.update, ()))

    def run_render_hooks(self, pipeline: Pipeline, phase: str, modules: Sequence[Sequence[Document]]) -> None:
        """See ``HookRunner``. Raises CtlError."""
        for hook in pipeline.hooks_of(phase):
            manifests = format_manifests(modules[hook.module], pipeline) if modules else ""
            self._run_hook(pipeline, hook, {}, manifests)

    def _run_hooks(self, phase: str, service: str = "", variables: Mapping[str, str] | None = None) -> None:
        """Run the hooks of a phase, up to the first that fails. Raises CtlError."""
        pipeline = self._pipeline
        for hook in pipeline.hooks_of(phase, service):
            self._run_hook(pipeline, hook, variables or {})

    def _run_hook(self, pipeline: Pipeline, hook: Hook, variables: Mapping[str, str], stdin: str = "") -> None:
        owner = f" of {hook.service}" if hook.service else ""
        report_progress(f"Running the hook {hook.phase}{owner}: {shlex.join(hook.command)}")
        if hook.directory:
            self._hooks.run(hook, {**self._environment(pipeline, hook.service), **variables}, report_progress, stdin)
        else:
            self._run_in_containers(hook)

    def _environment(self, pipeline: Pipeline, service: str) -> dict[str, str]:
        layout = self._context.layout
        variables = {key: text for key, text in pipeline.config.environment.items() if not key.startswith(_OVERRIDES)}
        variables |= {
            "KNARR_STATE_DIR": str(layout.state_dir),
            "KUBECONFIG": str(layout.kubeconfig),
            "DOCKER_HOST": f"unix://{layout.engine_socket}",
            "SKAFFOLD_WORK_DIR": str(Path.cwd()),
            "SKAFFOLD_KUBE_CONTEXT": peek_mapping(layout.kubeconfig).get("current-context", ""),
            "SKAFFOLD_NAMESPACES": self._context.current_namespace(),
        }
        if artifact := pipeline.artifacts.get(service):
            variables |= {
                "SKAFFOLD_IMAGE": artifact.image,
                "SKAFFOLD_IMAGE_REPO": repository(artifact.image).rpartition("/")[0],
                "SKAFFOLD_IMAGE_TAG": artifact.image.rpartition(":")[2],
                "SKAFFOLD_PUSH_IMAGE": "false",
                "SKAFFOLD_BUILD_CONTEXT": str(artifact.source.context),
            }
        return variables

    def _run_in_containers(self, hook: Hook) -> None:
        for pod, container in self._workloads.running_containers(hook.service):
            if fnmatchcase(pod.metadata.name, hook.pod_pattern) and fnmatchcase(container, hook.container_pattern):
                code, output = self._pods.execute(pod, container, hook.command)
                if output:
                    report_progress(output)
                if code:
                    fail(f"the hook {hook.phase} exited with code {code} in pod {pod.metadata.name}")

    def _inputs_of(self, name: str) -> Inputs:
        project = self._application.project
        build = (project.services | project.inactive)[name]["build"]
        args = {key: value for key, value in build["args"].items() if value is not None}
        inputs, context = read_inputs(Path(build["dockerfile"]), args, build["target"]), Path(build["context"])
        linked = (os.path.relpath(os.path.realpath(context / source), context) for source in inputs.sources)
        return inputs._replace(sources=tuple({*inputs.sources, *linked}))  # COPY follows a symbolic link

    def _classify(self, change: Change, inputs: Inputs | None) -> list[Change]:
        service, context = change.rule.service, change.rule.context
        if not inputs or not context or service in self._loop.builder.failed:  # any file may fix a build's hook
            return [change]
        if all(stamp.is_directory for stamp in (change.old, change.new) if stamp):  # its files have their own changes
            return []
        name, sync = change.path.relative_to(context).as_posix(), self._pipeline.artifacts[service].data.get("sync", {})
        targets = sync_targets(name, sync, inputs, self._workdirs[service]) if service in self._workdirs else []
        syncs = [change._replace(rule=Rule(service, "sync", change.path, path, context=context)) for path in targets]
        return syncs or ([change] if is_used(name, inputs) or self._loop.error else [])

    def _locate(self, forward: Forward) -> tuple[Forward, list[str]]:
        """The forward with the namespace of its object, and the workloads that serve it."""
        documents = self._application.documents
        named = [item for item in documents if str(key_of(item)) == forward.resource]
        if forward.namespace and not self._context.namespace:  # -n moves the whole application
            named = [item for item in named if key_of(item).namespace == forward.namespace]
        if not named:
            return forward._replace(namespace=forward.namespace or self._context.current_namespace()), []
        workloads = [item for item in filter(template_of, documents) if item is named[0] or selects(named[0], [item])]
        return forward._replace(namespace=key_of(named[0]).namespace), [key_of(item).name for item in workloads]
