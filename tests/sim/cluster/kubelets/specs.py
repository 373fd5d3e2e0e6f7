"""Adds what only a real kubelet can run to the pods of ``manifests.py``. Each run uses a few of the features."""

from sim.cluster.manifests import IMAGE
from sim.runtime.programs import FOREVER, Program

CONFIG_MAP = "settings"
RESTART_ALL_CODE = 42
PROBE_TIMEOUT_S = 20
"""This is longer than all delays of a call together, so only a stall makes a probe time out."""


class Specs:
    """Decorates the JSON form of pod specs. ``share`` is the part of all features that a run uses on average.

    The command of a probe or a hook is the name of its field. ``node.py`` decides the result.
    """

    def __init__(self, world, share):
        self._world = world
        self._random = world.random
        features = [
            self.second_container,
            self.init_container,
            self.sidecar,
            self.slow_stop,
            self.readiness_probe,
            self.liveness_probe,
            self.startup_probe,
            self.post_start_hook,
            self.pre_stop_hook,
            self.config_map_volume,
            self.downward_volume,
            self.image_to_pull,
            self.memory_limit,
        ]
        self._features = [feature for feature in features if self._random.random() < share]

    def decorate(self, spec):
        """Apply most of the run's features to a spec."""
        spec["terminationGracePeriodSeconds"] = self._random.choice([2, 6])
        for feature in self._features:
            if self._random.random() < 0.8:
                self._world.count(f"pod with {feature.__name__}")
                feature(spec)

    def decorate_bare(self, spec, node_name):
        """Add the features that would keep a controller from ever settling."""
        rng = self._random
        if rng.random() < 0.4:
            spec["restartPolicy"] = rng.choice(["Never", "OnFailure"])
            for container in spec["containers"]:
                container["command"] = self._command(rng.choice([0.05, 1, 5]))
        if rng.random() < 0.1:
            spec["activeDeadlineSeconds"] = rng.choice([1, 4])
        if rng.random() < 0.1:
            rule = {"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [RESTART_ALL_CODE]}}
            spec["containers"][0] |= {"restartPolicy": spec["restartPolicy"], "restartPolicyRules": [rule]}
        if rng.random() < 0.25:  # without the scheduler, the kubelet has to reject the pods that do not fit
            spec["nodeName"] = node_name
            spec["containers"][0]["ports"] = [{"containerPort": 80, "hostPort": rng.choice([8080, 8081])}]

    def _command(self, runs_s):
        return Program(runs_s, stops_s=self._random.choice([0, 0, 1, None])).command

    def _container(self, name, runs_s):
        return {"name": name, "image": IMAGE, "command": self._command(runs_s)}

    def _any_container(self, spec):
        sidecars = [container for container in spec.get("initContainers", ()) if "restartPolicy" in container]
        return self._random.choice([*spec["containers"], *sidecars])

    def _probe(self, spec, field):
        timing = {"periodSeconds": 4, "timeoutSeconds": PROBE_TIMEOUT_S, "failureThreshold": self._random.randint(1, 2)}
        self._any_container(spec)[field] = {"exec": {"command": [field]}, **timing}

    def _hook(self, spec, field):
        self._any_container(spec).setdefault("lifecycle", {})[field] = {"exec": {"command": [field]}}

    def _volume(self, spec, name, **source):
        spec.setdefault("volumes", []).append({"name": name, **source})
        for container in spec["containers"]:
            container.setdefault("volumeMounts", []).append({"name": name, "mountPath": f"/{name}"})

    def second_container(self, spec):
        spec["containers"].append(self._container("second", FOREVER if spec["restartPolicy"] == "Always" else 0.5))

    def init_container(self, spec):
        spec["initContainers"] = [self._container("init", self._random.choice([0, 0.5]))]

    def sidecar(self, spec):
        sidecar = self._container("sidecar", FOREVER) | {"restartPolicy": "Always"}
        spec.setdefault("initContainers", []).insert(self._random.randint(0, 1), sidecar)

    def slow_stop(self, spec):
        if spec["restartPolicy"] == "Always":
            spec["containers"][0]["command"] = Program(stops_s=self._random.choice([0.1, 1.5, 4])).command

    def readiness_probe(self, spec):
        self._probe(spec, "readinessProbe")

    def liveness_probe(self, spec):
        self._probe(spec, "livenessProbe")

    def startup_probe(self, spec):
        self._probe(spec, "startupProbe")

    def post_start_hook(self, spec):
        self._hook(spec, "postStart")

    def pre_stop_hook(self, spec):
        self._hook(spec, "preStop")

    def config_map_volume(self, spec):
        self._volume(spec, CONFIG_MAP, configMap={"name": CONFIG_MAP, "optional": True})

    def downward_volume(self, spec):
        item = {"path": "value", "fieldRef": {"fieldPath": "metadata.labels['app']"}}
        self._volume(spec, "label", downwardAPI={"items": [item]})

    def image_to_pull(self, spec):
        self._any_container(spec)["image"] = "pulled:1"

    def memory_limit(self, spec):
        spec["containers"][0].setdefault("resources", {})["limits"] = {"memory": "64Mi"}
