"""Every workload controller converges, from whatever state a random history has left.

A run has three phases. First, users and pods do random things. Then nothing changes, but some images and pods stay
broken: the controller must stop writing within a bound. Then everything works: it must reach the desired state.
"""

import random
from contextlib import suppress
from itertools import count

import pytest

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.api.defaults import set_defaults
from knarr.control.controllers.jobs import cronjob_plan, job_plan
from knarr.control.controllers.jobs.tracking import TRACKING
from knarr.control.controllers.workloads import daemonset_plan, deployment_plan, replicaset_plan, statefulset_plan
from knarr.control.controllers.workloads.ownership import is_active, pod_from
from knarr.control.controllers.workloads.revisions import HASH_LABEL, build_history
from knarr.protos.k8s import core_v1_pb2 as core

SEEDS = [*range(50), 157]
"""With 157, a StatefulSet is scaled down past two failed pods."""
IMAGES = ("a", "b", "c")
FAULTS = ("pending", "crashing", "unready")
SIZE_MAX = 4
STEP_S = 5
QUIET_STEPS = 8
"""Longer than a pod takes to start or stop, and than minReadySeconds."""
STEPS_MAX = 200
POD_WRITES_MAX = 4 * SIZE_MAX + 4
"""Each pod may be replaced twice: by the rollout, and because it had failed."""


class Workload:
    """A workload, its pods and their kubelets. Subclasses run the controller's plan in ``sync``."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now = 1_000_000.0
        self.numbers = count()
        self.pods = {}
        self.busy_until = {}
        self.faults = {}
        """By image, or by the UID of a pod."""
        self.writes = self.pod_writes = 0
        self.owner = self.new_owner()
        set_defaults(self.owner)

    def new_object(self, api_version, kind, **spec):
        template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "a"}]}}
        spec = {"selector": {"matchLabels": {"app": "web"}}, "template": template, **spec}
        metadata = {"name": "web", "namespace": "default", "uid": "u"}
        return from_json({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})

    @property
    def image(self):
        return self.owner.spec.template.spec.containers[0].image

    # -- the API server and the kubelets

    def create(self, pod):
        pod = meta.copy_of(pod)
        pod.metadata.uid = f"uid-{next(self.numbers)}"
        pod.metadata.name = pod.metadata.name or pod.metadata.uid
        pod.metadata.creationTimestamp.seconds = int(self.now)
        pod.spec.nodeName = daemonset_plan.node_of(pod) or "n0"
        pod.status.phase = "Pending"
        assert pod.metadata.name not in self.pods
        self.pods[pod.metadata.name] = pod
        self.busy_until[pod.metadata.uid] = self.now + STEP_S * self.random.randint(1, 3)

    def delete(self, pod):
        if not meta.is_deleting(pod):
            pod.metadata.deletionTimestamp.seconds = int(self.now)
            pod.metadata.deletionGracePeriodSeconds = 30
            self.busy_until[pod.metadata.uid] = self.now + STEP_S * self.random.randrange(4)

    def change_pods(self, create, delete):
        self.writes += len(create) + len(delete)
        self.pod_writes += len(create) + len(delete)
        for pod in delete:
            self.delete(pod)
        for pod in create:
            self.create(pod)

    def write_status(self, owner, status):
        self.writes += status != owner.status
        owner.status.CopyFrom(status)

    def report(self, pod, phase, is_ready=False, is_waiting=False):
        pod.status.phase = phase
        if is_ready != meta.pod_is_ready(pod):
            del pod.status.conditions[:]
            since = {"seconds": int(self.now)}
            pod.status.conditions.add(type="Ready", status=str(is_ready), lastTransitionTime=since)
        del pod.status.containerStatuses[:]
        pod.status.containerStatuses.add(name="c", state={"waiting" if is_waiting else "running": {}})

    def run_pod(self, pod):
        fault = self.faults.get(pod.metadata.uid) or self.faults.get(pod.spec.containers[0].image)
        self.report(pod, "Pending" if fault == "pending" else "Running", not fault, fault in ("pending", "crashing"))

    def run_kubelets(self):
        self.now += STEP_S
        for pod in list(self.pods.values()):
            if self.now <= self.busy_until[pod.metadata.uid]:
                continue
            if not meta.is_deleting(pod):
                if not meta.pod_is_finished(pod):
                    self.run_pod(pod)
            elif pod.metadata.finalizers:
                pod.metadata.deletionGracePeriodSeconds = 0
            else:
                del self.pods[pod.metadata.name]

    # -- the phases

    def resize(self, size):
        self.owner.spec.replicas = size

    def change_template(self, image):
        self.owner.spec.template.spec.containers[0].image = image

    def disturb(self):
        pick = self.random.choice
        event = pick(("resize", "template", "break image", "repair", "delete", "fail", "break pod", "wait", "wait"))
        if event == "resize":
            self.resize(self.random.randint(0, SIZE_MAX))
        elif event == "template":
            self.change_template(pick(IMAGES))
        elif event == "break image":
            self.faults[pick(IMAGES)] = pick(FAULTS)
        elif event == "repair":
            self.faults.clear()
        elif active := [pod for pod in self.pods.values() if is_active(pod)]:
            if event == "delete":
                self.delete(pick(active))
            elif event == "fail":
                self.report(pick(active), "Failed")
            elif event == "break pod":
                self.faults[pick(active).metadata.uid] = pick(FAULTS)
        for _ in range(self.random.randrange(4)):
            self.sync()
            self.run_kubelets()

    def settle(self):
        self.pod_writes = quiet = 0
        for _ in range(STEPS_MAX):
            self.writes = 0
            requeue_after_s = self.sync()
            self.run_kubelets()
            assert self.pod_writes <= POD_WRITES_MAX, "the controller keeps replacing pods"
            quiet = 0 if self.writes or requeue_after_s else quiet + 1
            if quiet == QUIET_STEPS:
                return
            self.now += requeue_after_s or 0
        pytest.fail("the controller keeps writing")

    def ready_images(self):
        active = [pod for pod in self.pods.values() if is_active(pod)]
        assert all(map(meta.pod_is_ready, active))
        return [pod.spec.containers[0].image for pod in active]


class ReplicaSet(Workload):
    def new_owner(self):
        return self.new_object("apps/v1", "ReplicaSet", replicas=3, minReadySeconds=self.random.choice((0, 10)))

    def sync(self):
        return self.sync_set(self.owner)

    def sync_set(self, owner):
        actions = replicaset_plan.reconcile(owner, self.pods.values(), True, self.now)
        self.change_pods([pod_from(owner, owner.spec.template)] * actions.create, actions.delete)
        counts = actions.counts
        status = {"replicas": counts.replicas, "readyReplicas": counts.ready, "availableReplicas": counts.available}
        self.write_status(owner, type(owner.status)(**status))
        return actions.requeue_after_s

    def check(self):
        assert len(self.ready_images()) == self.owner.status.availableReplicas == self.owner.spec.replicas


class ReplicationController(ReplicaSet):
    def new_owner(self):
        return self.new_object("v1", "ReplicationController", replicas=3, selector={"app": "web"})


class Deployment(ReplicaSet):
    def new_owner(self):
        self.sets = {}
        surge, unavailable = self.random.choice(((1, 0), (0, 1), ("25%", "25%"), (2, 2), ("100%", 0)))
        rolling = {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}
        return self.new_object(
            "apps/v1",
            "Deployment",
            replicas=3,
            strategy=self.random.choice((rolling, rolling, {"type": "Recreate"})),
            minReadySeconds=self.random.choice((0, 10)),
            revisionHistoryLimit=self.random.choice((0, 10)),
        )

    def sync(self):
        actions = deployment_plan.reconcile(self.owner, self.sets.values(), self.now)
        for written in filter(None, (actions.create, actions.revise)):
            written.metadata.uid = written.metadata.uid or f"set-{next(self.numbers)}"
            self.sets[written.metadata.name] = written
        for scaled, replicas in actions.scale:
            stored = self.sets[scaled.metadata.name]
            stored.spec.replicas = replicas
            stored.metadata.annotations[deployment_plan.DESIRED] = str(self.owner.spec.replicas)
        for deleted in actions.delete:
            del self.sets[deleted.metadata.name]
            for pod in self.pods.values():  # as the garbage collector does
                if meta.is_controlled_by(pod, deleted):
                    self.delete(pod)
        self.writes += any((actions.create, actions.revise, actions.scale, actions.delete))
        self.write_status(self.owner, actions.status)
        for replica_set in self.sets.values():
            if self.random.random() < 0.8:  # another controller, which may lag
                self.sync_set(replica_set)

    def check(self):
        assert self.ready_images() == [self.image] * self.owner.spec.replicas
        assert deployment_plan.is_complete(self.owner.status, self.owner.spec.replicas)


class Revisioned(Workload):
    def history(self):
        history = build_history(self.owner, self.revisions.values())
        self.revisions[history.present.metadata.name] = history.present
        self.writes += not history.stored
        return history


class StatefulSet(Revisioned):
    def new_owner(self):
        self.revisions = {}
        rolling = {"partition": self.random.choice((0, 0, 0, 2)), "maxUnavailable": self.random.choice((1, 1, 2))}
        return self.new_object(
            "apps/v1",
            "StatefulSet",
            replicas=3,
            podManagementPolicy=self.random.choice(("OrderedReady", "Parallel")),
            updateStrategy={"rollingUpdate": rolling},
            minReadySeconds=self.random.choice((0, 10)),
        )

    def sync(self):
        actions = statefulset_plan.reconcile(self.owner, self.history(), list(self.pods.values()), (), True, self.now)
        self.change_pods(actions.create, actions.delete)
        self.write_status(self.owner, actions.status)
        return actions.requeue_after_s

    def check(self):
        spec = self.owner.spec
        assert sorted(self.pods) == [f"web-{ordinal}" for ordinal in range(spec.replicas)]
        assert len(self.ready_images()) == self.owner.status.availableReplicas == spec.replicas
        for ordinal in range(spec.updateStrategy.rollingUpdate.partition, spec.replicas):
            assert self.pods[f"web-{ordinal}"].spec.containers[0].image == self.image


class DaemonSet(Revisioned):
    def new_owner(self):
        self.revisions, self.backoff = {}, daemonset_plan.ReplacementDelays()
        self.resize(3)
        surge, unavailable = self.random.choice(((1, 0), (0, 1), (0, "50%"), ("100%", 0)))
        strategy = {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}
        return self.new_object(
            "apps/v1", "DaemonSet", updateStrategy=strategy, minReadySeconds=self.random.choice((0, 10))
        )

    def resize(self, size):
        """Nodes beyond ``size`` get a taint that evicts pods."""
        taint = {"key": "gone", "effect": "NoExecute"}
        self.size = size
        self.nodes = [
            core.Node(metadata={"name": f"n{number}"}, spec={"taints": [] if number < size else [taint]})
            for number in range(SIZE_MAX)
        ]

    def sync(self):
        mark = self.history().present.metadata.labels[HASH_LABEL]
        actions = daemonset_plan.reconcile(
            self.owner, mark, self.nodes, self.pods.values(), True, self.now, lambda n: self.backoff.wait_s(n, self.now)
        )
        for pod in actions.failed:
            self.backoff.replaced(pod.spec.nodeName, self.now)
        self.change_pods(actions.create, actions.delete)
        self.write_status(self.owner, actions.status)
        return actions.requeue_after_s

    def check(self):
        assert sorted(pod.spec.nodeName for pod in self.pods.values()) == [f"n{n}" for n in range(self.size)]
        assert self.ready_images() == [self.image] * self.size
        assert self.owner.status.numberAvailable == self.owner.status.updatedNumberScheduled == self.size


class Job(Workload):
    """A healthy pod succeeds. A job's template cannot change, so that event suspends or resumes it."""

    def new_owner(self):
        mode = self.random.choice(
            ({}, {"completionMode": "Indexed"}, {"completionMode": "Indexed", "backoffLimitPerIndex": 1})
        )
        policy = self.random.choice(("Failed", "TerminatingOrFailed"))
        limit = self.random.choice((1, 100))
        return self.new_object(
            "batch/v1", "Job", completions=8, parallelism=2, backoffLimit=limit, podReplacementPolicy=policy, **mode
        )

    def resize(self, size):
        self.owner.spec.parallelism = max(1, size)

    def change_template(self, image):
        self.owner.spec.suspend = image == "c"

    def repair(self):
        self.owner.spec.suspend = False

    def run_pod(self, pod):
        if meta.pod_is_ready(pod):
            self.report(pod, "Succeeded")
        else:
            super().run_pod(pod)

    def sync(self):
        if job_plan.finished_condition(self.owner):
            return None
        actions = job_plan.reconcile(self.owner, self.pods.values(), True, self.now)
        for pod in actions.free:
            with suppress(ValueError):
                pod.metadata.finalizers.remove(TRACKING)
        self.writes += len(actions.free)
        self.change_pods(actions.create, actions.delete)
        self.write_status(self.owner, actions.status)
        return actions.requeue_after_s

    def check(self):
        status = self.owner.status
        has_failed = status.failed > self.owner.spec.backoffLimit or status.failedIndexes
        assert job_plan.finished_condition(self.owner) == ("Failed" if has_failed else "Complete")
        assert has_failed or status.succeeded == self.owner.spec.completions
        assert not any(is_active(pod) or pod.metadata.finalizers for pod in self.pods.values())


@pytest.mark.parametrize("kind", [ReplicaSet, ReplicationController, Deployment, StatefulSet, DaemonSet, Job])
@pytest.mark.slow
def test_a_controller_stops_writing_and_reaches_the_desired_state(kind):
    for seed in SEEDS:
        workload = kind(seed)
        try:
            if seed % 4 and kind is not Job:
                workload.settle()
            for _ in range(workload.random.randrange(30)):
                workload.disturb()
            workload.settle()
            workload.faults.clear()
            if kind is Job:
                workload.repair()
            workload.settle()
            workload.check()
        except BaseException as failure:
            failure.add_note(f"seed {seed}")
            raise


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["Allow", "Forbid", "Replace"])
def test_a_cron_job_starts_each_run_at_most_once_and_stops_writing_between_runs(policy):
    for seed in SEEDS[:20]:
        chance = random.Random(seed)
        now = 1_000_000_000
        jobs = {}
        started = []
        template = {"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "a"}]}}}}
        spec = {"schedule": "* * * * *", "timeZone": "UTC", "concurrencyPolicy": policy, "jobTemplate": template}
        owner = from_json({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "tick"}, "spec": spec})
        owner.metadata.creationTimestamp.seconds = now
        set_defaults(owner)
        for is_last in [False] * 30 + [True]:
            now += 60 if is_last else chance.choice((0, 20, 60, 300))
            owner.spec.suspend = not is_last and chance.random() < 0.2
            for name, job in list(jobs.items()):
                event = "Complete" if is_last else chance.choice(("Complete", "Failed", "delete", "run", "run"))
                if event == "delete":
                    del jobs[name]
                elif event != "run" and not job_plan.finished_condition(job):
                    job.status.conditions.add(type=event, status="True")
            for _ in range(4):
                actions = cronjob_plan.reconcile(owner, list(jobs.values()), now)
                has_written = actions.create or actions.delete or actions.status != owner.status
                for job in actions.delete:
                    del jobs[job.metadata.name]
                if job := actions.create:
                    job.metadata.uid = job.metadata.name
                    jobs[job.metadata.name] = job
                    started.append(job.metadata.name)
                owner.status.CopyFrom(actions.status)
            assert not has_written, seed
            assert policy == "Allow" or len(owner.status.active) <= 1, seed
        assert len(started) == len(set(started)) and started[-1] == f"tick-{now // 60}", seed
