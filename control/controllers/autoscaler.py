"""HorizontalPodAutoscalers: adjust replicas to what the pods use. ``decide`` is pure, on ``scaling`` and ``pacing``."""

import logging
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from control.api import meta
from control.api.kinds import UnknownKind, by_kind
from control.api.selectors import parse_labels
from control.client import errors
from control.controllers.controller import Controller, Environment
from control.controllers.gauges import FOREIGN, read_values
from control.controllers.lookups import selected
from control.controllers.pacing import WORDS, History, settle
from control.controllers.scaling import Proposal, Unmeasured, Values, propose
from protos.k8s import autoscaling_v2_pb2 as autoscaling
from protos.k8s import core_v1_pb2 as core
from protos.k8s.autoscaling_v1_pb2 import Scale
from protos.k8s.metrics_v1beta1_pb2 import PodMetrics

log = logging.getLogger(__name__)

SYNC_S = 15.0
"""How often each autoscaler is evaluated, seconds."""


class Decision(NamedTuple):
    """The replicas to have now, and the reason if that is a change; the status to report; metrics without a value."""

    replicas: int
    reason: str
    status: autoscaling.HorizontalPodAutoscalerStatus
    troubles: Sequence[Unmeasured] = ()


def decide(
    autoscaler: autoscaling.HorizontalPodAutoscaler,
    scale: Scale,
    pods: Sequence[core.Pod],
    usage: Mapping[str, PodMetrics],
    past: History,
    now: float,
    values: Mapping[int, Values | Unmeasured] | None = None,
) -> Decision:
    """Decide the replicas of a workload with this ``scale`` and these ``pods``. Adds the proposal to ``past``.

    ``values``: what other programs measured, by the place of the metric in the autoscaler.
    """
    spec, replicas = autoscaler.spec, scale.spec.replicas
    status: autoscaling.HorizontalPodAutoscalerStatus = meta.copy_of(autoscaler.status)
    status.observedGeneration, status.currentReplicas = autoscaler.metadata.generation, scale.status.replicas
    _tell(
        status,
        "AbleToScale",
        True,
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale",
    )
    if replicas == 0:
        message = "scaling is disabled since the replica count of the target is zero"
        _tell(status, "ScalingActive", False, "ScalingDisabled", message)
        return Decision(0, "", status)
    if replicas > spec.maxReplicas:
        return Decision(spec.maxReplicas, "Current number of replicas above Spec.MaxReplicas", status)
    if replicas < spec.minReplicas:
        return Decision(spec.minReplicas, "Current number of replicas below Spec.MinReplicas", status)
    proposals: list[Proposal] = []
    troubles: list[Unmeasured] = []
    del status.currentMetrics[:]
    for place, metric in enumerate(spec.metrics):
        measurements = (values or {}).get(place)
        try:
            if isinstance(measurements, Unmeasured):
                raise measurements
            proposals.append(propose(spec, metric, replicas, pods, usage, now, measurements))
            status.currentMetrics.append(proposals[-1].measured)
        except Unmeasured as err:
            troubles.append(err)
            status.currentMetrics.add()  # an empty entry keeps the others in step with spec.metrics
    highest = max(proposals, key=lambda proposal: proposal.replicas, default=None)
    if highest is None or (troubles and highest.replicas < replicas):
        message = f"the HPA was unable to compute the replica count: {troubles[0]}"
        _tell(status, "ScalingActive", False, troubles[0].reason, message)
        return Decision(replicas, "", status, troubles)
    message = f"the HPA was able to successfully calculate a replica count from {highest.metric}"
    _tell(status, "ScalingActive", True, "ValidMetricFound", message)
    settled = settle(spec, replicas, highest.replicas, past, now)
    past.proposals.append((now, highest.replicas))
    _tell(status, "AbleToScale", True, settled.window, WORDS[settled.window])
    _tell(status, "ScalingLimited", settled.limit != "DesiredWithinRange", settled.limit, WORDS[settled.limit])
    reason = f"{highest.metric} above target" if settled.replicas > replicas else "All metrics below target"
    return Decision(settled.replicas, reason, status, troubles)


def _tell(status: autoscaling.HorizontalPodAutoscalerStatus, type_: str, true: bool, reason: str, message: str) -> None:
    meta.set_condition(status.conditions, type_, "True" if true else "False", reason, message)


class AutoscalerController(Controller):
    """Evaluates every autoscaler at regular intervals, and scales its target."""

    name = "horizontal-pod-autoscaler"

    def __init__(self, env: Environment, sync_s: float = SYNC_S) -> None:
        super().__init__(env)
        self.sync_s = sync_s
        self.autoscalers = env.informer(autoscaling.HorizontalPodAutoscaler)
        env.informer(core.Pod)
        self._histories: dict[str, History] = {}
        self.autoscalers.add_handler(self._changed)

    def _changed(
        self, old: autoscaling.HorizontalPodAutoscaler | None, new: autoscaling.HorizontalPodAutoscaler | None
    ) -> None:
        if old is None or new is None or old.spec != new.spec:  # ignore changes of the status, which is written here
            self.enqueue_either(old, new)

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
            _tell(changed.status, "AbleToScale", False, "FailedGetScale", message)
            self.recorder.warning(autoscaler, "FailedGetScale", err.message)
        else:
            changed.status.CopyFrom(await self._follow(autoscaler, kind, scale))
        if changed.status != autoscaler.status:
            try:
                await self.client.update_status(changed)
            except errors.NotFound:
                log.debug("autoscaler was deleted meanwhile", extra={"autoscaler": key})

    async def _scale_of(self, autoscaler: autoscaling.HorizontalPodAutoscaler) -> tuple[type, Scale]:
        target = autoscaler.spec.scaleTargetRef
        try:
            kind = by_kind(target.apiVersion, target.kind).message
        except UnknownKind as err:
            raise errors.NotFound(str(err)) from err
        return kind, await self.client.get_scale(kind, target.name, autoscaler.metadata.namespace)

    async def _follow(
        self, autoscaler: autoscaling.HorizontalPodAutoscaler, kind: type, scale: Scale
    ) -> autoscaling.HorizontalPodAutoscalerStatus:
        """Scale the target if necessary. Returns the status to report."""
        namespace, selector = autoscaler.metadata.namespace, parse_labels(scale.status.selector)
        pods = selected(self.env.informer(core.Pod), namespace, selector)
        usage = {one.metadata.name: one for one in (await self.client.list(PodMetrics, namespace)).items}
        values = {
            place: await read_values(self.client, namespace, metric, scale.status.selector)
            for place, metric in enumerate(autoscaler.spec.metrics)
            if metric.type in FOREIGN
        }
        now, before = self.env.now(), scale.spec.replicas
        # The current number counts as a first proposal, so that a new leader keeps it for the stabilization window.
        past = self._histories.setdefault(meta.key(autoscaler), History([(now, before)]))
        past.forget(now)
        decision = decide(autoscaler, scale, pods, usage, past, now, values)
        status = decision.status
        for trouble in decision.troubles:
            self.recorder.warning(autoscaler, trouble.reason, str(trouble))
        status.desiredReplicas = decision.replicas
        if decision.replicas != before:
            scale.spec.replicas = decision.replicas
            await self.client.update_scale(kind, scale)
            past.changes.append((now, decision.replicas - before))
            status.lastScaleTime.seconds = int(now)
            message = f"the HPA controller was able to update the target scale to {decision.replicas}"
            _tell(status, "AbleToScale", True, "SucceededRescale", message)
            text = f"New size: {decision.replicas}; reason: {decision.reason}"
            self.recorder.normal(autoscaler, "SuccessfulRescale", text)
        return status
