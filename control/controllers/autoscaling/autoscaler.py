"""The HorizontalPodAutoscaler controller. See also ``replica_calculator.py`` and ``behavior.py``."""

import logging
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from knarr.control.api import meta
from knarr.control.api.formats.selectors import parse_labels
from knarr.control.client import errors
from knarr.control.client.resource_usage import list_usage
from knarr.control.controllers.autoscaling.behavior import MESSAGES, History, apply_behavior
from knarr.control.controllers.autoscaling.metrics_client import ADAPTER_METRIC_TYPES, read_values
from knarr.control.controllers.autoscaling.replica_calculator import MetricUnavailable, Proposal, Values, propose
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.controllers.indexers import list_selected
from knarr.control.controllers.scales import ScalableKinds
from knarr.protos.k8s import autoscaling_v2_pb2 as autoscaling
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.k8s.metrics_v1_pb2 import PodMetrics

log = logging.getLogger(__name__)

SYNC_S = 15.0
"""How often each autoscaler is evaluated, seconds."""
SCALED_TO_ZERO = "ScaledToZero"
"""The type of the condition that is true if the autoscaler, rather than a user, has scaled the target to zero."""


class Decision(NamedTuple):
    """The desired replicas, the reason for a change, the status to report, and the metrics that have no value."""

    replicas: int
    reason: str
    status: autoscaling.HorizontalPodAutoscalerStatus
    metric_errors: Sequence[MetricUnavailable] = ()


def decide(
    autoscaler: autoscaling.HorizontalPodAutoscaler,
    scale: Scale,
    pods: Sequence[core.Pod],
    usage: Mapping[str, PodMetrics],
    history: History,
    now: float,
    values: Mapping[int, Values | MetricUnavailable] | None = None,
) -> Decision:
    """Decide the replicas of a workload with this ``scale`` and these ``pods``. Adds the proposal to ``history``.

    ``values`` holds the custom and external metrics, by their index in the autoscaler's spec.
    """
    spec = autoscaler.spec
    replicas = scale.spec.replicas
    status: autoscaling.HorizontalPodAutoscalerStatus = meta.copy_of(autoscaler.status)
    status.currentReplicas = replicas
    del status.currentMetrics[:]
    _set_condition(
        status,
        "AbleToScale",
        True,
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale",
    )
    is_idle = meta.condition_is(status.conditions, SCALED_TO_ZERO)
    if replicas and is_idle:
        _set_scaled_to_zero(status, False)
    if not replicas and not is_idle:
        message = "scaling is disabled since the replica count of the target is zero"
        _set_condition(status, "ScalingActive", False, "ScalingDisabled", message)
        return Decision(0, "", status)
    if replicas > spec.maxReplicas:
        return Decision(spec.maxReplicas, "Current number of replicas above Spec.MaxReplicas", status)
    if replicas < spec.minReplicas:
        return Decision(spec.minReplicas, "Current number of replicas below Spec.MinReplicas", status)
    if not scale.status.selector:
        _set_condition(
            status, "ScalingActive", False, "InvalidSelector", "the HPA target's scale is missing a selector"
        )
        return Decision(replicas, "", status, [MetricUnavailable("SelectorRequired", "selector is required")])
    proposals: list[Proposal] = []
    metric_errors: list[MetricUnavailable] = []
    for index, metric in enumerate(spec.metrics):
        measurements = (values or {}).get(index)
        try:
            if isinstance(measurements, MetricUnavailable):
                raise measurements
            proposals.append(propose(spec, metric, replicas, pods, usage, now, measurements, scale.status.replicas))
            status.currentMetrics.append(proposals[-1].measured)
        except MetricUnavailable as err:
            metric_errors.append(err)
            status.currentMetrics.add()  # an empty entry keeps the others in step with spec.metrics
    highest = max(proposals, key=lambda proposal: proposal.replicas, default=None)
    if highest is None or (metric_errors and highest.replicas < replicas):
        message = f"the HPA was unable to compute the replica count: {metric_errors[0]}"
        _set_condition(status, "ScalingActive", False, metric_errors[0].reason, message)
        return Decision(replicas, "", status, metric_errors)
    message = f"the HPA was able to successfully calculate a replica count from {highest.metric}"
    _set_condition(status, "ScalingActive", True, "ValidMetricFound", message)
    settled = apply_behavior(spec, replicas, highest.replicas, history, now)
    history.proposals.append((now, highest.replicas))
    _set_condition(status, "AbleToScale", True, settled.window, MESSAGES[settled.window])
    _set_condition(
        status, "ScalingLimited", settled.limit != "DesiredWithinRange", settled.limit, MESSAGES[settled.limit]
    )
    reason = f"{highest.metric} above target" if settled.replicas > replicas else "All metrics below target"
    return Decision(settled.replicas, reason, status, metric_errors)


def _set_condition(
    status: autoscaling.HorizontalPodAutoscalerStatus, type_: str, is_true: bool, reason: str, message: str
) -> None:
    meta.set_condition(status.conditions, type_, "True" if is_true else "False", reason, message)


def _set_scaled_to_zero(status: autoscaling.HorizontalPodAutoscalerStatus, is_true: bool) -> None:
    reason, verb = (SCALED_TO_ZERO, "scaled") if is_true else ("NotScaledToZero", "did not scale")
    _set_condition(status, SCALED_TO_ZERO, is_true, reason, f"the HPA controller {verb} the workload to zero")


class AutoscalerController(Controller):
    """Evaluates every autoscaler at regular intervals, and scales its target."""

    name = "horizontal-pod-autoscaler"

    def __init__(self, env: Environment, sync_s: float = SYNC_S) -> None:
        super().__init__(env)
        self.sync_s = sync_s
        self.autoscalers = env.informer(autoscaling.HorizontalPodAutoscaler)
        env.informer(core.Pod)
        self._kinds = ScalableKinds(env)
        self._histories: dict[str, History] = {}
        self.autoscalers.add_handler(self._on_change)

    def _on_change(
        self, old: autoscaling.HorizontalPodAutoscaler | None, new: autoscaling.HorizontalPodAutoscaler | None
    ) -> None:
        if old is None or new is None or old.spec != new.spec:  # ignore changes of the status, which is written here
            self.enqueue_object(old, new)

    async def sync(self, key: str) -> None:
        """Evaluate autoscaler ``key``, and again after ``sync_s``."""
        autoscaler = self.autoscalers.get(key)
        if autoscaler is None:
            self._histories.pop(key, None)
            return
        self.queue.add_after(key, self.sync_s)
        changed: autoscaling.HorizontalPodAutoscaler = meta.copy_of(autoscaler)
        try:
            kind, scale = await self._scale_of(autoscaler)
        except errors.ApiError as err:
            message = f"the HPA controller was unable to get the target's current scale: {err.message}"
            _set_condition(changed.status, "AbleToScale", False, "FailedGetScale", message)
            self.recorder.warning(autoscaler, "FailedGetScale", err.message)
        else:
            changed.status.CopyFrom(await self._reconcile_scale(changed, kind, scale))
        changed.status.observedGeneration = autoscaler.metadata.generation
        for condition in changed.status.conditions:
            condition.observedGeneration = autoscaler.metadata.generation
        if changed.status != autoscaler.status:
            try:
                await self.client.update_status(changed)
            except errors.NotFound:
                log.debug("autoscaler was deleted meanwhile", extra={"autoscaler": key})

    async def _scale_of(self, autoscaler: autoscaling.HorizontalPodAutoscaler) -> tuple[type, Scale]:
        target = autoscaler.spec.scaleTargetRef
        kind = self._kinds.find(target.apiVersion, target.kind).message
        return kind, await self.client.get_scale(kind, target.name, autoscaler.metadata.namespace)

    async def _reconcile_scale(
        self, autoscaler: autoscaling.HorizontalPodAutoscaler, kind: type, scale: Scale
    ) -> autoscaling.HorizontalPodAutoscalerStatus:
        """Scale the target if necessary, and return the status to report. This may update ``autoscaler`` in place."""
        namespace = autoscaler.metadata.namespace
        selector = parse_labels(scale.status.selector)
        pods = list_selected(self.env.informer(core.Pod), namespace, selector)
        usage = {metrics.metadata.name: metrics for metrics in await list_usage(self.client, PodMetrics, namespace)}
        values = {
            index: await read_values(self.client, namespace, metric, scale.status.selector)
            for index, metric in enumerate(autoscaler.spec.metrics)
            if metric.type in ADAPTER_METRIC_TYPES
        }
        now = self.env.now()
        before = scale.spec.replicas
        # The current number counts as a first proposal, so that a new leader keeps it for the stabilization window.
        history = self._histories.setdefault(meta.key(autoscaler), History([(now, before)]))
        history.forget(now)
        decision = decide(autoscaler, scale, pods, usage, history, now, values)
        status = decision.status
        for error in decision.metric_errors:
            self.recorder.warning(autoscaler, error.reason, str(error))
        if decision.reason or not decision.metric_errors:  # after a failed evaluation, the last result stays
            status.desiredReplicas = decision.replicas
        if decision.replicas != before:
            _set_scaled_to_zero(status, not decision.replicas)
            if not decision.replicas:
                # Store the ScaledToZero condition before scaling, because the autoscaler never scales up a target that
                # has zero replicas unless this condition is set.
                _set_scaled_to_zero(autoscaler.status, True)
                autoscaler.CopyFrom(await self.client.update_status(autoscaler))
            scale.spec.replicas = decision.replicas
            await self.client.update_scale(kind, scale)
            history.changes.append((now, decision.replicas - before))
            status.lastScaleTime.seconds = int(now)
            message = f"the HPA controller was able to update the target scale to {decision.replicas}"
            _set_condition(status, "AbleToScale", True, "SucceededRescale", message)
            text = f"New size: {decision.replicas}; reason: {decision.reason}"
            self.recorder.normal(autoscaler, "SuccessfulRescale", text)
        return status
