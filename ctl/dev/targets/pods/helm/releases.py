"""Deploys the Helm releases of an application with helm, one after another and in the background.

Hooks may take minutes, so the edit loop goes on meanwhile, and calls ``poll``.

| a release is | until | and then is |
| --- | --- | --- |
| due | its images are built, and helm is free | running, or failed if it cannot be rendered |
| running | helm exits | deployed or failed; due again if a webhook did not respond |
| running and due | helm exits, or is interrupted after ``GRACE_S``, because the change may fix a stuck hook | due |
| deployed | an edit changes it (``changes.py``) or one of its images, or it loses an object | due |
| failed | the next deployment | due |

Each attempt begins by repairing what the last one has left (``revision.py``), so helm may be stopped at any moment.
"""

import tempfile
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from copy import deepcopy
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client
from knarr.ctl.client.helm.program import Helm
from knarr.ctl.client.objects.charts import INSTALL_EVENTS, UPGRADE_EVENTS, hook_events, wait_until_established
from knarr.ctl.dev.project.application import Application
from knarr.ctl.dev.project.charts import preview_objects
from knarr.ctl.dev.project.documents import WEBHOOK_KINDS, Key, chart_of, key_of
from knarr.ctl.dev.project.selection import providers
from knarr.ctl.dev.targets.pods.helm import ownership
from knarr.ctl.dev.targets.pods.helm.changes import hash_sources, renders_the_same
from knarr.ctl.dev.targets.pods.helm.rendered import deploy_arguments, write_chart
from knarr.ctl.dev.targets.pods.helm.revision import Prepare, Request, Revision, prepare_revision
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import WEBHOOK_FAILURES
from knarr.ctl.dev.targets.pods.templates import Version, Workload
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.lib.errors import explain
from knarr.ctl.projects.progress import report_detail, report_progress
from knarr.rpc.blocking_client import run_blocking

GRACE_S = 10.0
"""How long helm may continue after a new change. It is then interrupted, because the change may fix a stuck hook."""
WEBHOOK_RETRY_S = 3.0
"""A webhook that is deployed with the application rejects helm's requests until its pod is ready."""


class _Inputs(NamedTuple):
    """What a revision depends on besides the files of its release."""

    versions: Mapping[str, Version | None]
    skipped: Collection[Key]
    revisions: Sequence[str]
    """Those of its previewed workloads, which change with the ConfigMaps and Secrets of the manifests."""


class _Deployed(NamedTuple):
    inputs: _Inputs
    revision: Revision


@dataclass
class _State:
    """One release, since its files last changed."""

    request: Request
    sources: str
    """A hash of those files."""
    inputs: _Inputs | None = None
    """What it was last requested with."""
    deployed: _Deployed | None = None
    """The last revision, unless another attempt has begun since."""
    is_due: bool = False
    not_before: float = 0
    unbuilt: set[str] = field(default_factory=set)
    """Its services that wait for a build."""
    is_blocked: bool = False
    """Whether it cannot be deployed without them."""
    workloads: list[Workload] = field(default_factory=list)
    hooks: list[Workload] = field(default_factory=list)
    documents: list[Document] = field(default_factory=list)

    @property
    def is_deployed(self) -> bool:
        return self.deployed is not None and self.deployed.inputs == self.inputs


class _Attempt(NamedTuple):
    state: _State
    inputs: _Inputs
    revision: Revision
    helm: Helm
    started_at: float


class Progress(NamedTuple):
    """What to report. ``waiting`` has the reason for each workload that helm has not updated yet."""

    workloads: list[Workload]
    documents: list[Document]
    waiting: dict[Key, str]


class Releases:
    """The releases of one project."""

    def __init__(self, client: Client, objects: Objects, pods: Pods, prepare: Prepare) -> None:
        self._client, self._objects, self._pods, self._prepare = client, objects, pods, prepare
        self._states: list[_State] = []
        self._attempt: _Attempt | None = None
        self._cleanup = ExitStack()

    @property
    def is_deployed(self) -> bool:
        """Whether helm has deployed all releases as they were saved."""
        return all(state.is_deployed for state in self._states)

    def reset(self, application: Application, defined: Sequence[Document], has_found_charts: bool = False) -> None:
        """Start on a loaded application, and delete what it no longer has.

        ``defined`` includes the unselected objects. ``has_found_charts``: an earlier run has left objects of a release.
        """
        if self._attempt and self._attempt.helm.wait(_remaining_s(self._attempt)):
            self._finish(self._attempt)  # after a failure, the release is deployed again
        self.close()
        selected, had_releases = {*map(key_of, application.documents)}, bool(self._states)
        names = [(release.namespace, release.name) for release in application.releases]
        if names or had_releases or has_found_charts:
            run_blocking(ownership.prune(self._client, self._objects, names, {*map(key_of, defined)}))
        states = []
        for number, release in enumerate(application.releases, 1):
            previews = [item for item in defined if chart_of(item) == str(number)]
            others = {key_of(item) for item in defined if chart_of(item) != str(number)}
            unselected = {*map(key_of, previews)} - selected
            request = Request(release, str(number), previews, unselected, others, self._prepare)
            new = _State(request, hash_sources(release))
            state = next((old for old in self._states if self._is_unchanged(old, new)), new)
            state.request = replace(state.request, others=others)
            states.append(state)
        self._application, self._states = application, states

    def request(self, versions: Mapping[str, Version], held: Collection[str]) -> None:
        """Have ``poll`` deploy the releases that have changed or failed. The ``held`` services wait for a build."""
        for state in self._states:
            previews = [item for item in state.request.previews if key_of(item) not in state.request.skipped]
            services = providers(self._application, previews)
            state.unbuilt = services & {*held}
            skipped = {key_of(item) for item in previews if providers(self._application, [item]) & state.unbuilt}
            if any(map(_needs_all_workloads, previews)):  # the held ones keep their previous images
                state.is_blocked, skipped = bool(state.unbuilt - versions.keys()), set()
            expected = [item for item in previews if not hook_events(item) and key_of(item) not in skipped]
            workloads = self._prepare(deepcopy(expected))
            own_versions = {name: versions.get(name) for name in services}
            inputs = _Inputs(own_versions, skipped, [workload.revision for workload in workloads])
            is_running = self._is_running(state) and inputs == state.inputs
            state.inputs = inputs
            if state.deployed and state.is_deployed:
                state.is_due, state.workloads = False, state.deployed.revision.workloads
            elif not is_running:
                state.is_due, state.workloads, state.hooks = True, workloads, []

    def poll(self, is_building: bool) -> list[str]:
        """Collect helm's result, and start it for the next release. Returns the errors of those that have failed."""
        errors = []
        if attempt := self._attempt:
            if attempt.state.is_due and (attempt.helm.wait(0) or time.monotonic() > attempt.started_at + GRACE_S):
                self.close()
            elif attempt.helm.wait(0):
                errors.append(self._finish(attempt))
        for state in (state for state in self._states if state.is_due):
            if self._attempt or (state.unbuilt and is_building):  # a later release may need this one
                break
            if state.inputs and not state.is_blocked and time.monotonic() >= state.not_before:
                errors.append(self._start(state, state.inputs))
        return [*filter(None, errors)]

    def close(self) -> None:
        """Stop helm, after giving it time to finish unless it is already slow."""
        attempt, self._attempt = self._attempt, None
        with self._cleanup:
            if attempt and not attempt.helm.wait(_remaining_s(attempt)):
                name = attempt.state.request.release.name
                report_progress(f"Helm release {name} is interrupted: the next deployment runs its hooks again.")

    def workloads(self) -> list[Workload]:
        """The workloads of all releases, without hooks."""
        return [workload for state in self._states for workload in state.workloads]

    def undeployed(self) -> set[str]:
        """The names of the workloads whose release has not been deployed as it was saved."""
        return {item.key.name for state in self._states if not state.is_deployed for item in state.workloads}

    def progress(self) -> Progress:
        """A hook is reported only while it has pods, because helm decides when it is created and deleted."""
        hooks = [hook for state in self._states for hook in state.hooks if self._pods.of_revision(hook.revision)]
        waiting = {
            workload.key: _reason(state)
            for state in self._states
            for workload in state.workloads
            if not state.is_deployed and not self._pods.of_revision(workload.revision)
        }
        return Progress(self.workloads() + hooks, [item for state in self._states for item in state.documents], waiting)

    def _is_running(self, state: _State) -> bool:
        return self._attempt is not None and self._attempt.state is state

    def _is_unchanged(self, old: _State, new: _State) -> bool:
        """Whether a deployed release is complete, and the same as one of the new plan."""
        before, after = old.request, new.request
        is_same_selection = (before.number, before.skipped) == (after.number, after.skipped)
        if not old.deployed or old.sources != new.sources or not is_same_selection:
            return False

        def render() -> list[Document]:
            return preview_objects(after.release, after.number).objects

        if not renders_the_same(before.previews, after.previews, old.deployed.revision.documents, render):
            return False
        return all(run_blocking(self._objects.find(document)) is not None for document in old.documents)

    def _start(self, state: _State, inputs: _Inputs) -> str:
        request = replace(state.request, skipped={*state.request.skipped, *inputs.skipped})
        state.is_due, state.deployed = False, None
        try:
            wait_until_established(self._client, [item for item in self._application.documents if not chart_of(item)])
            revision = run_blocking(prepare_revision(self._client, self._objects, request))
            directory = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="knarr-chart-")))
            write_chart(directory, revision.record, revision.documents)
            args = deploy_arguments(directory, request.release, self._objects.project, revision.is_upgrade)
            helm = self._cleanup.enter_context(closing(Helm(args, request.release.kubeconfig)))
        except Exception as err:
            return _handle_failure(state, err)
        if not state.not_before:
            report_detail(f"{'Upgrading' if revision.is_upgrade else 'Installing'} Helm release {request.release.name}")
        state.workloads, state.hooks = revision.workloads, revision.hooks
        self._attempt = _Attempt(state, inputs, revision, helm, time.monotonic())
        return ""

    def _finish(self, attempt: _Attempt) -> str:
        state, revision = attempt.state, attempt.revision
        try:
            attempt.helm.result()
        except Exception as err:
            return _handle_failure(state, err)
        finally:
            self.close()
        state.deployed, state.not_before = _Deployed(attempt.inputs, revision), 0
        documents = (item for item in revision.documents if not hook_events(item))
        state.documents = [item for item in documents if key_of(item) not in state.request.skipped]
        report_progress(
            f"Helm release {state.request.release.name} {'upgraded' if revision.is_upgrade else 'installed'}"
        )
        return ""


def _remaining_s(attempt: _Attempt) -> float:
    return max(0, attempt.started_at + GRACE_S - time.monotonic())


def _handle_failure(state: _State, err: Exception) -> str:
    """Return the error to report, or schedule another attempt. Bugs are raised."""
    if (text := explain(err)) is None:
        raise err
    name, cause = state.request.release.name, text.removeprefix("error: ")
    if not any(failure in cause for failure in WEBHOOK_FAILURES):
        return f"error: cannot deploy the Helm release {name}: {cause}"
    if not state.not_before:
        report_progress(f"Helm release {name} is postponed until a webhook responds: {cause}")
    state.is_due, state.not_before = True, time.monotonic() + WEBHOOK_RETRY_S
    return ""


def _needs_all_workloads(document: Document) -> bool:
    """A hook may use any workload, and a webhook without its server could reject that server."""
    return bool(hook_events(document) & (INSTALL_EVENTS | UPGRADE_EVENTS)) or document["kind"] in WEBHOOK_KINDS


def _reason(state: _State) -> str:
    release = f"the Helm release {state.request.release.name}"
    if state.is_due and state.unbuilt:
        return f"waiting for the build of {min(state.unbuilt)}, which {release} needs"
    return f"waiting for {release}"
