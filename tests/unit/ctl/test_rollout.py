"""Rollout status, with kubectl's messages."""

from collections.abc import Callable
from typing import Any

import pytest

from knarr.ctl.kubectl.common.rollout_status import REVISION, progress
from knarr.ctl.kubectl.workloads.rollout.common import revision_of
from knarr.ctl.kubectl.workloads.rollout.history import annotations_with, template_in
from knarr.ctl.kubectl.workloads.rollout.status import progress_of_revision
from knarr.ctl.lib.errors import CtlError


@pytest.fixture
def deployment(manifest: Callable[[str], Any]) -> Callable[[str], Any]:
    def make(status: str) -> Any:
        return manifest(
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web, generation: 2}\n"
            f"spec: {{replicas: 3, selector: {{}}, template: {{}}}}\nstatus: {status}"
        )

    return make


WAITING = 'Waiting for deployment "web" rollout to finish: '


@pytest.mark.parametrize(
    ("status", "text", "over"),
    [
        ("{observedGeneration: 1}", "Waiting for deployment spec update to be observed...", False),
        ("{updatedReplicas: 1, replicas: 3}", f"{WAITING}1 out of 3 new replicas have been updated...", False),
        ("{updatedReplicas: 3, replicas: 4}", f"{WAITING}1 old replicas are pending termination...", False),
        (
            "{updatedReplicas: 3, replicas: 3, availableReplicas: 2}",
            f"{WAITING}2 of 3 updated replicas are available...",
            False,
        ),
        (
            "{updatedReplicas: 3, replicas: 3, availableReplicas: 3}",
            'deployment "web" successfully rolled out',
            True,
        ),
    ],
)
def test_progress_is_reported_until_the_rollout_completes(
    deployment: Callable[[str], Any], status: str, text: str, over: bool
) -> None:
    if "observedGeneration" not in status:
        status = status.replace("{", "{observedGeneration: 2, ", 1)
    assert progress(deployment(status)) == (text, over)


def test_a_rollout_fails_after_its_progress_deadline(deployment: Callable[[str], Any]) -> None:
    stuck = (
        "{observedGeneration: 2, conditions: [{type: Progressing, status: 'False', reason: ProgressDeadlineExceeded}]}"
    )
    with pytest.raises(CtlError, match="exceeded its progress deadline"):
        progress(deployment(stuck))


@pytest.mark.parametrize(
    ("kind", "status", "text", "over"),
    [
        ("DaemonSet", "observedGeneration: 1", "Waiting for daemon set spec update to be observed...", False),
        (
            "DaemonSet",
            "desiredNumberScheduled: 3, updatedNumberScheduled: 1",
            'Waiting for daemon set "web" rollout to finish: 1 out of 3 new pods have been updated...',
            False,
        ),
        (
            "DaemonSet",
            "desiredNumberScheduled: 3, updatedNumberScheduled: 3, numberAvailable: 2",
            'Waiting for daemon set "web" rollout to finish: 2 of 3 updated pods are available...',
            False,
        ),
        (
            "DaemonSet",
            "desiredNumberScheduled: 3, updatedNumberScheduled: 3, numberAvailable: 3",
            'daemon set "web" successfully rolled out',
            True,
        ),
        ("StatefulSet", "readyReplicas: 2", "Waiting for 1 pods to be ready...", False),
        (
            "StatefulSet",
            "readyReplicas: 3, updatedReplicas: 1",
            "Waiting for partitioned roll out to finish: 1 out of 2 new pods have been updated...",
            False,
        ),
        (
            "StatefulSet",
            "readyReplicas: 3, updatedReplicas: 2",
            "partitioned roll out complete: 2 new pods have been updated...",
            True,
        ),
    ],
)
def test_daemon_sets_and_stateful_sets_report_progress(
    manifest: Callable[[str], Any], kind: str, status: str, text: str, over: bool
) -> None:
    status = status if "observedGeneration" in status else f"observedGeneration: 2, {status}"
    partition = "rollingUpdate: {partition: 1}, " if kind == "StatefulSet" else ""
    replicas = "replicas: 3, " if kind == "StatefulSet" else ""
    obj = manifest(
        f"apiVersion: apps/v1\nkind: {kind}\nmetadata: {{name: web, generation: 2}}\n"
        f"spec: {{{replicas}selector: {{}}, template: {{}}, updateStrategy: {{{partition}type: RollingUpdate}}}}\n"
        f"status: {{{status}}}"
    )
    assert progress(obj) == (text, over)


def test_a_controller_revision_keeps_a_template(manifest: Callable[[str], Any]) -> None:
    template = "{$patch: replace, metadata: {labels: {a: b}}, spec: {containers: []}}"
    revision = manifest(
        f"apiVersion: apps/v1\nkind: ControllerRevision\nmetadata: {{name: web-1}}\nrevision: 4\n"
        f"data: {{spec: {{template: {template}}}}}"
    )
    assert revision_of(revision) == 4
    assert template_in(revision) == {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}


def test_a_rollback_restores_the_annotations_of_the_revision(manifest: Callable[[str], Any]) -> None:
    text = "apiVersion: apps/v1\nkind: {}\nmetadata: {{name: web, annotations: {{{}: '{}', cause: {}, {}: x}}}}"
    before = manifest(text.format("ReplicaSet", REVISION, 1, "first", "old"))
    now = manifest(text.format("Deployment", REVISION, 2, "second", "new"))
    assert annotations_with(before, now) == {REVISION: "2", "cause": "first", "old": "x"}


def test_a_rollout_within_its_deadline_has_not_failed(deployment: Callable[[str], Any]) -> None:
    status = "{observedGeneration: 2, conditions: [{type: Progressing, status: 'True', reason: ReplicaSetUpdated}]}"
    assert not progress(deployment(status))[1]


@pytest.mark.parametrize("kind", ["StatefulSet", "DaemonSet"])
def test_only_a_deployment_must_be_at_the_requested_revision(manifest: Any, deployment: Any, kind: str) -> None:
    spec = "{updateStrategy: {type: RollingUpdate}}"
    workload = manifest(f"apiVersion: apps/v1\nkind: {kind}\nmetadata: {{name: db}}\nspec: {spec}")
    assert progress_of_revision(workload, 7) == progress(workload)
    with pytest.raises(CtlError, match=r"desired revision \(7\) is different"):
        progress_of_revision(deployment("{}"), 7)
