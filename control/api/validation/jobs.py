"""Validation of Jobs and CronJobs."""

import re
from collections.abc import Sequence
from contextlib import suppress

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import NULL, FieldErrors, go_quote
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.formats import cron, indexes, selectors
from knarr.control.api.meta import condition_is, copy_of, equal
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.objectmeta import validate_domain_path, validate_selector
from knarr.control.api.validation.pod import validate_template
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

COUNTS = (
    "parallelism",
    "completions",
    "activeDeadlineSeconds",
    "backoffLimit",
    "ttlSecondsAfterFinished",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
)
PARALLELISM_MAX = MANY_COMPLETIONS = MAX_FAILED_INDEXES_MAX = 100_000
"""Limits for Indexed jobs, which keep their status small."""
PARALLELISM_OF_MANY_MAX = MAX_FAILED_INDEXES_OF_MANY_MAX = 10_000
RULES_MAX, PATTERNS_MAX, EXIT_CODES_MAX, MANAGER_MAX = 20, 20, 255, 63
CRON_JOB_NAME_MAX = 52
"""The maximum length of a CronJob's name. Job names add an 11-character suffix and must fit in 63 characters."""
ACTIONS = enum_of(batch.PodFailurePolicyRule, "action")
CONCURRENCY = enum_of(batch.CronJobSpec, "concurrencyPolicy")

IMMUTABLE_FIELDS = ("completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy")
SCHEDULING = ("nodeSelector", "tolerations", "schedulingGates")
"""Pod template fields that may change while a Job is suspended. Node affinity and resources may change too."""


def validate_job(job: batch.Job, errors: FieldErrors) -> None:
    """Check the spec and the selector, and that the job's name yields valid pod hostnames."""
    spec = job.spec
    _validate_job_spec(spec, "spec", errors)
    if not spec.HasField("selector"):
        errors.required("spec.selector")
    known = len(errors.causes)
    validate_selector(spec.selector, "spec.selector", errors)
    if len(errors.causes) == known:
        _validate_match(spec, errors)
    if spec.completionMode == "Indexed" and spec.completions > 0:
        hostname = f"{job.metadata.name}-{spec.completions - 1}"
        if names.dns_label(hostname):
            message = f"will not able to create pod with invalid DNS label: {hostname}"
            errors.invalid("metadata.name", job.metadata.name, message)


def validate_new_job(job: batch.Job, errors: FieldErrors) -> None:
    """Check the pod labels and the selector of a new Job, unless it has ``manualSelector``."""
    if not job.spec.manualSelector and job.spec.HasField("selector"):
        _validate_pod_labels(job, errors)
        _validate_generated_selector(job, errors)


def _validate_pod_labels(job: batch.Job, errors: FieldErrors) -> None:
    """Check that the pod template's controller-uid and job-name labels, if present, match the Job."""
    labels = job.spec.template.metadata.labels
    for prefix in ("", "batch.kubernetes.io/"):
        for label, value in (("controller-uid", job.metadata.uid), ("job-name", job.metadata.name)):
            if labels.get(f"{prefix}{label}", value) != value:
                path = f"spec.template.metadata.labels[{prefix}{label}]"
                errors.invalid(path, dict(sorted(labels.items())), f"must be '{value}'")


def _validate_generated_selector(job: batch.Job, errors: FieldErrors) -> None:
    """Check that the selector of a Job without ``manualSelector`` matches the server-generated labels."""
    generated = {"controller-uid": job.metadata.uid, "job-name": job.metadata.name}
    for label, value in generated.items():
        if label not in job.spec.template.metadata.labels:
            errors.required(f"spec.template.metadata.labels[{label}]", f"must be '{value}'")
    generated |= {f"batch.kubernetes.io/{label}": value for label, value in generated.items()}
    with suppress(selectors.SelectorError):
        if not selectors.from_message(job.spec.selector).matches(generated):
            errors.invalid("spec.selector", job.spec.selector, "`selector` not auto-generated")


def _validate_match(spec: batch.JobSpec, errors: FieldErrors) -> None:
    labels = spec.template.metadata.labels
    try:
        matches = spec.HasField("selector") and selectors.from_message(spec.selector).matches(labels)
    except selectors.SelectorError:
        return
    if not matches:
        message = "`selector` does not match template `labels`"
        errors.invalid("spec.template.metadata.labels", dict(sorted(labels.items())) or NULL, message)


def _validate_job_spec(spec: batch.JobSpec, path: str, errors: FieldErrors) -> None:
    for name in COUNTS:
        if spec.HasField(name):
            errors.at_least(f"{path}.{name}", getattr(spec, name), 0)
    if spec.HasField("maxFailedIndexes") and not spec.HasField("backoffLimitPerIndex"):
        errors.required(f"{path}.backoffLimitPerIndex", "when maxFailedIndexes is specified")
    if spec.HasField("managedBy"):
        validate_domain_path(spec.managedBy, f"{path}.managedBy", errors)
        if len(spec.managedBy) > MANAGER_MAX:
            errors.too_long(f"{path}.managedBy", MANAGER_MAX)
    _validate_mode(spec, path, errors)
    if spec.HasField("podFailurePolicy"):
        rules = spec.podFailurePolicy.rules
        at = f"{path}.podFailurePolicy.rules"
        errors.max_items(at, rules, RULES_MAX)
        for index, rule in enumerate(rules):
            _validate_failure_rule(spec, rule, f"{at}[{index}]", errors)
    if spec.HasField("successPolicy"):
        _validate_success(spec, f"{path}.successPolicy", errors)
    policies = ("Failed",) if spec.HasField("podFailurePolicy") else enum_of(spec, "podReplacementPolicy")
    if spec.HasField("podReplacementPolicy") and spec.podReplacementPolicy not in policies:
        errors.not_supported(f"{path}.podReplacementPolicy", spec.podReplacementPolicy, policies)
    validate_template(spec.template, f"{path}.template", errors)
    _validate_restart_policy(spec, f"{path}.template.spec.restartPolicy", errors)


def _validate_mode(spec: batch.JobSpec, path: str, errors: FieldErrors) -> None:
    """Check the completion mode, and the fields that are allowed or required only for Indexed jobs."""
    errors.enum(path, spec, "completionMode")
    if spec.completionMode == "Indexed":
        _validate_indexed(spec, path, errors)
    elif spec.completionMode in ("", "NonIndexed"):
        for name in ("backoffLimitPerIndex", "maxFailedIndexes"):
            if spec.HasField(name):
                errors.invalid(f"{path}.{name}", getattr(spec, name), "requires indexed completion mode")


def _validate_indexed(spec: batch.JobSpec, path: str, errors: FieldErrors) -> None:
    failed = spec.maxFailedIndexes
    at = f"{path}.maxFailedIndexes"
    at_most = "must be less than or equal to"
    if not spec.HasField("completions"):
        errors.required(f"{path}.completions", "when completion mode is Indexed")
    if spec.parallelism > PARALLELISM_MAX:
        message = f"{at_most} {PARALLELISM_MAX} when completion mode is Indexed"
        errors.invalid(f"{path}.parallelism", spec.parallelism, message)
    if spec.HasField("completions") and failed > spec.completions:
        errors.invalid(at, failed, f"{at_most} completions")
    if failed > MAX_FAILED_INDEXES_MAX:
        errors.invalid(at, failed, f"{at_most} {MAX_FAILED_INDEXES_MAX}")
    if spec.completions <= MANY_COMPLETIONS or not spec.HasField("backoffLimitPerIndex"):
        return
    condition = f"when completions are above {MANY_COMPLETIONS} and used with backoff limit per index"
    if not spec.HasField("maxFailedIndexes"):
        errors.required(at, f"must be specified when completions is above {MANY_COMPLETIONS}")
    if spec.parallelism > PARALLELISM_OF_MANY_MAX:
        errors.invalid(f"{path}.parallelism", spec.parallelism, f"{at_most} {PARALLELISM_OF_MANY_MAX} {condition}")
    if failed > MAX_FAILED_INDEXES_OF_MANY_MAX:
        errors.invalid(at, failed, f"{at_most} {MAX_FAILED_INDEXES_OF_MANY_MAX} {condition}")


def _validate_restart_policy(spec: batch.JobSpec, path: str, errors: FieldErrors) -> None:
    """Check that a Job's restart policy is OnFailure or Never. With a podFailurePolicy, it must be Never."""
    restart = spec.template.spec.restartPolicy
    if restart in ("", "Always"):
        errors.required(path, 'valid values: "OnFailure", "Never"')
    elif restart not in ("OnFailure", "Never"):
        errors.not_supported(path, restart, ["OnFailure", "Never"], in_order=True)
    elif restart != "Never" and spec.HasField("podFailurePolicy"):
        errors.invalid(path, restart, 'only "Never" is supported when podFailurePolicy is specified')


def _validate_success(spec: batch.JobSpec, path: str, errors: FieldErrors) -> None:
    if spec.completionMode != "Indexed":
        errors.invalid(path, go_json(spec.successPolicy), "requires indexed completion mode")
        return
    rules = spec.successPolicy.rules
    path = f"{path}.rules"
    if not rules:
        errors.required(path, "at least one rules must be specified when the successPolicy is specified")
    errors.max_items(path, rules, RULES_MAX)
    for index, rule in enumerate(rules):
        _validate_success_rule(spec, rule, f"{path}[{index}]", errors)


def _validate_success_rule(spec: batch.JobSpec, rule: batch.SuccessPolicyRule, path: str, errors: FieldErrors) -> None:
    index_count = 0
    if not rule.HasField("succeededCount") and not rule.HasField("succeededIndexes"):
        errors.required(path, "at least one of succeededCount or succeededIndexes must be specified")
    if rule.HasField("succeededIndexes"):
        try:
            index_count = indexes.count(indexes.parse(rule.succeededIndexes, spec.completions))
        except indexes.IndexesError as err:
            message = f"error parsing succeededIndexes: {err}"
            errors.invalid(f"{path}.succeededIndexes", rule.succeededIndexes, message)
    if not rule.HasField("succeededCount"):
        return
    at = f"{path}.succeededCount"
    count = rule.succeededCount
    at_most = "must be less than or equal to"
    errors.at_least(at, count, 0)
    if count > spec.completions:
        errors.invalid(at, count, f"{at_most} {spec.completions} (the number of specified completions)")
    if rule.HasField("succeededIndexes") and count > index_count:
        message = f"{at_most} {index_count} (the number of indexes in the specified succeededIndexes field)"
        errors.invalid(at, count, message)


def _valid_values(values: Sequence[str]) -> str:
    return f"valid values: [{' '.join(map(go_quote, values))}]"


def _validate_failure_rule(
    spec: batch.JobSpec, rule: batch.PodFailurePolicyRule, path: str, errors: FieldErrors
) -> None:
    if not rule.action:
        errors.required(f"{path}.action", _valid_values(ACTIONS))
    elif rule.action not in ACTIONS:
        errors.not_supported(f"{path}.action", rule.action, ACTIONS)
    elif rule.action == "FailIndex" and not spec.HasField("backoffLimitPerIndex"):
        errors.invalid(f"{path}.action", rule.action, "requires the backoffLimitPerIndex to be set")
    if rule.HasField("onExitCodes"):
        _validate_exit_codes(spec.template.spec, rule.onExitCodes, f"{path}.onExitCodes", errors)
    errors.max_items(f"{path}.onPodConditions", rule.onPodConditions, PATTERNS_MAX)
    for index, pattern in enumerate(rule.onPodConditions):
        pattern_path = f"{path}.onPodConditions[{index}]"
        statuses = enum_of(pattern, "status")
        errors.invalid_for_each(f"{pattern_path}.type", pattern.type, names.qualified(pattern.type))
        if not pattern.status:
            errors.required(f"{pattern_path}.status", _valid_values(statuses))
        errors.one_of(f"{pattern_path}.status", pattern.status, statuses, required=False)
    if rule.HasField("onExitCodes") and rule.onPodConditions:
        errors.invalid(path, None, "specifying both OnExitCodes and OnPodConditions is not supported")
    if not rule.HasField("onExitCodes") and not rule.onPodConditions:
        errors.invalid(path, None, "specifying one of OnExitCodes and OnPodConditions is required")


def _validate_exit_codes(
    pod: core.PodSpec, codes: batch.PodFailurePolicyOnExitCodesRequirement, path: str, errors: FieldErrors
) -> None:
    values = [*codes.values]
    at = f"{path}.values"
    if not codes.operator:
        errors.required(f"{path}.operator", _valid_values(enum_of(codes, "operator")))
    errors.one_of(f"{path}.operator", codes.operator, enum_of(codes, "operator"), required=False)
    containers = {container.name for container in (*pod.containers, *pod.initContainers)}
    if codes.HasField("containerName") and codes.containerName not in containers:
        message = "must be one of the container or initContainer names in the pod template"
        errors.invalid(f"{path}.containerName", codes.containerName, message)
    if not values:
        errors.invalid(at, NULL, "at least one value is required")
    errors.max_items(at, values, EXIT_CODES_MAX)
    for index, value in enumerate(values):
        if codes.operator == "In" and value == 0:
            errors.invalid(f"{at}[{index}]", value, "must not be 0 for the In operator")
        check_budget(index)
        if value in values[:index]:
            errors.duplicate(f"{at}[{index}]", value)
    if values != sorted(values):
        errors.invalid(at, values, "must be ordered")


# -- updates -----------------------------------------------------------------------------------------------------


def validate_job_update(new: batch.Job, old: batch.Job, errors: FieldErrors) -> None:
    """Forbid changes to a Job's immutable fields.

    An Indexed Job may change completions together with parallelism. A suspended Job with no active pods may change the
    metadata, scheduling constraints and resources in its pod template.
    """
    is_paired = new.spec.completionMode == "Indexed" and new.spec.HasField("completions")
    if not is_paired:
        errors.immutable_field("completions", new.spec, old.spec)
    elif new.spec.completions not in (old.spec.completions, new.spec.parallelism):
        errors.invalid("spec.completions", new.spec.completions, "can only be modified in tandem with spec.parallelism")
    errors.immutable_field("selector", new.spec, old.spec)
    before, after = copy_of(old.spec.template), copy_of(new.spec.template)
    is_stopped = not old.status.HasField("startTime") or condition_is(old.status.conditions, "Suspended")
    is_mutable = old.spec.suspend and is_stopped and not old.status.active
    if is_mutable:
        for template in (before, after):
            template.ClearField("metadata")
            template.spec.affinity.nodeAffinity.CopyFrom(core.NodeAffinity())
            template.spec.affinity.nodeAffinity.SetInParent()
            for name in SCHEDULING:
                template.spec.ClearField(name)
            for container in (*template.spec.initContainers, *template.spec.containers):
                container.ClearField("resources")
    if not equal(before, after):
        errors.invalid(
            "spec.template.spec" if is_mutable else "spec.template", go_json(new.spec.template), "field is immutable"
        )
    for name in IMMUTABLE_FIELDS:
        errors.immutable_field(name, new.spec, old.spec)


# -- cron jobs ---------------------------------------------------------------------------------------------------


def validate_cron_job(job: batch.CronJob, errors: FieldErrors) -> None:
    """Check the schedule, the concurrency policy, the job template and the limits."""
    spec = job.spec
    template = job.spec.jobTemplate.spec
    path = "spec.jobTemplate.spec"
    _validate_schedule(spec, errors)
    errors.one_of("spec.concurrencyPolicy", spec.concurrencyPolicy, CONCURRENCY)
    _validate_job_spec(template, path, errors)
    if template.HasField("selector"):
        errors.invalid(f"{path}.selector", template.selector, "`selector` will be auto-generated")
    if template.manualSelector:
        errors.not_supported(f"{path}.manualSelector", True, ["nil", "false"], in_order=True)
    for name in ("successfulJobsHistoryLimit", "failedJobsHistoryLimit"):
        errors.at_least(f"spec.{name}", getattr(spec, name), 0)


def validate_new_cron_job(job: batch.CronJob, errors: FieldErrors) -> None:
    """Limit the length of a CronJob's name, because Job names are formed by adding a suffix."""
    if len(job.metadata.name) > CRON_JOB_NAME_MAX:
        errors.invalid("metadata.name", job.metadata.name, names.too_long(CRON_JOB_NAME_MAX))


def _validate_schedule(spec: batch.CronJobSpec, errors: FieldErrors) -> None:
    path = "spec.schedule"
    if not spec.schedule:
        errors.required(path)
    else:
        try:
            cron.parse(re.sub(r"^(CRON_)?TZ=\S+ ", "", spec.schedule))
        except cron.CronError as err:
            errors.invalid(path, spec.schedule, str(err))
        if "TZ" in spec.schedule:
            message = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead"
            errors.invalid(path, spec.schedule, message)
    errors.at_least("spec.startingDeadlineSeconds", spec.startingDeadlineSeconds, 0)
    if spec.HasField("timeZone") and not spec.timeZone:
        errors.invalid("spec.timeZone", "", "timeZone must be nil or non-empty string")
    elif spec.timeZone == "Local":
        message = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
        errors.invalid("spec.timeZone", spec.timeZone, message)
    elif spec.timeZone:
        try:
            cron.zone_of(spec.timeZone)
        except cron.CronError as err:
            errors.invalid("spec.timeZone", spec.timeZone, str(err))
