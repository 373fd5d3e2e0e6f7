"""Whose an object is: the rule itself, and generated histories of projects in real directories."""

import json
import random
import re
import shlex
import shutil
import subprocess
from collections import Counter
from copy import deepcopy
from pathlib import Path

import pytest
from support.memory_cluster import MemoryCluster
from support.memory_engine import MemoryEngine

from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import key_of
from knarr.ctl.dev.targets.engine.resources import LabeledUp, Resources
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.takeover import settle_ownership
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.origin import Identity, Origin, project_id, read_identity
from knarr.ctl.projects.ownership import Mark, Verdict, decide, format_choice, may_be_same, plan_takeover
from knarr.protos.k8s.apps_v1_pb2 import StatefulSet
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim

HERE = Origin(Path("/shop/api"), "default")


def mark(path, identity, namespace="default"):
    return Mark(project_id(Path(path), namespace), identity and f"{identity}:{path}")


@pytest.mark.parametrize(
    ("found", "here", "there", "verdict"),
    [
        (mark("/shop/api", "7.a.1"), "7.a.1", "", "OURS"),
        (mark("/shop/api", "7.a"), "7.a.1", "", "OURS"),  # without a birth time, as the last release wrote it
        (mark("/shop/api", "7"), "7", "", "OURS"),  # the file system has only inode numbers
        (mark("/shop/api", ""), "7.a.1", "", "OURS"),
        (Mark(project_id(*HERE), "8.b.2:/blog"), "7.a.1", "8.b.2", "OURS"),  # the user has labeled it
        (mark("/shop/api", "8.b.2"), "7.a.1", "", "REPLACED"),
        (mark("/shop/api", "7.b"), "7.a.1", "", "REPLACED"),  # a new clone has got the inode of the old one
        (mark("/shop/api", "7..2"), "7..1", "", "REPLACED"),
        (mark("/old", "7.a.1"), "7.a.1", "", "MOVED"),
        (mark("/old", "7.a"), "7.a.1", "8.b.2", "MOVED"),
        (mark("/old", "7..1"), "7..1", "", "MOVED"),
        (mark("/old", "7"), "7..1", "", "NAMESAKE"),  # the inode may have been reused
        (mark("/old", "2.00000000"), "2.00000000.1", "", "NAMESAKE"),  # the root of any ext4 disk
        (mark("/blog/api", "8.b.2"), "7.a.1", "", "NAMESAKE"),
        (mark("/blog/api", "8.b.2"), "7.a.1", "9.c.3", "NAMESAKE"),
        (mark("/blog/api", "8.b.2"), "7.a.1", "8.b.2", "FOREIGN"),
        (mark("/blog/api", ""), "7.a.1", "", "FOREIGN"),
        (mark("/old", "7.b.2"), "7.a.1", "", "FOREIGN"),
        (mark("/old", "7.a.1"), "7.a.1", "7.a.1", "FOREIGN"),  # a bind mount or a snapshot
        (mark("/old", "7.a.1", "other"), "7.a.1", "", "FOREIGN"),
        (mark("/shop/api", "7.a.1", "other"), "7.a.1", "", "FOREIGN"),
    ],
)
def test_only_the_identity_of_a_directory_proves_ownership(found, here, there, verdict):
    identities = {found.directory: Identity(*there.split(".")), HERE.directory: Identity(*here.split("."))}
    assert decide(found, HERE, identities).verdict is Verdict[verdict]


def test_marks_without_an_identity_follow_their_project_and_a_namesake_stops_only_a_new_one():
    moved = mark("/old", "7.a.1")
    revision = mark("/old", "")
    namesake = mark("/blog/api", "8.b.2")
    identities = {HERE.directory: Identity("7", "a", "1"), Path("/old"): Identity(), Path("/blog/api"): Identity()}
    assert plan_takeover({moved, revision, namesake}, HERE, identities, None) == ({moved, revision}, {})
    assert plan_takeover({mark("/shop/api", "7.a.1"), namesake}, HERE, identities, None) == (set(), {})
    assert [*plan_takeover({revision, namesake}, HERE, identities, None).unproven] == [namesake]
    assert plan_takeover({revision, namesake}, HERE, identities, Path("/old")) == ({revision}, {})


def test_both_commands_repeat_the_selection():
    arguments = Selection([Kustomization("my app")], services=["web"], settings=["a=b"]).arguments()
    commands = format_choice(mark("/old", "7.a.1"), HERE, ["-n", "default", *arguments]).split("\n")[2::2]
    assert commands == [
        "  ctl dev -n default web -k 'my app' --set a=b --take-over /old",
        "  ctl dev -n shop-api web -k 'my app' --set a=b",
    ]


def test_the_identity_is_what_stat_shows_and_survives_a_rename(tmp_path):
    (tmp_path / "a").mkdir()
    identity = read_identity(tmp_path / "a")
    inode, birth = subprocess.check_output(["stat", "-c", "%i %.9W", tmp_path / "a"], text=True).split()
    assert (identity.inode, int(identity.birth or 0)) == (inode, int(re.sub(r"\D", "", birth)))
    assert read_identity((tmp_path / "a").rename(tmp_path / "b")) == identity
    assert read_identity(tmp_path / "a") == Identity()


PATHS = [Path(parent, name) for parent in ("shop", "blog") for name in ("api", "web")]
COMPOSE = {"services": {"db": {"image": "db", "volumes": ["rows:/rows", "/anonymous"]}}, "volumes": {"rows": {}}}
SELECTOR = {"matchLabels": {"app": "db"}}
MANIFESTS = [
    {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "rows"}},
    {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "db"},
        "spec": {"selector": SELECTOR, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]},
    },
]


class World:
    """Directories, a cluster and an engine. It records for itself which project each volume has the data of."""

    def __init__(self, root):
        self.root = root
        self.cluster = MemoryCluster()
        self.engine = MemoryEngine()
        self.projects = {}
        self.owners = {}
        self.count = 0

    def create(self, path, original=None):
        if original:
            shutil.copytree(self.root / original, self.root / path)
        else:
            (self.root / path).mkdir(parents=True)
            (self.root / path / "compose.yaml").write_text(json.dumps(COMPOSE))
        self.count += 1
        self.projects[path] = self.count

    def rename(self, old, new):
        (self.root / new).parent.mkdir(parents=True, exist_ok=True)
        (self.root / old).rename(self.root / new)
        self.projects[new] = self.projects.pop(old)

    def delete(self, path):
        shutil.rmtree(self.root / path)
        del self.projects[path]

    def volumes(self):
        claims = [obj.metadata.uid for obj in self.cluster.objects.values() if isinstance(obj, PersistentVolumeClaim)]
        return {*claims, *(name for name in self.engine.volumes if "transfer" not in name)}

    async def start(self, path, namespace, deploys, take_over=None):
        origin = Origin(self.root / path, namespace)
        objects = Objects(self.cluster, project_id(*origin), origin)
        resources = Resources(self.engine, origin)
        await settle_ownership(objects, resources, origin, take_over, deploys)
        return objects, resources

    async def deploy(self, path, namespace, target):
        """Returns the volumes that the application has got."""
        objects, resources = await self.start(path, namespace, deploys=True)
        if target == "engine":
            project = load(Options(), self.root / path, {}, print)
            project = load(Options((), resources.name_for(project)), self.root / path, {}, print)
            resources.check(project)
            steps = LabeledUp(resources, project, {})
            steps.create_resources()
            steps.create()
            (container,) = resources.containers()
            return {mount["Name"] for mount in container.summary["Mounts"]}
        document = deepcopy(MANIFESTS[target == "stateful set"])
        document["metadata"]["namespace"] = namespace
        applier = Applier(objects)
        await applier.recover([document], {key_of(document)})
        await applier.apply([document], True)
        key = PersistentVolumeClaim, namespace, "rows" if target == "claim" else "data-db-0"
        if key not in self.cluster.objects:  # as the controller does
            (template,) = self.cluster.objects[StatefulSet, namespace, "db"].spec.volumeClaimTemplates
            metadata = {"name": key[2], "namespace": namespace, "labels": SELECTOR["matchLabels"]}
            self.cluster.add(PersistentVolumeClaim(metadata=metadata)).metadata.MergeFrom(template.metadata)
            self.cluster.objects[key].metadata.name = key[2]
        return {self.cluster.objects[key].metadata.uid}

    async def down(self, path, namespace, with_volumes):
        objects, resources = await self.start(path, namespace, deploys=False)
        resources.remove_all(None, with_volumes)
        await objects.delete_all(with_volumes)


async def run_command(world, rng, seen):
    """Run one command in one of the directories, and check whose volumes it has used and deleted."""
    path = rng.choice(sorted(world.projects))
    namespace = rng.choice(["default"] * 4 + ["other"])
    command = rng.choice(["engine", "engine", "claim", "stateful set", "stateful set", "down", "down --volumes"])
    user = (world.projects[path], namespace)
    before = world.volumes()
    own = {name for name in before if world.owners[name][0] == user}
    deleted = set()
    try:
        if command.startswith("down"):
            await world.down(path, namespace, "--volumes" in command)
            deleted = own if "--volumes" in command else set()
        else:
            used = await world.deploy(path, namespace, command)
            assert used & before <= own, "the data of another project is used"
            assert used >= {name for name in own if world.owners[name][1] == command}, "its own data is not used"
            world.owners |= dict.fromkeys(used, (user, command))
            seen["reused"] += bool(used & before)
    except CtlError as err:
        seen["stopped"] += 1
        take_over, apart = (shlex.split(line) for line in str(err).splitlines() if line.startswith("  ctl dev "))
        assert take_over[-2] == "--take-over" and apart[-2] == "-n" and apart[-1] != namespace
        if rng.random() < 0.3:
            await take_over_from(world, path, namespace, Path(take_over[-1]), seen)
    assert before - world.volumes() == deleted
    seen["deleted"] += bool(deleted)
    world.owners = {name: world.owners[name] for name in world.volumes()}


async def take_over_from(world, path, namespace, directory, seen):
    """All data of one other project changes hands, or none."""
    try:
        objects, resources = await world.start(path, namespace, False, directory)
    except CtlError:
        return
    owned = {obj.metadata.uid for obj in await objects.own_objects()}
    owned |= {name for name, volume in world.engine.volumes.items() if resources.owns(volume["Labels"])}
    user = world.projects[path], namespace
    others = {world.owners[name][0] for name in owned & world.volumes()} - {user}
    assert len(others) <= 1 and all(other[1] == namespace for other in others)
    for name, (owner, target) in world.owners.items():
        if owner in (user, *others):
            assert name in owned
            world.owners[name] = user, target
    seen["taken over"] += len(others)


def change_directories(world, rng):
    used = sorted(world.projects)
    free = [path for path in PATHS if path not in world.projects]
    action = rng.choice(["create", "copy", "rename", "rename", "rename parent", "replace", "delete"])
    if not used or (action in ("create", "copy") and len(used) < 3):
        world.create(rng.choice(free), rng.choice(used) if used and action == "copy" else None)
    elif action == "rename":
        world.rename(rng.choice(used), rng.choice(free))
    elif action == "rename parent" and len({path.parent for path in used}) == 1:
        old, new = sorted(["shop", "blog"], key=lambda name: name != used[0].parts[0])
        shutil.rmtree(world.root / new, ignore_errors=True)
        (world.root / old).rename(world.root / new)
        world.projects = {Path(new, path.name): number for path, number in world.projects.items()}
    elif action == "replace":  # as by a new clone, which often gets the same inode
        world.delete(path := rng.choice(used))
        world.create(path)
    elif action == "delete" and len(used) > 1:
        world.delete(rng.choice(used))


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(30), pytest.param(range(30, 1000), marks=pytest.mark.long)], ids=["few", "many"]
)
@pytest.mark.timeout(900)
async def test_no_history_lets_a_project_use_or_delete_the_data_of_another(tmp_path, seeds):
    seen = Counter()
    for seed in seeds:
        world = World(tmp_path / str(seed))
        rng = random.Random(seed)
        print("seed", seed)
        for _ in range(16):
            change_directories(world, rng)
            await run_command(world, rng, seen)
        shutil.rmtree(world.root)
    assert min(seen[name] for name in ("reused", "stopped", "deleted", "taken over")) >= 5, seen


@pytest.mark.parametrize("complete", ["7.a.", "7..1"])
def test_an_inode_alone_does_not_prove_a_move_to_a_file_system_that_reports_nothing_else(complete):
    identities = {Path("/old"): Identity(), HERE.directory: Identity("7")}
    assert decide(mark("/old", complete), HERE, identities).verdict is Verdict.NAMESAKE


@pytest.mark.parametrize("other", [Identity("8", birth="1"), Identity("8", fingerprints="b")])
def test_a_creation_time_replaces_the_inode_only_if_both_directories_are_shared_and_have_one(other):
    shared = Identity("7", birth="1", fingerprints="a")
    assert not may_be_same(shared, other) and not may_be_same(other, shared)


@pytest.mark.parametrize(("fingerprints", "reason"), [("a", "nothing proves"), ("", "another directory")])
def test_a_shared_directory_with_a_new_inode_is_not_said_to_be_another(fingerprints, reason):
    identities = {HERE.directory: Identity("8", fingerprints=fingerprints)}
    assert decide(mark("/shop/api", "7"), HERE, identities).reason.startswith(reason)
