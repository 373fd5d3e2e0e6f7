"""Chooses the steps of a history, and checks the state of the cluster after each one.

The model does not read the labels of ``ctl dev``. An object belongs to whoever ran the step in which it appeared, until
a ``--take-over`` names the directory from which it was deployed.
"""

import random
import re
import shutil
from base64 import b64decode
from collections import Counter
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

from knarr.control.api.codec import to_json
from knarr.ctl.dev.project.documents import Key, key_of
from support.dev_histories.projects import IMAGE, KEY, Project, handmade

KINDS = (
    *("Namespace", "StorageClass", "Secret", "PersistentVolumeClaim"),
    *("Deployment", "StatefulSet", "Job", "CronJob", "Service"),
)
STEPS = {
    "dev": 10,
    "save": 6,
    "interrupt": 2,
    "down": 4,
    "down_volumes": 5,
    "reset": 3,
    "take_over": 3,
    "rename": 2,
    "clone": 2,
    "undo": 6,
    "failed_build": 2,
    "by_hand": 5,
    "other_namespace": 2,
    "restart": 1,
}
"""The weight of each step. Refusals need no step of their own, because the names collide."""
REFUSAL = re.compile(r"error: .*(belongs to|already exists|is deployed|cannot take over)|could delete data")
UNSETTLED = re.compile(r"error: .*(has a project that belongs|cannot take over)")
"""After these refusals, the command has neither noticed a rename nor taken anything over."""
USER, NOBODY = "the user", "nobody"


class Data(NamedTuple):
    """The content of a volume: the Secret and the password that initialized it, and the last version that ran."""

    secret: str
    password: str
    version: str


@dataclass
class State:
    """``objects`` includes the containers and volumes of the engine. ``labels`` change when a project is moved."""

    objects: dict[Key, Any] = field(default_factory=dict)
    labels: dict[Key, Any] = field(default_factory=dict)
    data: dict[Key, Data] = field(default_factory=dict)

    def add(self, obj: Any) -> Key:
        document = to_json(obj)
        key = key_of(document)
        document.get("spec", {}).pop("volumeName", None)  # a controller sets it later
        self.objects[key] = {"uid": obj.metadata.uid, "spec": document.get("spec"), "data": document.get("data")}
        self.labels[key] = dict(obj.metadata.labels)
        return key

    def password(self, namespace: str, name: str) -> str:
        secret = self.objects.get(Key("Secret", namespace, name))
        return b64decode(secret["data"].get(KEY, "")).decode() if secret else ""

    def can_run(self, project: Project) -> bool:
        has_class = (
            project.storage_class == "standard" or Key("StorageClass", "", project.storage_class) in self.objects
        )
        return project.is_compose or (has_class and bool(self.password(project.namespace, project.secret)))

    def volume_of(self, project: Project) -> Key | None:
        return next((key for key, data in self.data.items() if data.version == project.version), None)


def owner_of(project: Project) -> tuple[int, str]:
    return project.number, project.namespace


class History:
    """One history. ``seen`` counts its steps and their outcomes."""

    def __init__(self, driver: Any, seed: int) -> None:
        self.driver = driver
        self.rng = random.Random(seed)
        self.seen: Counter[str] = Counter()
        self.namespaces = [f"{driver.prefix}a", f"{driver.prefix}b"]
        self.paths = [driver.root / parent / name for parent in ("work", "old", "tmp") for name in ("shop", "blog")]
        self.projects: list[Project] = []
        self.state = driver.observe()
        self.owners: dict[Key, object] = {}
        self.deployed_from: dict[Key, Path] = {}
        self.count = 0
        self.before_save: State | None = None
        """What an undo must restore, if the last step was the edit of a running project's manifest."""
        for name in self.rng.sample(driver.formats, self.rng.choice([2, 3])):
            self._add_project(name)

    def run(self, length: int) -> None:
        for project in self.projects[:2]:
            if self.rng.random() < 0.3:
                self.step("by_hand", project)
            self.step("dev", project)
        for _ in range(length):
            [name] = self.rng.choices(list(STEPS), list(STEPS.values()))
            self.step("undo" if self.before_save and self.rng.random() < 0.5 else name, self.rng.choice(self.projects))

    def step(self, name: str, project: Project) -> None:
        print(f"--- {name}: {project}")
        self.seen[name] += 1
        getattr(self, name)(project)

    def dev(self, project: Project, take_over: Path | None = None, is_broken: bool = False) -> None:
        self.driver.stop(project)
        if project.dockerfile or is_broken:
            project.dockerfile = f"FROM {IMAGE}\n" + ("COPY missing /" if is_broken else f"ENV BUILD={self.count}")
        self._edit(project)
        output = self.driver.start(project, take_over)
        self._settle(project, output, take_over)
        self._check_deployment(project, output)

    def save(self, project: Project) -> None:
        if not self.driver.is_running(project) or "missing" in project.dockerfile:
            self.dev(project)
        if not self.driver.is_running(project):
            return
        before = self.state
        was_deployed = before.volume_of(project) and project.version in str(before.objects)
        self._edit(project)
        self._check_deployment(project, self.driver.wait_for_save(project))
        if was_deployed and self.state.volume_of(project) and project.format in ("manifests", "kustomize"):
            self.before_save = before

    def failed_build(self, project: Project) -> None:
        self.dev(project, is_broken=True)

    def interrupt(self, project: Project) -> None:
        self.driver.stop(project)
        self._check(None)

    def down(self, project: Project, with_volumes: bool = False) -> None:
        self.driver.stop(project)
        output = self.driver.down(project, with_volumes)
        self._settle(project, output)
        self._check(owner_of(project), is_refused="error: " in output, deletes_data=with_volumes)
        if with_volumes and "error: " not in output:
            assert not [key for key in self.state.objects if self.owners[key] == owner_of(project)], "objects are left"

    def down_volumes(self, project: Project) -> None:
        self.down(project, with_volumes=True)

    def reset(self, project: Project) -> None:
        output = self.driver.reset(project)
        self._settle(project, output)
        self._check(owner_of(project), is_refused="error: " in output, deletes_data=True)

    def take_over(self, project: Project) -> None:
        for other in self.projects:
            self.driver.stop(other)
        self.dev(project, self.rng.choice(sorted({*self.deployed_from.values()}) or self.paths))

    def rename(self, project: Project) -> None:
        self.driver.stop(project)
        project.path = project.path.rename(self._free_path())
        self.dev(project)

    def clone(self, project: Project) -> None:
        self.driver.stop(project)
        shutil.rmtree(project.path)
        self.count += 1
        clone = replace(project, number=self.count, path=self.rng.choice([project.path, self._free_path()]))
        self.projects[self.projects.index(project)] = clone
        self.dev(clone)

    def other_namespace(self, project: Project) -> None:
        self.driver.stop(project)
        [project.namespace] = set(self.namespaces) - {project.namespace}
        self.dev(project)

    def by_hand(self, project: Project) -> None:
        choices = handmade(project)
        name = self.rng.choice([*choices, "volume"])
        print(name)
        if name == "volume":
            volume = f"{project.path.name}-{project.namespace}_{project.name}-data"
            if Key("Volume", "", volume) not in self.state.objects:
                self.driver.create_volume(volume)
        else:
            for document in choices[name]:
                document["metadata"]["namespace"] = project.namespace
            if not any(key_of(document) in self.state.objects for document in choices[name]):
                self.driver.create(choices[name], project.namespace)
        self._check(USER)

    def restart(self, _: Project) -> None:
        for project in self.projects:
            self.driver.stop(project)
        self.driver.restart()
        self._check(None)

    def undo(self, _: Project) -> None:
        """It may change the objects of one owner, and may delete an empty namespace."""
        expected = self.before_save
        output = self.driver.undo()
        after = self.driver.observe()
        changed = [key for key in _changed(self.state, after) if key.kind != "Namespace"]
        actors = {self.owners[key] for key in changed} - {NOBODY}
        assert len(actors) <= 1, f"the undo has changed the objects of several owners: {changed}"
        self._check(next(iter(actors), None), is_refused="error: " in output, is_undo=True)
        if expected and "has removed since" not in output:
            assert self.state.objects == expected.objects, "the undo has not reverted exactly the last edit"
            self.seen["reverted edit"] += 1

    def _add_project(self, format_name: str) -> None:
        choose = self.rng.choice
        self.count += 1
        project = Project(
            number=self.count,
            path=self._free_path(),
            format=format_name,
            namespace=choose([self.namespaces[0]] * 3 + self.namespaces),
            name=choose(["db", "store", "rows"]),
            secret=choose(["postgres", "postgres", "login"]),
            storage_class=choose(["standard", f"{self.driver.prefix}fast"]),
            is_stateful_set=choose([True, False]),
        )
        self.projects.append(project)
        self._edit(project)

    def _free_path(self) -> Path:
        path = self.rng.choice([path for path in self.paths if not path.exists()])
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def _edit(self, project: Project) -> None:
        self.count += 1
        project.version = f"version-{self.count:03}"
        for name, text in project.files().items():
            path = project.path / name
            if not path.exists() or path.read_text() != text:
                self.driver.write(project, name, text)

    def _settle(self, project: Project, output: str, take_over: Path | None = None) -> None:
        if UNSETTLED.search(output):
            return
        for key in self.deployed_from.keys() & self.state.objects.keys():
            if self.deployed_from[key] == take_over and self.owners[key][1] == project.namespace:
                self.seen["taken over"] += self.owners[key] != owner_of(project)
                self.owners[key] = owner_of(project)
            if self.owners[key] == owner_of(project):
                self.deployed_from[key] = project.path

    def _check_deployment(self, project: Project, output: str) -> None:
        self._check(owner_of(project), is_refused=bool(REFUSAL.search(output)))
        if volume := self.state.volume_of(project):
            assert self.owners[volume] in (owner_of(project), USER), "it uses the data of another project"
            self.seen["deployed"] += 1
        elif "error: " not in output:
            assert not self.state.can_run(project), "the project does not run, although it lacks nothing"
            self.seen["not supplied"] += 1

    def _check(
        self, actor: object, is_refused: bool = False, deletes_data: bool = False, is_undo: bool = False
    ) -> None:
        before = self.state
        after = self.state = self.driver.observe()
        self.before_save = None
        changed = _changed(before, after)
        if is_refused:
            self.seen["refused"] += 1
            assert not changed, f"a command that refused to act has changed {changed}"
        for key in before.objects:
            if self.owners[key] != actor and not (is_undo and key.kind == "Namespace"):
                assert key not in changed, f"{key} of {self.owners[key]} was changed"
                if self.owners[key] != NOBODY:
                    assert before.labels.get(key) == after.labels.get(key), f"{key} was relabeled"
        for key in after.objects.keys() - before.objects.keys():
            if not (is_undo and key in self.owners):
                self._record_new(key, actor, before)
        self._check_data(before, after, actor if deletes_data else None)

    def _record_new(self, key: Key, actor: object, before: State) -> None:
        is_supplied = actor != USER and key.kind in ("StorageClass", "Secret") and not key.name.startswith("sh.helm")
        self.owners[key] = NOBODY if is_supplied or key.kind == "Namespace" else actor
        self.deployed_from.pop(key, None)
        for project in self.projects:
            if self.owners[key] == owner_of(project):
                self.deployed_from[key] = project.path
        for other, content in before.objects.items() if is_supplied else ():
            if self.owners[other] != actor and key.namespace in ("", other.namespace):
                assert repr(key.name) not in str(content), f"{other} of {self.owners[other]} now uses the new {key}"

    def _check_data(self, before: State, after: State, deleting_owner: object) -> None:
        for key, data in before.data.items():
            if self.owners[key] != deleting_owner:
                assert key in after.data and after.data[key][:2] == data[:2], f"the data in {key} is lost"
                assert after.objects[key] == before.objects[key], f"{key} was replaced"
        for key, data in after.data.items():
            # The user may take back a Secret of their own, with an undo.
            if data.secret and self.owners[Key("Secret", key.namespace, data.secret)] != USER:
                assert after.password(key.namespace, data.secret) == data.password, f"the password of {key} is lost"
        passwords = [after.password(key.namespace, key.name) for key in after.objects if key.kind == "Secret"]
        assert all(passwords.count(text) == 1 for text in passwords if text), "two Secrets have the same password"


def _changed(before: State, after: State) -> list[Key]:
    return [key for key in before.objects | after.objects if before.objects.get(key) != after.objects.get(key)]
