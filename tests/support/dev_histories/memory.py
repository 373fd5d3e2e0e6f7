"""Runs the steps of a history by calling the functions of ``ctl dev`` and ``ctl undo`` on objects in memory.

It has no Helm, builds or edit loop, and it resets only services on pods. ``real.py`` covers those.
"""

import io
import os
from contextlib import chdir, redirect_stderr, redirect_stdout
from copy import deepcopy
from functools import wraps
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from knarr.control.api.codec import from_json
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev import prompts
from knarr.ctl.dev.display.web_status import WebStatus
from knarr.ctl.dev.first_run.interview import Interview
from knarr.ctl.dev.plan.needs import describe
from knarr.ctl.dev.plan.placement import PODS
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.dev.reset.command import _find_workload, reset
from knarr.ctl.dev.targets.engine.resources import LabeledUp, Resources
from knarr.ctl.dev.targets.pods.deployer import admit
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import CLAIM, with_encoded_data
from knarr.ctl.dev.targets.pods.supplies import check_needs
from knarr.ctl.dev.targets.takeover import settle_ownership
from knarr.ctl.insight.undo import revert
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.origin import Origin, project_id
from knarr.protos.k8s.apps_v1_pb2 import Deployment, StatefulSet
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim, Secret
from knarr.protos.k8s.storage_v1_pb2 import StorageClass
from knarr.rpc.blocking_client import run_blocking
from support.dev_histories.model import KINDS, Data, State
from support.dev_histories.projects import KEY, Project, manifest
from support.dev_plans import write
from support.memory_cluster import RecordingCluster
from support.memory_engine import MemoryEngine


def command(method):
    """Run a method as one command, let the controllers react, and return what it has printed."""

    @wraps(method)
    def run(self, *args):
        self.cluster.set_trace_id(os.urandom(16).hex())
        with redirect_stderr(io.StringIO()) as output, redirect_stdout(output):
            try:
                method(self, *args)
            except CtlError as err:
                print(f"error: {err}")
        self.cluster.set_trace_id("")
        for obj in list(self.cluster.objects.values()):
            if isinstance(obj, Deployment | StatefulSet | Job):
                self.run_pod(obj)
        print(output.getvalue())
        return output.getvalue()

    return run


class MemoryDriver:
    formats = ("manifests", "manifests", "kustomize", "engine")
    prefix = "team-"

    def __init__(self, root: Path) -> None:
        self.root = root
        self.cluster = RecordingCluster(manifest("StorageClass", "standard", "storage.k8s.io/v1"))
        self.engine = MemoryEngine()
        self._running: dict[int, Selection] = {}
        self._data: dict[str, Data] = {}

    def observe(self) -> State:
        state = State()
        for obj in self.cluster.objects.values():
            if obj.DESCRIPTOR.name in KINDS and obj.metadata.name != "standard":
                key = state.add(obj)
                if obj.metadata.uid in self._data:
                    state.data[key] = self._data[obj.metadata.uid]
        state.objects |= {Key("Container", "", name): True for name in self.engine.containers}
        for name, volume in self.engine.volumes.items():
            if "transfer" not in name:
                state.objects[Key("Volume", "", name)] = volume["Labels"]
            if "Data" in volume:
                state.data[Key("Volume", "", name)] = volume["Data"]
        return state

    def write(self, project: Project, name: str, text: str) -> None:
        write({str(project.path / name): text})

    def is_running(self, project: Project) -> bool:
        return project.number in self._running

    def stop(self, project: Project) -> None:
        self._running.pop(project.number, None)

    def restart(self) -> None:
        """The objects in memory are not affected."""

    @command
    def start(self, project: Project, take_over: Path | None) -> None:
        objects, _ = self._settle(project, True, take_over)
        with chdir(project.path):
            interview = Interview(Selection(), project.namespace)
            if not project.is_compose:
                interview.complete(is_final=True)
            with patch.multiple(prompts, has_terminal=lambda: True, enter=lambda *_, **__: ""):
                interview.ask_for_values(lambda plan: run_blocking(check_needs(objects, False, plan)))
        self._running[project.number] = interview.selection
        self._deploy(project)

    @command
    def wait_for_save(self, project: Project) -> None:
        self._deploy(project)

    @command
    def down(self, project: Project, with_volumes: bool) -> None:
        objects, resources = self._settle(project, False)
        resources.remove_all(None, with_volumes)
        run_blocking(objects.delete_all(with_volumes))

    @command
    def reset(self, project: Project) -> None:
        objects, _ = self._settle(project, False)
        reset(_find_workload(objects, project.name), project.name, True)

    @command
    def undo(self) -> None:
        run_blocking(revert(SimpleNamespace(servers=list), self.cluster, (), yes=True))

    @command
    def create(self, documents: list[dict], namespace: str) -> None:
        run_blocking(Objects(self.cluster, "").ensure_namespace(namespace))
        for document in documents:
            run_blocking(self.cluster.create(from_json(with_encoded_data(document))))

    def create_volume(self, name: str) -> None:
        self.engine.create("/volumes/create", {"Name": name, "Labels": {}, "Data": Data("", "", "")})

    def run_pod(self, workload) -> None:
        """Do what the controllers and the database would do for a workload."""
        objects = self.cluster.objects
        namespace = workload.metadata.namespace
        pod = workload.spec.template.spec
        names = [volume.volumeSource.persistentVolumeClaim.claimName for volume in pod.volumes]
        if isinstance(workload, StatefulSet):
            names = [f"data-{workload.metadata.name}-0"]
            if (PersistentVolumeClaim, namespace, names[0]) not in objects:
                claim = deepcopy(workload.spec.volumeClaimTemplates[0])
                claim.metadata.name, claim.metadata.namespace = names[0], namespace
                claim.metadata.labels.update(workload.spec.selector.matchLabels)
                run_blocking(self.cluster.create(claim))
        claim = deepcopy(objects.get((PersistentVolumeClaim, namespace, "".join(names))))
        if not claim or (StorageClass, "", claim.spec.storageClassName or "standard") not in objects:
            return
        if not claim.spec.volumeName:
            claim.spec.volumeName = claim.metadata.uid
            run_blocking(self.cluster.update(claim))
        env = {variable.name: variable.value for variable in pod.containers[0].env}
        secret = objects.get((Secret, namespace, env.get("SOURCE")))
        if secret or "SOURCE" not in env:
            new = Data(env.get("SOURCE", ""), secret.data[KEY].decode() if secret else "", "")
            data = self._data.get(claim.metadata.uid, new)
            self._data[claim.metadata.uid] = data._replace(version=env.get("VERSION", ""))

    def _connect(self, project: Project) -> tuple[Objects, Resources]:
        origin = Origin(project.path, project.namespace)
        return Objects(self.cluster, project_id(*origin), origin), Resources(self.engine, origin)

    def _settle(self, project: Project, deploys: bool, take_over: Path | None = None) -> tuple[Objects, Resources]:
        objects, resources = self._connect(project)
        run_blocking(settle_ownership(objects, resources, Origin(project.path, project.namespace), take_over, deploys))
        return objects, resources

    def _deploy(self, project: Project) -> None:
        objects, resources = self._connect(project)
        status = WebStatus(self.cluster, objects.project, project.namespace)
        status.begin_edit()
        status.publish(project.version)
        is_broken = "missing" in project.dockerfile
        with chdir(project.path):
            if project.format == "engine":
                self._deploy_on_engine(project, resources, is_broken)
            else:
                run_blocking(self._deploy_on_pods(project, objects, is_broken))
        if is_broken:
            raise CtlError("the build has failed")

    def _deploy_on_engine(self, project: Project, resources: Resources, is_broken: bool) -> None:
        name = resources.name_for(load(Options(), project.path, {}, print))
        loaded = load(Options((), name), project.path, {}, print)
        resources.check(loaded)
        steps = LabeledUp(resources, loaded, {})
        steps.create_resources()
        if not is_broken:
            resources.remove_containers(None)
            steps.create()
            self.engine.volumes[f"{name}_{project.name}-data"]["Data"] = Data("", "", project.version)

    async def _deploy_on_pods(self, project: Project, objects: Objects, is_broken: bool) -> None:
        release = Release(NO_CLUSTER, project.namespace)
        request = Request(self._running[project.number], project.path, PODS, release, project.namespace)
        plan = make_plan(request, set())
        await admit(objects, plan, request)
        print(*map(describe, await check_needs(objects, False, plan)))
        documents = {key_of(document): document for document in plan.application.documents}
        applier = Applier(objects)
        await applier.recover(plan.application.documents, documents)
        applier.kept = {key for key in documents if is_broken and key.kind not in ("Job", CLAIM)}
        ready = [document for key, document in documents.items() if key not in applier.kept]
        await applier.apply(ready, True)
