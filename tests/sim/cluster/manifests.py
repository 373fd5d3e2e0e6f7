"""Random manifests. They use very few names and labels, so that objects often replace and adopt each other."""

from sim.runtime.programs import Program

from knarr.control.api.codec import from_json
from knarr.control.api.kinds import by_name

IMAGE = "box:1"
VERSION = "sim/version"
"""The annotation by which the user changes a pod template."""
TAINT = "sim/taint"
POOL = "sim/pool"
"""The node label that some pods select."""
NAMES = {
    "Deployment": ["web"],
    "ReplicaSet": ["pool"],
    "StatefulSet": ["db"],
    "DaemonSet": ["agent"],
    "Job": ["task"],
    "CronJob": ["cron"],
    "Pod": ["a", "b", "c"],
    "Service": ["front"],
    "PodDisruptionBudget": ["budget"],
    "PersistentVolumeClaim": ["x", "y"],
    "PersistentVolume": ["disk-1", "disk-2"],
}
EVERY_POD = {"sim": "pod"}


def build(kind, name, namespace="", **fields):
    """Return an object with the given top-level fields."""
    known = by_name(kind.lower())
    metadata = {"name": name, "namespace": namespace if known.namespaced else "", **fields.pop("metadata", {})}
    return from_json({"apiVersion": known.api_version, "kind": kind, "metadata": metadata, **fields})


class Manifests:
    """Makes the objects of one run. ``node_cpu`` is the size of a node in millicores."""

    def __init__(self, rng, namespace, kinds, node_cpu):
        self._random = rng
        self._namespace = namespace
        self._has_claims = "PersistentVolumeClaim" in kinds
        self._storage_class = "" if "PersistentVolume" in kinds else "standard"
        self._node_cpu = node_cpu
        self._is_crowded = self._chance(0.6 if "Pod" in kinds else 0.2)
        self.decorate = lambda spec: None
        """Changes the JSON form of each pod spec. Real kubelets use this to add what only they can run."""

    def _chance(self, probability):
        return self._random.random() < probability

    def make(self, kind, name):
        """Return a new object."""
        if kind == "Pod":
            return build(kind, name, self._namespace, **self._bare_pod())
        spec = {
            "Deployment": self._deployment,
            "ReplicaSet": self._replicated,
            "StatefulSet": self._stateful_set,
            "DaemonSet": self._workload,
            "Job": self._job,
            "CronJob": self._cron_job,
            "Service": lambda name: {"selector": EVERY_POD, "ports": [{"port": 80}]},
            "PodDisruptionBudget": lambda name: {"selector": {"matchLabels": EVERY_POD}, "minAvailable": 1},
            "PersistentVolumeClaim": lambda name: self._claim(),
            "PersistentVolume": self._volume,
        }[kind](name)
        return build(kind, name, self._namespace, spec=spec)

    def _template(self, app, ends=False):
        program = Program(self._random.choice([0.1, 1, 4]), code=int(self._chance(0.2)))
        container = {"name": "main", "image": IMAGE, "command": program.command if ends else ["sleep", "infinity"]}
        spec = {"containers": [container], "terminationGracePeriodSeconds": 2, "automountServiceAccountToken": False}
        spec["restartPolicy"] = "Never" if ends else "Always"
        if self._is_crowded:
            share = self._random.choice([0.4, 0.7, 0.7])
            container["resources"] = {"requests": {"cpu": f"{int(self._node_cpu * share)}m"}}
        if self._chance(0.2):
            spec["nodeSelector"] = {POOL: "yes"}
        self.decorate(spec)
        return {"metadata": {"labels": {"app": app, **EVERY_POD}, "annotations": {VERSION: "0"}}, "spec": spec}

    def _bare_pod(self):
        pod = self._template(self._random.choice(["bare", "bare", "pool"]), ends=self._chance(0.2))
        spec = pod["spec"]
        volumes = spec.setdefault("volumes", [])
        if self._chance(0.4):
            spec["priorityClassName"] = "high"
        if self._chance(0.15):
            term = {"labelSelector": {"matchLabels": {"app": "bare"}}, "topologyKey": "kubernetes.io/hostname"}
            spec["affinity"] = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
        if self._chance(0.2):
            spec["tolerations"] = [{"key": TAINT, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3}]
        if self._has_claims and self._chance(0.2):
            volumes.append({"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": self._claim()}}})
        elif self._has_claims:
            claim = self._random.choice(NAMES["PersistentVolumeClaim"])
            volumes.append({"name": "data", "persistentVolumeClaim": {"claimName": claim}})
        return pod

    def _workload(self, name):
        spec = {"selector": {"matchLabels": {"app": name}}, "template": self._template(name)}
        return spec | {"minReadySeconds": self._random.choice([0, 0, 2])}

    def _replicated(self, name):
        return self._workload(name) | {"replicas": self._random.randint(1, 2)}

    def _deployment(self, name):
        strategy = {"type": self._random.choice(["RollingUpdate", "Recreate"])}
        return self._replicated(name) | {"strategy": strategy, "revisionHistoryLimit": self._random.choice([0, 2])}

    def _stateful_set(self, name):
        spec = self._replicated(name)
        spec["podManagementPolicy"] = self._random.choice(["OrderedReady", "Parallel"])
        spec["revisionHistoryLimit"] = self._random.choice([0, 2])
        if self._chance(0.75):
            spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": self._claim()}]
            policy = {when: self._random.choice(["Retain", "Delete"]) for when in ("whenDeleted", "whenScaled")}
            spec["persistentVolumeClaimRetentionPolicy"] = policy
        return spec

    def _job(self, name):
        spec = {"template": self._template(name, ends=True), "backoffLimit": self._random.randint(0, 1)}
        spec["completions"] = self._random.randint(1, 3)
        spec["parallelism"] = self._random.randint(1, 2)
        options = {
            "completionMode": "Indexed",
            "podReplacementPolicy": "Failed",
            "ttlSecondsAfterFinished": 2,
            "activeDeadlineSeconds": 6,
        }
        return spec | {field: value for field, value in options.items() if self._chance(0.25)}

    def _cron_job(self, name):
        return {
            "schedule": "* * * * *",
            "concurrencyPolicy": self._random.choice(["Allow", "Forbid", "Replace"]),
            "successfulJobsHistoryLimit": self._random.randint(0, 1),
            "jobTemplate": {"spec": self._job(name) | {"completions": 1, "backoffLimit": 0}},
        }

    def _claim(self):
        resources = {"requests": {"storage": "1Gi"}}
        return {"accessModes": ["ReadWriteOnce"], "resources": resources, "storageClassName": self._storage_class}

    def _volume(self, name):
        return {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "hostPath": {"path": "/proc/self/cwd"},
        }
