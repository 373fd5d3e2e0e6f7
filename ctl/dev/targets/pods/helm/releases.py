"""Deploys an application's Helm releases one at a time in the background.

Hooks may take minutes, so the edit loop keeps running and calls ``poll``. A release goes through these states:

- Due: The release starts once its images are built and no other release is running. A rendering error fails it.
- Running: When Helm exits, the release is deployed or failed. If a webhook did not respond, it becomes due again.
- Running and due: The release changed while Helm was running. Helm is interrupted if it exceeds ``GRACE_S``.
- Deployed: The release becomes due when its files or images change, or one of its objects is missing.
- Failed: The release becomes due at the next deployment.

Each attempt first cleans up after the previous attempt (see ``revision.py``), so Helm can be stopped at any time.
"""

import re
import tempfile
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from copy import deepcopy
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client
from knarr.ctl.client.helm.program import Helm
from knarr.ctl.client.objects.charts import (
    INSTALL_EVENTS,
    UPGRADE_EVENTS,
    Release,
    hook_events,
    wait_until_established,
)
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.charts import preview_objects
from knarr.ctl.dev.project.documents import WEBHOOK_KINDS, Key, chart_of, defined_by, key_of
from knarr.ctl.dev.project.selection import providers
from knarr.ctl.dev.targets.pods.helm import ownership
from knarr.ctl.dev.targets.pods.helm.changes import hash_sources, renders_the_same
from knarr.ctl.dev.targets.pods.helm.rendered import deploy_arguments, write_chart
from knarr.ctl.dev.targets.pods.helm.revision import Prepare, Request, Revision, prepare_revision
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.rules import is_webhook_failure
from knarr.ctl.dev.targets.pods.templates import Version, Workload
from knarr.ctl.dev.targets.pods.tracker import Pods
from knarr.ctl.lib.errors import explain
from knarr.ctl.projects.progress import report_detail, report_progress
from knarr.rpc.blocking_client import run_blocking

GRACE_S = 10.0
"""How long Helm may run before a newer change, which might fix a stuck hook, interrupts it."""
WEBHOOK_RETRY_S = 3.0
"""The delay before retrying a release that failed because an admission webhook was not ready."""
_HELM_NOISE = re.compile(
    r"\d+ errors? occurred:\s*\* |unable to build kubernetes objects from \w+ manifest: "
    r'|resource mapping not found for name: "[^"]*" namespace: "[^"]*" from "": '
    r"|\s*ensure CRDs are installed first"
)


class _Inputs(NamedTuple):
    """The inputs of a Helm revision other than the chart's files."""

    versions: Mapping[str, Version | None]
    skipped: Collection[Key]
    revisions: Sequence[str]
    """The pod template hashes of the release's workloads, which also cover their ConfigMaps and Secrets."""


class _Deployed(NamedTuple):
    inputs: _Inputs
    revision: Revision


@dataclass
class _State:
    """The deployment state of one Helm release. It is discarded when the release's files change."""

    request: Request
    sources: str
    """A hash of the release's flags and local files."""
    inputs: _Inputs | None = None
    """The inputs of the most recently requested deployment."""
    deployed: _Deployed | None = None
    """The last successful deployment, or None if another deployment of the release has started since then."""
    is_due: bool = False
    not_before: float = 0
    unbuilt: set[str] = field(default_factory=set)
    """The release's services that are waiting for a build."""
    is_blocked: bool = False
    """Whether the whole release must wait for an image that has not been built yet."""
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
    """The workloads and manifests of a deployment. ``waiting`` maps each delayed workload to the reason."""

    workloads: list[Workload]
    documents: list[Document]
    waiting: dict[Key, str]


class Releases:
    """Deploys and tracks one project's Helm releases."""

    def __init__(self, client: Client, objects: Objects, pods: Pods, prepare: Prepare) -> None:
        self._client = client
        self._objects = objects
        self._pods = pods
        self._prepare = prepare
        self._states: list[_State] = []
        self._attempt: _Attempt | None = None
        self._cleanup = ExitStack()

    @property
    def is_deployed(self) -> bool:
        """Whether all releases are deployed and up to date."""
        return all(state.is_deployed for state in self._states)

    def reset(self, plan: Plan, has_found_charts: bool = False) -> None:
        """Switch to a new plan, and delete the releases and objects that the plan no longer contains.

        ``has_found_charts`` says whether an earlier run left chart objects in the cluster.
        """
        application = plan.application
        defined = plan.defined_objects
        if self._attempt and self._attempt.helm.wait(_remaining_s(self._attempt)):
            self._finish(self._attempt)  # after a failure, the release is deployed again
        self.close()
        names = [(release.namespace, release.name) for release in application.releases]
        had_releases = bool(self._states) or has_found_charts
        if names or had_releases:
            defined_keys = {key_of(document) for document in defined}
            run_blocking(ownership.prune(self._client, self._objects, names, defined_keys))
        selected = {key_of(document) for document in application.documents}
        is_defined = defined_by(defined)
        undefined = [item for item in plan.unknown_objects if not is_defined(item)]
        states = []
        for position, release in enumerate(application.releases, 1):
            number = str(position)
            previews = [item for item in defined if chart_of(item) == number]
            others = {key_of(item) for item in defined if chart_of(item) != number}
            unselected = {key_of(item) for item in previews} - selected
            unknown = [item for item in undefined if chart_of(item) == number]
            request = Request(release, number, previews, unselected, others, self._prepare, unknown)
            states.append(self._state_for(request))
        self._application = application
        self._states = states

    def request(self, versions: Mapping[str, Version], held: Collection[str]) -> None:
        """Schedule the changed or failed releases for deployment. ``held`` lists services waiting for a build."""
        for state in self._states:
            self._request_one(state, versions, held)

    def poll(self, is_building: bool) -> list[str]:
        """Check the running Helm process, start the next release if possible, and return any error messages."""
        errors = []
        if self._attempt:
            errors.append(self._poll_attempt(self._attempt))
        for state in self._states:
            if not state.is_due:
                continue
            if self._attempt:
                break
            if state.unbuilt and is_building:
                break  # a later release may need this one
            if state.inputs and not state.is_blocked and time.monotonic() >= state.not_before:
                errors.append(self._start(state, state.inputs))
        return [error for error in errors if error]

    def close(self) -> None:
        """Stop the running Helm process, after waiting for the rest of its grace period."""
        attempt = self._attempt
        self._attempt = None
        with self._cleanup:
            if attempt and not attempt.helm.wait(_remaining_s(attempt)):
                name = attempt.state.request.release.name
                report_progress(f"Helm release {name} is interrupted: the next deployment runs its hooks again.")

    def workloads(self) -> list[Workload]:
        """The workloads of all releases, without hooks."""
        return [workload for state in self._states for workload in state.workloads]

    def undeployed(self) -> set[str]:
        """Return the names of the workloads whose release is not up to date."""
        return {item.key.name for state in self._states if not state.is_deployed for item in state.workloads}

    def failed(self) -> set[str]:
        """Return the names of the workloads whose release failed and will not be retried until the next change."""
        stopped = [
            state for state in self._states if not (state.is_deployed or state.is_due or self._is_running(state))
        ]
        return {workload.key.name for state in stopped for workload in state.workloads}

    def progress(self) -> Progress:
        """Return the deployment progress of all releases. A hook is included only while it has pods."""
        hooks = []
        documents = []
        waiting = {}
        for state in self._states:
            hooks += [hook for hook in state.hooks if self._pods.of_revision(hook.revision)]
            documents += state.documents
            if state.is_deployed:
                continue
            for workload in state.workloads:
                if not self._pods.of_revision(workload.revision):
                    waiting[workload.key] = _reason(state)
        return Progress(self.workloads() + hooks, documents, waiting)

    def _state_for(self, request: Request) -> _State:
        """Return a release's existing state if it is deployed and unchanged, and a fresh state otherwise."""
        new = _State(request, hash_sources(request.release))
        for old in self._states:
            if self._is_unchanged(old, new):
                old.request = replace(old.request, others=request.others)
                return old
        return new

    def _request_one(self, state: _State, versions: Mapping[str, Version], held: Collection[str]) -> None:
        unselected = state.request.skipped
        previews = [item for item in state.request.previews if key_of(item) not in unselected]
        services = providers(self._application, previews)
        state.unbuilt = services & set(held)
        skipped = set()
        if any(map(_needs_all_workloads, previews)):
            # The held workloads keep their previous images, if they have any.
            state.is_blocked = bool(state.unbuilt - versions.keys())
        else:
            for document in previews:
                if providers(self._application, [document]) & state.unbuilt:
                    skipped.add(key_of(document))
        workloads = self._prepare(deepcopy(_ordinary_objects(previews, skipped)))
        inputs = _Inputs(
            versions={name: versions.get(name) for name in services},
            skipped=skipped,
            revisions=[workload.revision for workload in workloads],
        )
        is_running = self._is_running(state) and inputs == state.inputs
        state.inputs = inputs
        if state.deployed and state.is_deployed:
            state.is_due = False
            state.workloads = state.deployed.revision.workloads
        elif not is_running:
            state.is_due = True
            state.workloads = workloads
            state.hooks = []

    def _poll_attempt(self, attempt: _Attempt) -> str:
        """Collect Helm's result, or stop Helm if its work is outdated. Return an error message or an empty string."""
        has_exited = attempt.helm.wait(0)
        if attempt.state.is_due:
            is_slow = time.monotonic() > attempt.started_at + GRACE_S
            if has_exited or is_slow:
                self.close()
        elif has_exited:
            return self._finish(attempt)
        return ""

    def _is_running(self, state: _State) -> bool:
        return self._attempt is not None and self._attempt.state is state

    def _is_unchanged(self, old: _State, new: _State) -> bool:
        """Return whether a deployed release matches the newly planned release and all its objects still exist."""
        if not old.deployed or old.sources != new.sources:
            return False
        before = old.request
        after = new.request
        if before.number != after.number or before.skipped != after.skipped:
            return False

        def render() -> list[Document]:
            return preview_objects(after.release, after.number).objects

        deployed = old.deployed.revision.documents
        if not renders_the_same(before.previews, after.previews, deployed, render):
            return False
        return all(run_blocking(self._objects.find(document)) is not None for document in old.documents)

    def _start(self, state: _State, inputs: _Inputs) -> str:
        """Start Helm to deploy a release. Return an error message or an empty string."""
        request = replace(state.request, skipped={*state.request.skipped, *inputs.skipped})
        state.is_due = False
        state.deployed = None
        try:
            manifests = [item for item in self._application.documents if not chart_of(item)]
            wait_until_established(self._client, manifests)
            revision = run_blocking(prepare_revision(self._client, self._objects, request))
            helm = self._start_helm(request.release, revision)
        except Exception as err:
            return _handle_failure(state, err)
        if not state.not_before:
            verb = "Upgrading" if revision.is_upgrade else "Installing"
            report_detail(f"{verb} Helm release {request.release.name}")
        state.workloads = revision.workloads
        state.hooks = revision.hooks
        self._attempt = _Attempt(state, inputs, revision, helm, time.monotonic())
        return ""

    def _start_helm(self, release: Release, revision: Revision) -> Helm:
        """Write a temporary chart and start Helm on it. ``close`` cleans up both the chart and the process."""
        scratch = self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="knarr-chart-"))
        directory = Path(scratch)
        write_chart(directory, revision.record, revision.documents)
        args = deploy_arguments(directory, release, self._objects.project, revision.is_upgrade)
        helm = Helm(args, release.kubeconfig)
        self._cleanup.callback(helm.close)
        return helm

    def _finish(self, attempt: _Attempt) -> str:
        """Record the result of a finished Helm process. Return an error message or an empty string."""
        state = attempt.state
        revision = attempt.revision
        try:
            attempt.helm.result()
        except Exception as err:
            return _handle_failure(state, err)
        finally:
            self.close()
        state.deployed = _Deployed(attempt.inputs, revision)
        state.not_before = 0
        state.documents = _ordinary_objects(revision.documents, state.request.skipped)
        verb = "upgraded" if revision.is_upgrade else "installed"
        report_progress(f"Helm release {state.request.release.name} {verb}")
        return ""


def _ordinary_objects(documents: Sequence[Document], skipped: Collection[Key]) -> list[Document]:
    """Return ``documents`` without Helm hooks and without the objects in ``skipped``."""
    return [item for item in documents if not hook_events(item) and key_of(item) not in skipped]


def _remaining_s(attempt: _Attempt) -> float:
    return max(0, attempt.started_at + GRACE_S - time.monotonic())


def _handle_failure(state: _State, err: Exception) -> str:
    """Return a message for a failed release, or schedule a retry after a webhook failure.

    Unexpected exceptions are re-raised.
    """
    text = explain(err)
    if text is None:
        raise err
    name = state.request.release.name
    cause = condense_error(text.removeprefix("error: "))
    if not is_webhook_failure(cause):
        return f"error: cannot deploy the Helm release {name}: {cause}"
    if not state.not_before:
        report_progress(f"Helm release {name} is postponed until a webhook responds: {cause}")
    state.is_due = True
    state.not_before = time.monotonic() + WEBHOOK_RETRY_S
    return ""


def condense_error(text: str) -> str:
    """Remove boilerplate and repeated lines from a Helm error message.

    Helm's advice to install CRDs is removed too. It is wrong for removed APIs, and ``ctl dev`` prints its own advice.
    """
    text = _HELM_NOISE.sub("", text)
    lines = [line.removeprefix("\t* ") for line in re.split(r"\n| && ", text)]
    kept: list[str] = []
    for line in lines:
        if not any(earlier.endswith(line) for earlier in kept):
            kept.append(line)
    return "\n".join(kept)


def _needs_all_workloads(document: Document) -> bool:
    """Return whether an object is a Helm hook or a webhook that makes a partial deployment unsafe.

    A hook may depend on any workload, and a webhook without its backend could reject the backend's own pods.
    """
    is_deploy_hook = bool(hook_events(document) & (INSTALL_EVENTS | UPGRADE_EVENTS))
    return is_deploy_hook or document["kind"] in WEBHOOK_KINDS


def _reason(state: _State) -> str:
    release = f"the Helm release {state.request.release.name}"
    if state.is_due and state.unbuilt:
        return f"waiting for the build of {min(state.unbuilt)}, which {release} needs"
    return f"waiting for {release}"
