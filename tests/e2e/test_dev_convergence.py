"""What ``ctl dev`` does to objects and containers when files change, and when a directory is moved."""

import asyncio
import json
import random
import shutil
from contextlib import aclosing
from functools import partial
from pathlib import Path

import pytest
from e2e import test_dev
from support import dev_projects
from support.dev_sequences import Session
from support.reservations import free_port
from support.waiting import until_async

from knarr.control.api.kinds import by_name, define
from knarr.control.api.serialization.documents import from_json
from knarr.control.api.serialization.encode import to_json
from knarr.control.client import Client, errors
from knarr.ctl.dev.project.application import Selection, load_application
from knarr.ctl.dev.project.documents import PROJECT, key_of
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.dev.targets.takeover import settle_ownership
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.origin import Origin, project_id
from knarr.ctl.testkit.cluster import TemporaryCluster
from knarr.protos.k8s.apps_v1_pb2 import ControllerRevision, Deployment, StatefulSet
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, PersistentVolumeClaim, Secret, Service

pytestmark = [pytest.mark.timeout(600), pytest.mark.xdist_group("dev-convergence")]
host = test_dev.host

NAMES = "abc"
NODE_PORTS = [30411, 30412, 30413]
STORAGE = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}


@pytest.fixture(scope="module")
def cluster():
    with TemporaryCluster(containers=False) as instance:
        yield instance


class Project:
    """A directory, and the steps of ``ctl dev`` that need no runtime."""

    def __init__(self, client, directory, namespace):
        self.client = client
        self.directory = directory
        self.namespace = namespace
        self.stop()

    def stop(self):
        origin = self.origin = Origin(self.directory, self.namespace)
        self.objects = Objects(self.client, project_id(*origin), origin)
        self.is_running = False
        self.applier = Applier(self.objects)

    def move(self, name, how=Path.rename):
        how(self.directory, self.directory.with_name(name))
        self.directory = self.directory.with_name(name)
        self.stop()

    async def deploy(self, *documents, take_over=None):
        (self.directory / "all.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
        loaded = load_application(Selection(), self.directory, set()).documents
        for document in loaded:
            document["metadata"]["namespace"] = self.namespace
        if not self.is_running:
            await settle_ownership(self.objects, None, self.origin, take_over)
            await self.applier.recover(loaded, {*map(key_of, loaded)})
        prepare(loaded, self.objects.project, lambda container: None, {})
        await self.applier.apply(loaded, True)
        self.is_running = True

    async def all(self, cls):
        items = (await self.client.list(cls, self.namespace)).items
        return {obj.metadata.name: obj for obj in items if not obj.metadata.HasField("deletionTimestamp")}

    async def wait_for(self, cls, name):
        async with asyncio.timeout(120):
            while name not in (objects := await self.all(cls)):
                await self.applier.apply_postponed()
                await asyncio.sleep(0.05)
        return objects[name]

    async def state(self):
        """The objects, without what the cluster generates."""
        state = {}
        for cls in (ConfigMap, Secret, Service, Deployment, StatefulSet, Job):
            for name, obj in (await self.all(cls)).items():
                document = json.loads(json.dumps(to_json(obj)).replace(obj.metadata.uid, "UID"))
                for field in ("clusterIP", "clusterIPs"):
                    if cls is Service and obj.spec.clusterIP != "None":
                        del document["spec"][field]
                state[cls.__name__, name] = document | {"metadata": dict(obj.metadata.labels), "status": None}
        state.pop(("ConfigMap", "kube-root-ca.crt"), None)
        return state


@pytest.fixture
async def project(cluster, tmp_path):
    (tmp_path / "shop").mkdir()
    with cluster.namespace() as namespace:
        async with Client.from_config(namespace.kubeconfig) as client:
            instance = Project(client, tmp_path / "shop", namespace.namespace)
            yield instance
            await instance.objects.delete_all(True)


def manifest(kind, name, version="v1", **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def workload(kind, name, label="x", **spec):
    labels = {"app": f"{kind}-{name}-{label}"}
    pod = {"containers": [{"name": "main", "image": "app:1"}], "terminationGracePeriodSeconds": 0}
    if kind == "Job":
        return manifest(kind, name, "batch/v1", spec={"template": {"spec": pod | {"restartPolicy": "Never"}}, **spec})
    template = {"metadata": {"labels": labels}, "spec": pod}
    return manifest(kind, name, "apps/v1", spec={"selector": {"matchLabels": labels}, "template": template, **spec})


def database(size="1Mi", **spec):
    claim = {"metadata": {"name": "data"}, "spec": STORAGE | {"resources": {"requests": {"storage": size}}}}
    return workload("StatefulSet", "db", volumeClaimTemplates=[claim], **spec)


def random_objects(rng, kind):
    """Any objects of a kind. Two results differ in names, in mutable fields, and in immutable ones."""
    objects = []
    ports = rng.sample(NODE_PORTS, 3)
    for name, port in zip(rng.sample(NAMES, rng.randint(1, 3)), ports, strict=False):
        data = {key: rng.choice("12") for key in rng.sample("klm", 2)}
        if kind == "ConfigMap":
            objects.append(manifest(kind, name, data=data, **rng.choice([{}, {"immutable": True}])))
        elif kind == "Secret":
            objects.append(manifest(kind, name, stringData=data, type=rng.choice(["Opaque", "test/other"])))
        elif kind == "Service":
            exposed = {"type": "NodePort", "ports": [{"port": rng.choice([80, 81]), "nodePort": port}]}
            spec = rng.choice([exposed] * 4 + [{"ports": [{"port": 80}]}, {"clusterIP": "None"}])
            objects.append(manifest(kind, name, spec=spec))
        elif kind == "Job":
            objects.append(workload(kind, name, suspend=True, **rng.choice([{}, {"completions": 2}])))
        else:
            field = {"Deployment": {"strategy": {"type": "Recreate"}}, "StatefulSet": {"serviceName": "other"}}[kind]
            objects.append(workload(kind, name, rng.choice("xy"), replicas=0, **rng.choice([{}, field])))
    return objects


@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 15))])
async def test_any_edits_end_like_a_fresh_deployment(project, seed):
    rng = random.Random(seed)
    files = {}
    for _ in range(8):
        for kind in ["Service", *rng.sample(["ConfigMap", "Secret", "Deployment", "StatefulSet", "Job"], 3)]:
            files[kind] = random_objects(rng, kind) if kind == "Service" or rng.random() < 0.8 else []
        documents = [document for objects in files.values() for document in objects]
        if rng.random() < 0.2:  # a mistake stops a deployment halfway
            with pytest.raises(errors.Invalid):
                await project.deploy(*documents, workload("Deployment", "bad", replicas=-1))
        if rng.random() < 0.3:
            project.stop()
        await project.deploy(*documents)
    edited = await project.state()
    await project.objects.delete_all(True)
    assert await project.state() == {}
    project.stop()
    await project.deploy(*documents)
    assert edited == await project.state()
    assert len(edited) == len(documents)


@pytest.mark.root
@pytest.mark.timeout(1800)
@pytest.mark.needs("newuidmap", "helm")
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "manifests" else pytest.mark.long) for name in dev_projects.FORMATS]
)
def test_whenever_it_says_ready_it_equals_a_fresh_deployment(host, name, seed):
    rng = random.Random(f"{name}{seed}")
    application = dev_projects.Application(name)
    directory = test_dev.Directory(host, host.home / f"{name}{seed}")
    directory.save("README", "")
    host.prepare("ctl up")
    host.prepare(test_dev.CREATE_TOOLS)
    with Session(directory, application) as session:
        session.start()
        session.wait_until_ready()
        for edit in rng.sample(dev_projects.EDITS, len(dev_projects.EDITS)):
            if edit == "restart":  # with an edit that no loop has seen
                application.edit(rng.choice(["page", "part", "version", "extra"]), rng)
                session.start()
            else:
                application.edit(edit, rng)
                session.save()
            session.wait_until_ready()
            for service in ("api", "worker"):
                assert session.contents(service).items() >= application.expected(service).items(), edit
        edited = session.state()
        session.start_afresh()
        session.wait_until_ready()
        assert edited == session.state()
    session.take_down()
    assert session.log.count("Helm release other upgraded") == (name == "skaffold")
    if name != "engine":
        for key in ("Note", "sample"), ("CronJob", "nightly"), ("Deployment", "api"):
            assert [files["own"] for files in edited[key][1]] == [application.own]


async def test_an_invalid_edit_does_not_delete_the_object(project):
    await project.deploy(workload("Deployment", "web", replicas=0))
    before = (await project.all(Deployment))["web"].metadata.uid
    with pytest.raises(errors.Invalid):
        await project.deploy(workload("Deployment", "web", "other", replicas=-1))
    assert (await project.all(Deployment))["web"].metadata.uid == before


async def test_only_down_with_volumes_deletes_the_claims_of_a_stateful_set(project):
    foreign = PersistentVolumeClaim(metadata={"name": "data-db-1", "namespace": project.namespace})
    foreign.spec.accessModes.append("ReadWriteOnce")
    foreign.spec.resources.requests["storage"].string = "1Mi"
    await project.client.create(foreign)
    await project.deploy(database())
    uid = (await project.wait_for(PersistentVolumeClaim, "data-db-0")).metadata.uid
    await project.deploy(database("2Mi"))
    await project.deploy(manifest("ConfigMap", "rest"))
    await project.objects.delete_all(False)
    assert (await project.all(PersistentVolumeClaim))["data-db-0"].metadata.uid == uid
    await project.objects.delete_all(True)
    assert [*await project.all(PersistentVolumeClaim)] == ["data-db-1"]


async def test_a_stateful_set_whose_claims_have_no_label_stays_and_owns_them(project):
    metadata = {"name": "db", "namespace": project.namespace, "labels": {PROJECT: project.objects.project}}
    existing = await project.client.create(from_json(database() | {"metadata": metadata}))
    await project.wait_for(PersistentVolumeClaim, "data-db-0")
    await project.deploy(database())
    assert (await project.all(StatefulSet))["db"].metadata.uid == existing.metadata.uid
    await project.objects.delete_all(True)
    assert not await project.all(PersistentVolumeClaim)


async def test_an_object_is_not_replaced_if_that_deletes_data(project):
    policy = {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}
    claim = manifest("PersistentVolumeClaim", "rows", spec=STORAGE)
    await project.deploy(database(**policy), claim)
    with pytest.raises(CtlError, match="Replacing statefulset/db could delete data"):
        await project.deploy(database("2Mi", **policy), claim)
    with pytest.raises(CtlError, match="Replacing persistentvolumeclaim/rows could delete data"):
        await project.deploy(database(**policy), claim | {"spec": STORAGE | {"accessModes": ["ReadWriteMany"]}})


async def test_a_moved_directory_keeps_its_data_and_a_copy_does_not_take_it(project):
    documents = [database(), manifest("PersistentVolumeClaim", "rows", spec=STORAGE)]
    await project.deploy(*documents, manifest("ConfigMap", "removed"))
    await project.wait_for(PersistentVolumeClaim, "data-db-0")
    before = {name: claim.metadata.uid for name, claim in (await project.all(PersistentVolumeClaim)).items()}
    project.move("renamed")
    await project.deploy(*documents)
    claims = await project.all(PersistentVolumeClaim)
    assert {name: claim.metadata.uid for name, claim in claims.items()} == before
    assert {claim.metadata.labels[PROJECT] for claim in claims.values()} == {project.objects.project}
    assert "removed" not in await project.all(ConfigMap)
    original = project.directory
    project.move("copy", shutil.copytree)
    for _ in range(2):  # an unrelated project does not inherit the data of a deleted one either
        with pytest.raises(CtlError, match=r"belongs to .*/renamed\)\.\n.*\n.* --take-over .*/renamed\n"):
            await project.deploy(*documents)
        shutil.rmtree(original, ignore_errors=True)
        project.stop()
    await project.deploy(database(replicas=2, podManagementPolicy="Parallel"), take_over=original)
    await project.wait_for(PersistentVolumeClaim, "data-db-1")
    assert (await project.all(PersistentVolumeClaim))["data-db-0"].metadata.uid == before["data-db-0"]
    await project.objects.delete_all(True)
    assert not await project.all(PersistentVolumeClaim)


async def test_down_finds_the_objects_of_a_moved_directory_and_keeps_what_a_chart_keeps(project):
    password = manifest("Secret", "password")
    password["metadata"]["annotations"] = {"helm.sh/resource-policy": "keep"}
    await project.deploy(password, manifest("Secret", "other"))
    project.move("renamed")
    await settle_ownership(project.objects, None, project.origin, deploys=False)
    await project.objects.delete_all(False)
    assert [*await project.all(Secret)] == ["password"]


async def test_an_object_may_grow_beyond_the_size_of_an_annotation_and_shrink_again(project):
    many = {f"key-{number}": "x" * 100 for number in range(3000)}
    steps = [{"a": "x" * 300_000, "b": "1"}, {"a": "<" * 100_000}, many | {"b": "1"}, many, {"c": "1"}, many]
    for data in steps:
        await project.deploy(manifest("ConfigMap", "large", data=data))
        assert dict((await project.all(ConfigMap))["large"].data) == data
        project.stop()
    await project.deploy(manifest("ConfigMap", "other"))
    assert "large" not in await project.all(ConfigMap)


@pytest.fixture
async def sleepers(project):
    """The definition of a custom kind with any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"group": "example.test", "scope": "Namespaced", "names": {"kind": "Sleeper", "plural": "sleepers"}}
    spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    name = "sleepers.example.test"
    client = project.client
    crd = await client.create(
        from_json(manifest("CustomResourceDefinition", name, "apiextensions.k8s.io/v1", spec=spec))
    )
    await until_async(lambda: is_served(client, "sleepers"))
    await client.learn(name)
    yield crd
    await client.delete(type(crd), name)
    await until_async(lambda: is_served(client, "sleepers", False))
    define(name, ())


async def is_served(client, plural, expected=True):
    return (plural in {resource.plural for resource in await client.resources()}) == expected


async def create(project, document):
    document["metadata"]["namespace"] = project.namespace
    return await project.client.create(from_json(document))


async def test_images_of_objects_without_pods_are_in_use(project, sleepers):
    def template(image, **spec):
        return {"spec": {"containers": [{"name": "main", "image": image}], **spec}}

    own = workload("StatefulSet", "own", replicas=0)
    own["spec"]["template"] |= template("own:1")
    await project.deploy(own)
    await until_async(lambda: project.all(ControllerRevision))
    volume = {"name": "data", "image": {"reference": "volume:1"}}
    await create(project, manifest("PodTemplate", "a", template=template("template:1", volumes=[volume])))
    await create(project, manifest("Sleeper", "a", "example.test/v1", spec={"template": template("custom:1")}))
    expected = {"template:1", "volume:1", "custom:1"}
    assert {*await project.client.workload_images()} >= {*expected, "own:1"}
    await project.objects.delete_all(False)
    assert await project.objects.images_in_use() & {*expected, "own:1"} == expected


async def test_a_kind_that_cannot_be_listed_is_reported_and_keeps_its_images(project, sleepers, capsys):
    await create(project, manifest("Sleeper", "a", "example.test/v1", spec={"image": "custom:1"}))
    [version] = to_json(sleepers)["spec"]["versions"]
    webhook = {"clientConfig": {"url": f"https://127.0.0.1:{free_port()}"}, "conversionReviewVersions": ["v1"]}
    spec = {"versions": [version, version | {"name": "v2", "storage": False}]}
    spec["conversion"] = {"strategy": "Webhook", "webhook": webhook}
    patch = partial(project.client.patch, type(sleepers), sleepers.metadata.name, patch_type="merge")
    await patch({"spec": spec})

    async def is_reported():
        await project.objects.delete_all(False)
        return "Warning: cannot list sleepers" in capsys.readouterr().err

    await until_async(is_reported)
    assert "custom:1" in await project.objects.images_in_use()
    await patch({"spec": {"conversion": {"strategy": "None", "webhook": None}}})


async def test_a_watch_of_a_kind_without_objects_survives_an_update_of_its_definition(project, sleepers):
    client = project.client
    cls = by_name("sleepers").message
    first = await create(project, manifest("Sleeper", "a", "example.test/v1"))
    async with (
        asyncio.timeout(30),
        aclosing(client.watch(cls, resource_version=first.metadata.resourceVersion)) as events,
    ):
        await client.delete(cls, "a", project.namespace)
        assert (await anext(events)).type == "DELETED"
        await client.patch(type(sleepers), sleepers.metadata.name, {"metadata": {"labels": {"a": "b"}}})
        await create(project, manifest("Sleeper", "b", "example.test/v1"))
        while (event := await anext(events)).type == "BOOKMARK":
            pass
        assert event.object.metadata.name == "b"
