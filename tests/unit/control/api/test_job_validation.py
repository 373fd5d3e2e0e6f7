"""Validation of Jobs and CronJobs, including immutable fields."""

from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.api.kinds import by_message
from knarr.control.api.validation import validate, validate_new, validate_update
from knarr.control.apiserver.admission.strategy import prepare_create
from knarr.protos.k8s.meta_v1_pb2 import Time

POD = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}
LABELS = {"a": "b"}
INDEXED = {"completionMode": "Indexed", "completions": 3}


def prepare(kind: str, name: str, spec: dict[str, Any]) -> Any:
    """An object as the apiserver sees it at validation time."""
    metadata = {"name": name, "namespace": "default"}
    obj = from_json({"apiVersion": "batch/v1", "kind": kind, "metadata": metadata, "spec": spec})
    prepare_create(by_message(obj), obj, Time(seconds=1))
    set_defaults(obj)
    return obj


def job(name: str = "pi", **spec: Any) -> Any:
    return prepare("Job", name, {"template": {"spec": POD}, **spec})


def cron_job(name: str = "tick", **spec: Any) -> Any:
    return prepare(
        "CronJob", name, {"schedule": "@daily", "jobTemplate": {"spec": {"template": {"spec": POD}}}, **spec}
    )


def policy(**rule: Any) -> dict[str, Any]:
    return {"podFailurePolicy": {"rules": [{"action": "Ignore", **rule}]}}


def on_exit(*values: int, operator: str = "In", container: str = "c") -> dict[str, Any]:
    return {"onExitCodes": {"containerName": container, "operator": operator, "values": list(values)}}


@pytest.mark.parametrize(
    "obj",
    [
        job(),
        job(**INDEXED, backoffLimitPerIndex=1, successPolicy={"rules": [{"succeededIndexes": "0-1"}]}),
        job(**policy(**on_exit(1, 2))),
        job(**policy(onPodConditions=[{"type": "DisruptionTarget"}])),
        job(
            manualSelector=True,
            selector={"matchLabels": {"a": "b"}},
            template={"metadata": {"labels": {"a": "b"}}, "spec": POD},
        ),
        job(managedBy="acme.io/foo"),
        cron_job(),
        cron_job(schedule="*/5 9-17 * * mon-fri", timeZone="Europe/Berlin"),
    ],
)
def test_valid_jobs_and_cron_jobs_pass(obj: Any) -> None:
    assert not validate(obj)


@pytest.mark.parametrize(
    ("obj", "field", "expected"),
    [
        (job(backoffLimit=-1), "spec.backoffLimit", "greater than or equal to 0"),
        (job(completionMode="Random"), "spec.completionMode", 'Unsupported value: "Random"'),
        (job(completionMode="Indexed", parallelism=1), "spec.completions", "when completion mode is Indexed"),
        (job(**INDEXED, parallelism=1_000_000), "spec.parallelism", "less than or equal to 100000"),
        (job("a" * 62, **INDEXED), "metadata.name", f"invalid DNS label: {'a' * 62}-2"),
        (job(backoffLimitPerIndex=1), "spec.backoffLimitPerIndex", "requires indexed completion mode"),
        (job(**INDEXED, maxFailedIndexes=1), "spec.backoffLimitPerIndex", "when maxFailedIndexes is specified"),
        (job(**INDEXED, successPolicy={}), "spec.successPolicy.rules", "Required value"),
        (
            job(**INDEXED, successPolicy={"rules": [{"succeededIndexes": "0-3"}]}),
            "spec.successPolicy.rules[0].succeededIndexes",
            'error parsing succeededIndexes: too large index: "3"',
        ),
        (
            job(**INDEXED, successPolicy={"rules": [{"succeededIndexes": "0-1", "succeededCount": 3}]}),
            "spec.successPolicy.rules[0].succeededCount",
            "less than or equal to 2 (the number of indexes in the specified succeededIndexes field)",
        ),
        (
            job(**policy()),
            "spec.podFailurePolicy.rules[0]",
            "specifying one of OnExitCodes and OnPodConditions is required",
        ),
        (job(**policy(**on_exit(0))), "spec.podFailurePolicy.rules[0].onExitCodes.values[0]", "must not be 0"),
        (job(**policy(**on_exit(2, 1))), "spec.podFailurePolicy.rules[0].onExitCodes.values", "must be ordered"),
        (
            job(**policy(**on_exit(1, container="d"))),
            "spec.podFailurePolicy.rules[0].onExitCodes.containerName",
            "must be one of the container",
        ),
        (
            job(**policy(**on_exit(1), action="FailIndex")),
            "spec.podFailurePolicy.rules[0].action",
            "requires the backoffLimitPerIndex",
        ),
        (
            job(**policy(**on_exit(1)), template={"spec": {**POD, "restartPolicy": "OnFailure"}}),
            "spec.template.spec.restartPolicy",
            'only "Never" is supported',
        ),
        (
            job(**policy(**on_exit(1)), podReplacementPolicy="TerminatingOrFailed"),
            "spec.podReplacementPolicy",
            "Failed",
        ),
        (
            job(template={"metadata": {"labels": {"job-name": "other"}}, "spec": POD}),
            "spec.template.metadata.labels[job-name]",
            "must be 'pi'",
        ),
        (job(selector={"matchLabels": {"a": "b"}}), "spec.template.metadata.labels", "`selector` does not match"),
        (job(manualSelector=True), "spec.selector", "Required value"),
        (job(managedBy="me"), "spec.managedBy", "domain-prefixed path"),
        (cron_job(schedule="* * * *"), "spec.schedule", "expected exactly 5 fields, found 4"),
        (cron_job(schedule="TZ=UTC @daily"), "spec.schedule", "use timeZone field instead"),
        (cron_job(timeZone="Mars/Olympus"), "spec.timeZone", "unknown time zone"),
        (cron_job("a" * 53), "metadata.name", "no more than 52"),
        (cron_job(startingDeadlineSeconds=-1), "spec.startingDeadlineSeconds", "greater than or equal to 0"),
        (
            cron_job(jobTemplate={"spec": {"template": {"spec": POD}, "selector": {}}}),
            "spec.jobTemplate.spec.selector",
            "auto-generated",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 60 else "",
)
def test_invalid_jobs_are_reported_by_field(obj: Any, field: str, expected: str) -> None:
    causes = [(cause.field, cause.message) for cause in validate_new(obj, by_message(obj))]
    assert any(path == field and expected in message for path, message in causes), causes


def update_errors(old: Any, **spec: Any) -> list[str]:
    new = meta.copy_of(old)
    new.spec.MergeFrom(type(new.spec)(**spec))
    return [cause.field for cause in validate_update(new, old)]


def test_a_jobs_template_is_immutable_but_its_parallelism_is_not() -> None:
    assert not update_errors(job(), parallelism=5, suspend=True, backoffLimit=1, activeDeadlineSeconds=9)
    assert update_errors(job(), completions=2) == ["spec.completions"]
    assert not update_errors(job(**INDEXED), completions=2, parallelism=2)
    assert update_errors(job(), managedBy="acme.io/foo") == ["spec.managedBy"]
    assert "spec.podFailurePolicy" in update_errors(job(), **policy(**on_exit(1)))


def test_only_placement_and_resources_change_in_the_template_of_a_suspended_job() -> None:
    for suspend, image, field in (
        (False, "i", ["spec.template"]),
        (True, "i", []),
        (True, "j", ["spec.template.spec"]),
    ):
        old = job(suspend=suspend)
        new = meta.copy_of(old)
        new.spec.template.spec.nodeSelector["disk"] = "ssd"
        new.spec.template.spec.containers[0].resources.requests["cpu"].string = "1"
        new.spec.template.spec.containers[0].image = image
        assert [cause.field for cause in validate_update(new, old)] == field
