"""Validation of workloads such as Deployments and StatefulSets, of their revisions, and of disruption budgets."""

from collections.abc import Mapping

from knarr.control.api.checks import names
from knarr.control.api.checks.field_errors import IMMUTABLE, NULL, FieldErrors
from knarr.control.api.checks.go_format import go_json
from knarr.control.api.formats import selectors
from knarr.control.api.meta import copy_of, equal
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.validation.claims import validate_claim_spec
from knarr.control.api.validation.objectmeta import validate_selector
from knarr.control.api.validation.pod import validate_template
from knarr.formats.units import saturated_int
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import policy_v1_pb2 as policy
from knarr.protos.k8s.intstr_pb2 import IntOrString
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector

TEMPLATE = "spec.template"
RETENTIONS = enum_of(apps.StatefulSetPersistentVolumeClaimRetentionPolicy, "whenDeleted")


def validate_pod_template_object(obj: core.PodTemplate, errors: FieldErrors) -> None:
    """Check the template in a PodTemplate object."""
    validate_template(obj.template, "template", errors)


def validate_replication_controller(rc: core.ReplicationController, errors: FieldErrors) -> None:
    """Check the replicas, the selector and the template. The selector must match the template's labels."""
    errors.at_least("spec.minReadySeconds", rc.spec.minReadySeconds, 0)
    if not rc.spec.selector:
        errors.required("spec.selector")
    errors.at_least("spec.replicas", rc.spec.replicas, 0)
    if not rc.spec.HasField("template"):
        errors.required(TEMPLATE)
        return
    if rc.spec.selector:
        _validate_match(selectors.from_labels(rc.spec.selector), rc.spec.template, errors)
    _validate_template(rc.spec.template, "ReplicationController", errors)


def validate_replica_set(replicas: apps.ReplicaSet, errors: FieldErrors) -> None:
    """Check the replicas, the selector and the template."""
    errors.at_least("spec.replicas", replicas.spec.replicas, 0)
    errors.at_least("spec.minReadySeconds", replicas.spec.minReadySeconds, 0)
    _validate_selection(replicas.spec, "deployment", "ReplicaSet", errors)


def validate_deployment(deployment: apps.Deployment, errors: FieldErrors) -> None:
    """Check the replicas, the selector, the template, the rollout strategy and the progress deadline."""
    spec = deployment.spec
    errors.at_least("spec.replicas", spec.replicas, 0)
    _validate_selection(spec, "deployment", "ReplicaSet", errors)
    _validate_strategy(spec.strategy, "spec.strategy", errors)
    for name in ("minReadySeconds", "revisionHistoryLimit", "progressDeadlineSeconds"):
        errors.at_least(f"spec.{name}", getattr(spec, name), 0)
    if spec.HasField("progressDeadlineSeconds") and spec.progressDeadlineSeconds <= spec.minReadySeconds:
        detail = "must be greater than minReadySeconds"
        errors.invalid("spec.progressDeadlineSeconds", spec.progressDeadlineSeconds, detail)


def _validate_strategy(strategy: apps.DeploymentStrategy, path: str, errors: FieldErrors) -> None:
    rolling = strategy.rollingUpdate
    at = f"{path}.rollingUpdate"
    if strategy.type == "Recreate":
        if strategy.HasField("rollingUpdate"):
            errors.forbidden(at, "may not be specified when strategy `type` is 'Recreate'")
    elif strategy.type != "RollingUpdate":
        errors.not_supported(path, go_json(strategy), enum_of(strategy, "type"))
    else:
        for name in ("maxUnavailable", "maxSurge"):
            _validate_int_or_percent(getattr(rolling, name), f"{at}.{name}", errors)
        if not _count(rolling.maxUnavailable) and not _count(rolling.maxSurge):
            errors.invalid(f"{at}.maxUnavailable", rolling.maxUnavailable, "may not be 0 when `maxSurge` is 0")
        _validate_max_percent(rolling.maxUnavailable, f"{at}.maxUnavailable", errors)


def validate_daemon_set(daemons: apps.DaemonSet, errors: FieldErrors) -> None:
    """Validate a DaemonSet's selector, pod template and update strategy."""
    spec = daemons.spec
    strategy = daemons.spec.updateStrategy
    path = "spec.updateStrategy"
    selector_errors = FieldErrors()
    validate_selector(spec.selector, "spec.selector", selector_errors)
    errors.causes += selector_errors.causes
    if not selector_errors.causes:
        selector = selectors.from_message(spec.selector) if spec.HasField("selector") else None
        _validate_match(selector, spec.template, errors)
    if spec.HasField("selector") and _is_empty(spec.selector):
        errors.invalid("spec.selector", spec.selector, "empty selector is invalid for daemonset")
    _validate_template(spec.template, "DaemonSet", errors)
    errors.at_least("spec.minReadySeconds", spec.minReadySeconds, 0)
    if strategy.type == "RollingUpdate":
        _validate_daemons_update(strategy.rollingUpdate, f"{path}.rollingUpdate", errors)
    elif strategy.type != "OnDelete":
        errors.not_supported(path, go_json(strategy), enum_of(strategy, "type"), in_order=True)
    errors.at_least("spec.revisionHistoryLimit", spec.revisionHistoryLimit, 0)


def _validate_daemons_update(rolling: apps.RollingUpdateDaemonSet, path: str, errors: FieldErrors) -> None:
    fields = ("maxUnavailable", "maxSurge")
    for name in fields:
        _validate_int_or_percent(getattr(rolling, name), f"{path}.{name}", errors)
    for name in fields:
        _validate_max_percent(getattr(rolling, name), f"{path}.{name}", errors)
    nonzero = [bool(_count(getattr(rolling, name))) for name in fields]
    if all(nonzero):
        errors.invalid(f"{path}.maxSurge", rolling.maxSurge, "may not be set when maxUnavailable is non-zero")
    elif not any(nonzero):
        errors.required(f"{path}.maxUnavailable", "cannot be 0 when maxSurge is 0")


def validate_stateful_set(stateful: apps.StatefulSet, errors: FieldErrors) -> None:
    """Validate a StatefulSet's policies, update strategy, claim templates, selector and pod template."""
    spec = stateful.spec
    if spec.podManagementPolicy not in enum_of(spec, "podManagementPolicy"):
        message = "must be 'OrderedReady' or 'Parallel'"
        errors.invalid("spec.podManagementPolicy", spec.podManagementPolicy, message)
    _validate_ordered_update(spec.updateStrategy, "spec.updateStrategy", errors)
    for name in ("whenDeleted", "whenScaled"):
        retention = getattr(spec.persistentVolumeClaimRetentionPolicy, name)
        if retention not in RETENTIONS:
            path = f"spec.persistentVolumeClaimRetentionPolicy.{name}"
            errors.not_supported(path, retention, RETENTIONS, in_order=True)
    for index, claim in enumerate(spec.volumeClaimTemplates):
        validate_claim_spec(claim.spec, f"spec.volumeClaimTemplates[{index}].spec", errors)
    errors.at_least("spec.replicas", spec.replicas, 0)
    errors.at_least("spec.minReadySeconds", spec.minReadySeconds, 0)
    errors.at_least("spec.ordinals.start", spec.ordinals.start, 0)
    if spec.serviceName:
        errors.invalid_for_each("spec.serviceName", spec.serviceName, names.dns_label(spec.serviceName))
    _validate_selection(with_claims(stateful).spec, "statefulset", "StatefulSet", errors)


def _validate_ordered_update(strategy: apps.StatefulSetUpdateStrategy, path: str, errors: FieldErrors) -> None:
    rolling = strategy.rollingUpdate
    at = f"{path}.rollingUpdate"
    if strategy.type == "OnDelete":
        if strategy.HasField("rollingUpdate"):
            errors.invalid(at, go_json(rolling), "only allowed for updateStrategy 'RollingUpdate'")
    elif strategy.type != "RollingUpdate":
        errors.invalid(path, go_json(strategy), "must be 'RollingUpdate' or 'OnDelete'")
    else:
        errors.at_least(f"{at}.partition", rolling.partition, 0)
        if rolling.HasField("maxUnavailable"):
            _validate_int_or_percent(rolling.maxUnavailable, f"{at}.maxUnavailable", errors)
            if not _count(rolling.maxUnavailable):
                errors.invalid(f"{at}.maxUnavailable", rolling.maxUnavailable, "cannot be 0")
            _validate_max_percent(rolling.maxUnavailable, f"{at}.maxUnavailable", errors)


def with_claims(stateful: apps.StatefulSet) -> apps.StatefulSet:
    """Return a copy of the StatefulSet whose pod template has a volume for each claim template.

    These volumes replace any existing volumes of the same name. The hostname and subdomain are cleared, because they
    are set separately for each pod.
    """
    result: apps.StatefulSet = copy_of(stateful)
    claimed = [claim.metadata.name for claim in stateful.spec.volumeClaimTemplates]
    others = [volume for volume in stateful.spec.template.spec.volumes if volume.name not in claimed]
    pod = result.spec.template.spec
    del pod.volumes[:]
    for name in dict.fromkeys(claimed):
        pod.volumes.add(name=name).volumeSource.persistentVolumeClaim.claimName = name
    pod.volumes.extend(others)
    pod.ClearField("hostname")
    pod.ClearField("subdomain")
    return result


# -- selectors and templates -------------------------------------------------------------------------------------


def _validate_selection(
    spec: apps.ReplicaSetSpec | apps.DeploymentSpec | apps.DaemonSetSpec | apps.StatefulSetSpec,
    kind_name: str,
    kind: str,
    errors: FieldErrors,
) -> None:
    """Validate a workload's selector and pod template. ``kind_name`` and ``kind`` are used only in error messages."""
    if not spec.HasField("selector"):
        errors.required("spec.selector")
    selector_errors = FieldErrors()
    validate_selector(spec.selector, "spec.selector", selector_errors)
    errors.causes += selector_errors.causes
    if spec.HasField("selector") and _is_empty(spec.selector):
        errors.invalid("spec.selector", spec.selector, f"empty selector is invalid for {kind_name}")
    if selector_errors.causes:
        errors.invalid("spec.selector", spec.selector, "" if kind_name == "statefulset" else "invalid label selector")
        return
    _validate_match(selectors.from_message(spec.selector) if spec.HasField("selector") else None, spec.template, errors)
    _validate_template(spec.template, kind, errors)


def _is_empty(selector: LabelSelector) -> bool:
    return not selector.matchLabels and not selector.matchExpressions


def _validate_match(selector: selectors.Selector | None, template: core.PodTemplateSpec, errors: FieldErrors) -> None:
    """Check that the selector is present and matches the pod template's labels."""
    labels: Mapping[str, str] = template.metadata.labels
    if selector is None or not selector.matches(labels):
        message = "`selector` does not match template `labels`"
        errors.invalid(f"{TEMPLATE}.metadata.labels", dict(sorted(labels.items())) or NULL, message)


def _validate_template(template: core.PodTemplateSpec, kind: str, errors: FieldErrors) -> None:
    """Validate the pod template of a long-running workload, which needs restartPolicy Always and no deadline."""
    validate_template(template, TEMPLATE, errors)
    if template.spec.restartPolicy != "Always":
        errors.not_supported(f"{TEMPLATE}.spec.restartPolicy", template.spec.restartPolicy, ["Always"])
    if template.spec.HasField("activeDeadlineSeconds"):
        message = f"activeDeadlineSeconds in {kind} is not Supported"
        errors.forbidden(f"{TEMPLATE}.spec.activeDeadlineSeconds", message)


# -- counts and percentages --------------------------------------------------------------------------------------


def _validate_int_or_percent(value: IntOrString, path: str, errors: FieldErrors) -> None:
    """Check that the value is a non-negative integer or a percentage."""
    if value.type == 0:
        errors.at_least(path, value.intVal, 0)
    else:
        errors.invalid_for_each(path, value, names.percent(value.strVal))


def _validate_max_percent(value: IntOrString, path: str, errors: FieldErrors) -> None:
    if value.type == 1 and not names.percent(value.strVal) and saturated_int(value.strVal[:-1]) > 100:
        errors.invalid(path, value, "must not be greater than 100%")


def _count(value: IntOrString) -> int:
    """Return the number in an integer or a percentage, such as 25 for "25%". Return 0 for a malformed string."""
    digits = value.strVal.removesuffix("%")
    if value.type == 0:
        return value.intVal
    return saturated_int(digits) if digits.isdecimal() else 0


def validate_budget(budget: policy.PodDisruptionBudget, errors: FieldErrors) -> None:
    """Check the selector and the limit, which is either minAvailable or maxUnavailable."""
    spec = budget.spec
    if spec.HasField("minAvailable") and spec.HasField("maxUnavailable"):
        errors.invalid("spec", go_json(spec), "minAvailable and maxUnavailable cannot be both set")
    for name in ("minAvailable", "maxUnavailable"):
        _validate_int_or_percent(getattr(spec, name), f"spec.{name}", errors)
        _validate_max_percent(getattr(spec, name), f"spec.{name}", errors)
    validate_selector(spec.selector, "spec.selector", errors)
    errors.enum("spec", spec, "unhealthyPodEvictionPolicy")


# -- updates -----------------------------------------------------------------------------------------------------


def validate_fixed_selector(
    new: apps.ReplicaSet | apps.Deployment | apps.DaemonSet,
    old: apps.ReplicaSet | apps.Deployment | apps.DaemonSet,
    errors: FieldErrors,
) -> None:
    """Forbid changes to the selector, because it determines which pods belong to the workload."""
    errors.immutable_field("selector", new.spec, old.spec)


def validate_stateful_set_update(new: apps.StatefulSet, old: apps.StatefulSet, errors: FieldErrors) -> None:
    """Forbid changes to a StatefulSet's immutable fields, such as its selector and volume claim templates."""
    errors.immutable_field("selector", new.spec, old.spec)
    for name in ("serviceName", "podManagementPolicy"):
        errors.immutable(f"spec.{name}", getattr(new.spec, name), getattr(old.spec, name))
    after, before = (apps.StatefulSetSpec(volumeClaimTemplates=obj.spec.volumeClaimTemplates) for obj in (new, old))
    for claim in (*before.volumeClaimTemplates, *after.volumeClaimTemplates):
        claim.ClearField("status")
    if not equal(after, before):
        errors.invalid("spec.volumeClaimTemplates", new.spec.volumeClaimTemplates or NULL, IMMUTABLE)


def validate_controller_revision(revision: apps.ControllerRevision, errors: FieldErrors) -> None:
    """Check that a ControllerRevision's data is a JSON object and its revision number is not negative."""
    errors.at_least("revision", revision.revision, 0)
    data = revision.data.raw.strip()
    if not data or data == b"null":
        errors.required("data", "data is mandatory")
    elif not data.startswith(b"{"):
        errors.required("data", "data must be a valid JSON object")


def validate_controller_revision_update(
    new: apps.ControllerRevision, old: apps.ControllerRevision, errors: FieldErrors
) -> None:
    """Forbid changes to a ControllerRevision's data."""
    if not equal(new, type(new)(metadata=new.metadata, data=old.data, revision=new.revision)):
        errors.invalid("data", new.data, "field is immutable")


def validate_nothing_fixed(
    new: core.ReplicationController, old: core.ReplicationController, errors: FieldErrors
) -> None:
    """Accept any update, because a ReplicationController's spec has no immutable fields."""
