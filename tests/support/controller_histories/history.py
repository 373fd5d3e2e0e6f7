"""One history on one control plane: its random choices, and the requests with which its moves are written."""

import json
import random
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from support.controller_histories.agents import AGENTS, is_finished, lingers, status_patch, timestamp
from support.controller_histories.api import Api, type_of
from support.controller_histories.mirror import Mirror
from support.controller_histories.snapshot import rank, snapshot
from support.controller_scenarios.cluster import LINGERS, Json
from support.controller_scenarios.manifests import LABELS, pod

Move = Callable[[], object]
NODE = "east-1"
"""The shared node on which pods run unless a history has nodes of its own."""


class NotApplicableError(Exception):
    """A move needs an object that does not exist at present, so another move must be chosen."""


class History(random.Random):
    """Both sides draw the same random numbers, so they make the same moves as long as their objects agree.

    A target has the form ``plural/name[/subresource]``. In ``patch`` and ``delete``, a bare plural means a random
    object of that kind.
    """

    def __init__(self, seed: int, mirror: Mirror, namespace: str) -> None:
        super().__init__(seed)
        self.mirror = mirror
        self.namespace = namespace
        self.requests: list[str] = []
        self.codes: list[int] = []
        self.next_moves: list[Move] = []
        """The moves that must be made before the next random one."""
        self.last_move: Move | None = None
        self.expected: Callable[[], bool] = lambda: True
        """The condition that a step waits for, if both sides react only after a delay."""
        self._api = Api(mirror.plane)
        self._hashes: dict[str, str] = {}
        self._handled_versions: set[str] = set()
        mirror.active.add(namespace)

    def close(self) -> None:
        """Delete the autoscalers, which would otherwise be evaluated for the rest of the run."""
        self._api.send("DELETE", "horizontalpodautoscalers", {}, self.namespace)
        self._api.close()
        self.mirror.active.remove(self.namespace)

    def run_agents(self) -> None:
        """Let the simulated agents react to the objects that have changed."""
        objects = self.mirror.objects(self.namespace)
        for plural, agent in AGENTS.items():
            for obj in objects[plural]:
                if (version := obj["metadata"]["resourceVersion"]) not in self._handled_versions:
                    self._handled_versions.add(version)
                    self.mirror.changed_at[self.namespace] = time.monotonic()
                    agent(self._api, obj)

    def snapshot(self) -> Json:
        objects = snapshot(self.mirror.objects(self.namespace), self._hashes)
        return objects | {"codes": [*self.codes], "signatures": self.mirror.signatures(self.namespace)}

    def one_of(self, *options: Any) -> Any:
        return self.choice(options)

    def some_of(self, chance: float, **fields: Any) -> Json:
        """Keep each field with the given probability."""
        return {key: value for key, value in fields.items() if self.random() < chance}

    def items(self, plural: str) -> list[Json]:
        return sorted(self.mirror.objects(self.namespace)[plural], key=rank)

    def pick(self, plural: str) -> Json:
        """Return a random object of a kind. Pods that have finished are not chosen."""
        if candidates := [obj for obj in self.items(plural) if not is_finished(obj)]:
            return self.choice(candidates)
        raise NotApplicableError

    def pick_name(self, plural: str) -> str:
        return self.pick(plural)["metadata"]["name"]

    def new_name(self, word: str = "o") -> str:
        return f"{self.namespace}-{word}{len(self.requests)}"

    def send(self, method: str, target: str, body: Json, namespace: str = "", user: str = "") -> Json:
        code, content = self._api.send(method, target, body, namespace or self.namespace, user)
        error = content["message"] if code >= 400 else ""
        self.requests.append(f"{method} {target} {json.dumps(body)} -> {code} {error}")
        self.codes.append(code)
        return content

    def create(self, target: str, spec: Json | None = None, **fields: Any) -> Json:
        """Create an object. If ``target`` is a bare plural, the object gets a new name."""
        plural, _, name = target.partition("/")
        fields["metadata"] = {"name": name or self.new_name()} | fields.get("metadata", {})
        return self.send("POST", plural, type_of(plural) | fields | ({"spec": spec} if spec else {}))

    def patch(self, target: str, spec: Json | None = None, **fields: Any) -> None:
        self.send("PATCH", self._resolve(target), fields | ({"spec": spec} if spec else {}))

    def delete(self, target: str, propagation: str = "Background") -> None:
        self.send("DELETE", self._resolve(target), {"propagationPolicy": propagation})

    def _resolve(self, target: str) -> str:
        return target if "/" in target else f"{target}/{self.pick_name(target)}"

    def edits(self, target: str, **options: Sequence[Any]) -> list[Move]:
        """Return a move for each given field of the spec, which sets the field to one of its options."""

        def edit(field: str) -> None:
            self.patch(target, {field: self.choice(options[field])})

        return [partial(edit, field) for field in options]

    def add_node(self, word: str = "node") -> None:
        """Create a ready node that only this history uses."""
        metadata = {
            "labels": {"history": self.namespace},
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"},
        }
        conditions = [{"type": "Ready", "status": "True", "lastHeartbeatTime": timestamp()}]
        resources = {"cpu": "8", "memory": "8Gi", "pods": "100"}
        status = {"capacity": resources, "allocatable": resources, "conditions": conditions}
        self.create(f"nodes/{self.new_name(word)}", metadata=metadata, status=status)

    def add_pod(self, image: str = "v1", container: Json | None = None, metadata: Json | None = None, **spec) -> Json:
        spec = pod(image, nodeName=NODE) | spec
        spec["containers"][0] |= container or {}
        return self.create("pods", spec, metadata={"labels": LABELS} | (metadata or {}))

    def pod_becomes(self, *states: str | int) -> None:
        """Report one of the states of ``status_patch`` for a random pod."""
        chosen = self.pick("pods")
        self.send("PATCH", f"pods/{chosen['metadata']['name']}/status", status_patch(chosen, self.choice(states)))

    def linger(self) -> None:
        """Delete a pod, which then keeps terminating until this move is made again."""
        if lingering := next(filter(lingers, self.items("pods")), None):
            self.patch(f"pods/{lingering['metadata']['name']}", metadata={"annotations": dict.fromkeys(LINGERS)})
        else:
            target = self._resolve("pods")
            self.patch(target, metadata={"annotations": LINGERS})
            self.delete(target)

    def relabel_pod(self) -> None:
        self.patch("pods", metadata={"labels": self.one_of(LABELS, {"tier": "debug"})})

    def pod_moves(self, relabel: Move | None = None) -> list[Move]:
        return [
            lambda: self.pod_becomes("unready", "unready", "ready", 1, 0),
            lambda: self.delete("pods"),
            relabel or self.relabel_pod,
            self.linger,
        ]


def reference_to(obj: Json, **fields: Any) -> Json:
    """Return an owner reference to an object."""
    identity = {key: obj["metadata"][key] for key in ("name", "uid")}
    return {"apiVersion": obj["apiVersion"], "kind": obj["kind"], **identity, **fields}
