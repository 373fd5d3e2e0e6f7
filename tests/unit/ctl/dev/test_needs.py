"""What the objects of a project need, what ``ctl dev`` supplies, and that it never deletes that."""

import json
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from support.dev_plans import plan_of, pod, write
from support.memory_cluster import MemoryCluster

from knarr.control.api.networking.ingress import DEFAULT_CLASS
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release
from knarr.ctl.dev.plan import steps
from knarr.ctl.dev.plan.needs import describe, may_generate
from knarr.ctl.dev.plan.pairing import describe_released
from knarr.ctl.dev.plan.placement import PODS
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets.pods import supplies
from knarr.ctl.dev.targets.pods.host_paths import HostPathNotes
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.supplies import add_missing_password, check_needs, supply
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, PersistentVolume, Secret
from knarr.protos.k8s.networking_v1_pb2 import IngressClass

CHART = {"chart/Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}"}


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def manifest(kind, name, version="v1", metadata=(), **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **dict(metadata)}, **fields}


def web(container=(), metadata=(), **spec):
    containers = [{"name": "c", "image": "redis", **dict(container)}]
    return manifest("Pod", "web", metadata=metadata, spec={"containers": containers, **spec})


def reading(*keys, metadata=(), **options):
    references = [{"secretKeyRef": {"name": "db", "key": key, **options}} for key in keys]
    return web({"env": [{"name": "A", "valueFrom": item} for item in references]}, metadata)


def mounting(**source):
    return web(volumes=[{"name": "data", **source}])


def ingress(metadata=(), **spec):
    return manifest("Ingress", "web", "networking.k8s.io/v1", metadata, spec=spec)


def claim(storage_class):
    return manifest("PersistentVolumeClaim", "data", spec={"storageClassName": storage_class})


def job(script):
    spec = web({"args": [script]})["spec"]
    return manifest("Job", "setup", "batch/v1", spec={"template": {"spec": spec}})


def text_of(*documents):
    return "\n---\n".join(map(json.dumps, documents))


def missing(*documents):
    return {item["name"]: item["message"] for item in plan_of({"k8s/a.yaml": text_of(*documents)})["missing"]}


STATEFUL = {"template": {"spec": mounting(persistentVolumeClaim={"claimName": "other"})["spec"]}}
STATEFUL_SET = manifest("StatefulSet", "db", "apps/v1", spec=STATEFUL | {"volumeClaimTemplates": [claim("gp2")]})


@pytest.mark.parametrize(
    ("documents", "name", "remedy"),
    [
        ([web(metadata={"namespace": "shop"})], "shop", "creates it"),
        ([ingress(ingressClassName="nginx")], "nginx", "built-in ingress controller"),
        ([ingress({"annotations": {"kubernetes.io/ingress.class": "alb"}})], "alb", "built-in"),
        ([claim("gp2")], "gp2", "node's disk"),
        ([STATEFUL_SET], "gp2", "node's disk"),
        ([reading("a", "b")], "db", "ctl create secret generic db --from-literal=a=VALUE --from-literal=b=VALUE"),
        ([reading("a", "b"), manifest("Secret", "db", stringData={"a": "1"})], "db", "has no key b,"),
        ([reading("a"), job("migrate --host db")], "db", "in a terminal"),
        ([web({"envFrom": [{"configMapRef": {"name": "env"}}]})], "env", "configmap env --from-env-file=FILE"),
        ([mounting(secret={"secretName": "tls"})], "tls", "Run: ctl create secret generic tls --from-file=FILE"),
        ([web(serviceAccountName="robot")], "robot", "ctl create serviceaccount robot"),
        ([mounting(persistentVolumeClaim={"claimName": "data"})], "data", "Add a manifest"),
        ([mounting(hostPath={"path": "/no/such/data", "type": "Directory"})], "/no/such/data", "ctl up --node-files"),
        ([manifest("Note", "a", "shop.test/v1")], "Note of shop.test/v1", "CustomResourceDefinition"),
    ],
)
def test_each_need_is_listed_with_its_remedy(documents, name, remedy):
    needs = missing(*documents)
    assert list(needs) == [name]
    assert remedy in needs[name]


@pytest.mark.parametrize(
    "documents",
    [
        [web(metadata={"namespace": "shop"}), manifest("Namespace", "shop")],
        [ingress(), claim("standard"), web(serviceAccountName="default")],
        [claim("manual"), manifest("PersistentVolume", "a", spec={"storageClassName": "manual"})],
        [reading("a", optional=True)],
        [reading("a"), manifest("Secret", "db", data={"a": ""})],
        [reading("a"), job("kubectl create secret generic db")],
        [mounting(hostPath={"path": "/dev"})],
    ],
)
def test_what_exists_or_is_optional_is_no_need(documents):
    assert not missing(*documents)


@pytest.mark.parametrize(
    ("kind", "name", "spec", "is_needed"),
    [
        ("SealedSecret", "db", {}, False),
        ("Certificate", "a", {"secretName": "db"}, False),
        ("Certificate", "a", {"secretName": "other"}, True),
        ("ServiceMonitor", "db", {}, True),
    ],
)
def test_an_operator_may_create_a_secret(kind, name, spec, is_needed):
    assert ("db" in missing(reading("a"), manifest(kind, name, "shop.test/v1", spec=spec))) == is_needed


@pytest.mark.needs("helm")
@pytest.mark.parametrize("files", [["k8s/a.yaml"], ["chart/templates/a.yaml"]])
@pytest.mark.parametrize("selected", ["plain", "skaffold.yaml"])
def test_the_needs_are_the_same_in_each_format(files, selected):
    project = CHART | dict.fromkeys(files, text_of(reading("a")))
    if selected == "skaffold.yaml":
        helm = {"helm": {"releases": [{"name": "shop", "chartPath": "chart"}]}}
        manifests = {"rawYaml": files} if files == ["k8s/a.yaml"] else helm
        project[selected] = json.dumps({"apiVersion": "skaffold/v4beta6", "kind": "Config", "manifests": manifests})
    assert [(item["name"], item["keys"]) for item in plan_of(project)["missing"]] == [("db", ["a"])]


@pytest.mark.needs("helm")
def test_a_removed_api_comes_with_the_current_version_and_the_value_that_avoids_it():
    old = "apiVersion: autoscaling/v2beta1\nkind: HorizontalPodAutoscaler\nmetadata: {name: a}"
    files = {"chart/templates/a.yaml": f"{{{{- if .Values.scaling.enabled }}}}\n{old}\n{{{{- end }}}}"}
    files |= {"chart/templates/b.yaml": pod("web"), "chart/values.yaml": "scaling: {enabled: true}"}
    [need] = plan_of(CHART | files)["missing"]
    assert "use apiVersion autoscaling/v1 or autoscaling/v2" in need["message"]
    assert "--set scaling.enabled=false" in need["message"]
    assert not plan_of({}, settings=["scaling.enabled=false"])["missing"]


@pytest.mark.needs("helm")
def test_a_workload_of_a_removed_api_is_not_mistaken_for_a_missing_image():
    old = manifest("Deployment", "web", "extensions/v1beta1", spec={"template": json.loads(pod("web"))})
    [need] = plan_of(CHART | {"chart/templates/a.yaml": text_of(old), "Dockerfile": ""})["missing"]
    assert "use apiVersion apps/v1" in need["message"]
    assert "spec.selector.matchLabels" in need["message"]


@pytest.mark.needs("helm")
@pytest.mark.parametrize("directory", ["k8s", "chart/templates"])
@pytest.mark.parametrize("image", ['""', "null"])
def test_each_empty_image_gets_its_own_build(directory, image):
    files = {f"{directory}/{name}.yaml": pod(name, "X").replace('"X"', image) for name in ("api", "web")}
    plan = plan_of(CHART | files | {"api/Dockerfile": "", "web/Dockerfile": ""})
    assert [item["images"] for item in plan["deploy"]] == [["api:dev"], ["web:dev"]]


@pytest.mark.needs("helm")
def test_an_empty_image_without_a_build_names_its_value():
    template = pod("shop", "X").replace('"X"', "{{ .Values.image | quote }}")
    with pytest.raises(CtlError, match="--set image=NAME"):
        plan_of(CHART | {"chart/templates/a.yaml": template, "chart/values.yaml": "image: ''"})


@pytest.mark.needs("helm")
def test_an_image_without_registry_and_repository_is_offered_the_dockerfile_of_an_example(capsys):
    template = pod("shop", "{{ .Values.registry }}/{{ .Values.repository }}:1")
    files = {"chart/templates/a.yaml": template, "chart/values.yaml": "{registry: '', repository: ''}"}
    remedies = "(?s)--set registry=NAME --set repository=NAME.*--image /:1=example/app/Dockerfile"
    with pytest.raises(CtlError, match=remedies):
        plan_of(CHART | files | {"example/app/Dockerfile": ""})
    assert "no Dockerfile" not in capsys.readouterr().err
    for name in ("/:1", "app"):
        plan = plan_of({}, images=[f"{name}=example/app"])
        assert [item["images"] for item in plan["deploy"]] == [["app:dev"]]
    with pytest.raises(CtlError, match="no container has that image"):
        plan_of({"chart/templates/b.yaml": pod("web")}, images=["wbe=example/app"])


def test_an_empty_image_of_a_skaffold_project_is_named():
    config = "{apiVersion: skaffold/v3, manifests: {rawYaml: [a.yaml]}}"
    plan = plan_of({"skaffold.yaml": config, "a.yaml": pod("web", "X").replace('"X"', "null")})
    assert any("the image <web> is a placeholder" in line for line in plan["messages"])


async def supply_for(cluster, documents, values, project="shop", has_node_files=False):
    """Supply the needs of some documents, and return the messages for the rest."""
    write({"k8s/a.yaml": text_of(*documents)})
    plan = make_plan(Request(Selection(), Path.cwd(), PODS, Release(NO_CLUSTER, "default")), set())
    objects = Objects(cluster, project)
    await supply(objects, plan, {f"{name} -n default": data for name, data in values.items()})
    return [describe(need) for need in await check_needs(objects, has_node_files, plan)]


async def secret_of(cluster):
    return dict((await cluster.get(Secret, "db", "default")).data)


async def test_classes_and_namespaces_are_created_and_never_deleted():
    cluster = MemoryCluster()
    assert not await supply_for(cluster, [ingress({"namespace": "a"}, ingressClassName="nginx"), claim("gp2")], {})
    created = await cluster.get(IngressClass, "nginx")
    assert created.spec.controller == "knarr.dev/ingress" and DEFAULT_CLASS not in created.metadata.annotations
    await Objects(cluster, "shop").delete_all(with_claims=True)
    assert cluster.names() == {"a", "default", "nginx", "gp2"}


@pytest.mark.parametrize(
    ("path", "has_node_files", "is_missing"),
    [("/no/such", False, True), ("/no/such", True, False), ("/", False, False)],
)
async def test_a_host_path_is_missing_only_if_it_is_the_hosts(path, has_node_files, is_missing):
    documents = [mounting(hostPath={"path": path, "type": "Directory"})]
    assert bool(await supply_for(MemoryCluster(), documents, {}, has_node_files=has_node_files)) == is_missing


@pytest.mark.parametrize(("user", "kind", "is_missing"), [(7, "", False), (7, "Directory", True), (0, "", True)])
async def test_a_host_path_that_gets_a_substitute_is_not_missing(user, kind, is_missing, monkeypatch):
    monkeypatch.setattr(steps, "rootless_user", lambda: user)
    monkeypatch.setattr(steps, "find_forbidden", lambda path: path)
    documents = [mounting(hostPath={"path": "/no/such", "type": kind})]
    assert bool(await supply_for(MemoryCluster(), documents, {})) == is_missing


def test_the_location_of_each_substitute_is_printed_once_it_exists(tmp_path, capsys):
    notes = HostPathNotes(tmp_path)
    notes.watch(
        [mounting(hostPath={"path": "/no-a"}), manifest("PersistentVolume", "b", spec={"hostPath": {"path": "/no-b"}})]
    )
    for name in ("no-a", "no-b"):
        (tmp_path / name).mkdir()
        notes.poll()
        [line] = capsys.readouterr().err.splitlines()
        assert f"its data is in {tmp_path / name}." in line


def volume(claimed_by="", metadata=()):
    spec = {"storageClassName": "own", "claimRef": {"namespace": "default", "name": claimed_by}}
    return manifest("PersistentVolume", "disk", metadata=metadata, spec=spec)


@pytest.mark.parametrize(
    ("existing", "spec", "is_created", "waits"),
    [
        ([volume()], {"storageClassName": "own"}, False, False),
        ([volume("data")], {"storageClassName": "own"}, False, False),
        ([volume("other")], {"storageClassName": "own"}, False, True),
        ([], {"storageClassName": "manual"}, False, True),
        ([], {"storageClassName": "own", "selector": {"matchLabels": {"a": "b"}}}, False, True),
        ([volume()], {"storageClassName": "gp2"}, True, False),
        (
            [volume("other", {"annotations": {"pv.kubernetes.io/provisioned-by": "a"}})],
            {"storageClassName": "own"},
            True,
            False,
        ),
    ],
)
async def test_a_class_that_only_pairs_gets_no_provisioner(existing, spec, is_created, waits):
    cluster = MemoryCluster(*existing)
    messages = await supply_for(cluster, [manifest("PersistentVolumeClaim", "data", spec=spec)], {})
    assert (spec["storageClassName"] in cluster.names()) == is_created
    assert ["waits for a PersistentVolume" in text for text in messages] == [True] * waits


@pytest.mark.parametrize(
    ("namespace", "name", "phase", "count"),
    [
        ("a", "data", "Released", 1),
        ("a", "rows-db-0", "Released", 1),
        ("a", "data", "Bound", 0),
        ("a", "data2", "Released", 0),
        ("b", "data", "Released", 0),
    ],
)
def test_only_the_projects_own_released_volumes_are_offered_again(namespace, name, phase, count):
    templates = {"volumeClaimTemplates": [{"metadata": {"name": "rows"}}]}
    documents = [
        manifest("PersistentVolumeClaim", "data", metadata={"namespace": "a"}),
        manifest("StatefulSet", "db", "apps/v1", {"namespace": "a"}, spec=templates),
    ]
    kept = PersistentVolume(spec={"claimRef": {"namespace": namespace, "name": name}}, status={"phase": phase})
    assert len(list(describe_released([kept], documents))) == count


async def test_a_config_map_gets_its_values_as_text():
    cluster = MemoryCluster()
    await supply_for(cluster, [web({"envFrom": [{"configMapRef": {"name": "env"}}]})], {"configmap/env": {"A": "1"}})
    assert (await cluster.get(ConfigMap, "env", "default")).data == {"A": "1"}


async def test_the_class_of_another_controller_stays():
    cluster = MemoryCluster(manifest("IngressClass", "nginx", "networking.k8s.io/v1", spec={"controller": "a.test/b"}))
    await supply_for(cluster, [ingress(ingressClassName="nginx")], {})
    assert (await cluster.get(IngressClass, "nginx")).spec.controller == "a.test/b"


async def test_a_supplied_secret_gets_new_keys_but_no_new_values():
    cluster = MemoryCluster()
    assert await supply_for(cluster, [reading("a", "b")], {"secret/db": {"a": "1"}})
    assert "db" not in cluster.names()
    assert not await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    assert not await supply_for(cluster, [reading("a", "b")], {"secret/db": {"a": "new", "b": "2"}})
    assert await secret_of(cluster) == {"a": b"1", "b": b"2"}
    assert await supply_for(cluster, [reading("c")], {"secret/db": {"c": "3"}}, project="other")
    assert await secret_of(cluster) == {"a": b"1", "b": b"2"}


async def complete(cluster, name, project="shop"):
    error = CtlError(f'PASSWORDS ERROR: The secret "db" does not contain the key "{name}"')
    return await add_missing_password(Objects(cluster, project), "default", error)


async def test_a_supplied_secret_gets_the_password_that_a_chart_looks_up_only_once():
    cluster = MemoryCluster()
    assert not await complete(cluster, "password")
    await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    assert await complete(cluster, "password")
    completed = await secret_of(cluster)
    assert completed["a"] == b"1" and len(completed["password"]) == 32
    assert not await complete(cluster, "password")
    assert await secret_of(cluster) == completed


@pytest.mark.parametrize(("name", "project"), [("token", "shop"), ("smtp-password", "shop"), ("password", "other")])
async def test_a_token_or_a_key_of_another_owner_comes_with_a_command(name, project):
    cluster = MemoryCluster()
    await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    with pytest.raises(CtlError, match=f"ctl patch secret/db .*{name}.* -n default"):
        await complete(cluster, name, project)
    assert await secret_of(cluster) == {"a": b"1"}


@pytest.mark.parametrize("labels", [{}, {PROJECT: "shop"}])
async def test_a_secret_of_the_user_is_not_changed(labels):
    cluster = MemoryCluster(manifest("Secret", "db", metadata={"namespace": "default", "labels": labels}))
    [message] = await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    assert "ctl patch secret/db" in message and not await secret_of(cluster)


@pytest.mark.parametrize("with_claims", [False, True])
async def test_a_supplied_secret_is_never_deleted(with_claims):
    cluster = MemoryCluster()
    await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    await Objects(cluster, "shop").delete_all(with_claims)
    assert await secret_of(cluster) == {"a": b"1"}


@pytest.mark.parametrize(
    ("namespace", "owner", "stays"), [("default", "shop", False), ("default", "blog", True), ("other", "blog", False)]
)
async def test_the_password_of_a_chart_stays_while_its_namespace_has_the_data_of_others(namespace, owner, stays):
    kept = {"namespace": "default", "labels": {PROJECT: "shop"}, "annotations": {"helm.sh/resource-policy": "keep"}}
    data = manifest("PersistentVolumeClaim", "data", metadata={"namespace": namespace, "labels": {PROJECT: owner}})
    cluster = MemoryCluster(manifest("Secret", "db", metadata=kept), data)
    await Objects(cluster, "shop").delete_all(with_claims=True)
    assert ("db" in cluster.names()) == stays


def other_reader(kind, **metadata):
    spec = reading("a", optional=True)["spec"]
    if kind != "Pod":
        spec = {"template": {"spec": spec}}
    if kind == "CronJob":
        spec = {"jobTemplate": {"spec": spec}}
    version = "batch/v1" if "Job" in kind else "v1" if kind in ("Pod", "ReplicationController") else "apps/v1"
    return manifest(kind, "other", version, {"namespace": "default"} | metadata, spec=spec)


@pytest.mark.parametrize(
    "kind", ["Deployment", "StatefulSet", "DaemonSet", "CronJob", "Job", "Pod", "ReplicaSet", "ReplicationController"]
)
async def test_a_secret_that_the_workload_of_another_owner_would_read_is_not_supplied(kind):
    cluster = MemoryCluster(other_reader(kind))
    [message] = await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    assert f"would also affect {kind.lower()}/other" in message and "db" not in cluster.names()


@pytest.mark.parametrize("metadata", [{"labels": {PROJECT: "shop"}}, {"namespace": "other"}, {"name": "web"}])
async def test_own_and_unrelated_workloads_do_not_prevent_a_secret(metadata):
    cluster = MemoryCluster(other_reader("Pod", **metadata))
    assert not await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})


@pytest.mark.parametrize("document", [claim("shared"), ingress(ingressClassName="shared")])
async def test_a_class_that_the_object_of_another_owner_waits_for_is_not_supplied(document):
    cluster = MemoryCluster(document | {"metadata": {"name": "other", "namespace": "other"}})
    [message] = await supply_for(cluster, [document], {})
    assert "/other -n other" in message and "shared" not in cluster.names()


@pytest.mark.parametrize(("answer", "warns"), [("1", False), ("hunter2", True)])
async def test_an_answer_that_an_existing_object_overrides_is_reported(capsys, answer, warns):
    supplies._warn_once.cache_clear()
    cluster = MemoryCluster(manifest("Secret", "db", metadata={"namespace": "default"}, data={"a": "MQ=="}))
    await supply_for(cluster, [reading("a")], {"secret/db": {"a": answer}})
    printed = capsys.readouterr().err
    assert ("your answers for a are not used" in printed) == warns and "hunter2" not in printed


def test_only_database_passwords_and_signing_keys_are_generated():
    generated = (
        "app/POSTGRES_PASSWORD app/mysql-root-password app/dbPass app/PGPASSWORD shop-db/password app/JWT_SECRET"
    )
    issued = (
        "app/STRIPE_SECRET_KEY app/SMTP_PASSWORD smtp/password s3/secret-key feedback/password db/ATLAS_DB_PASSWORD"
    )
    settings = "app/AUTH_BYPASS db/ALLOW_EMPTY_PASSWORD db/MYSQL_RANDOM_ROOT_PASSWORD db/PWD db/DB_PASSWORD_FILE"
    names = f"{generated} {issued} {settings}".split()
    assert [name for name in names if may_generate(*name.split("/"))] == generated.split()


async def test_no_password_is_added_for_another_error_or_once_another_workload_reads_the_secret():
    cluster = MemoryCluster()
    await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    assert not await add_missing_password(Objects(cluster, "shop"), "default", CtlError("invalid template"))
    cluster.objects |= MemoryCluster(other_reader("Pod")).objects
    with pytest.raises(CtlError, match="has no key password"):
        await complete(cluster, "password")
    assert await secret_of(cluster) == {"a": b"1"}


@pytest.mark.parametrize(
    "other",
    [
        other_reader("Pod", namespace="elsewhere"),
        other_reader("Pod", deletionTimestamp="2024-01-01T00:00:00Z"),
        other_reader("Pod", ownerReferences=[{"apiVersion": "apps/v1"}]),
        web(metadata={"name": "unrelated", "namespace": "default"}),
    ],
)
async def test_only_a_lasting_reader_in_the_same_namespace_prevents_a_secret(other, capsys):
    supplies._warn_once.cache_clear()
    cluster = MemoryCluster(other)
    await supply_for(cluster, [reading("a")], {"secret/db": {"a": "1"}})
    assert await secret_of(cluster) == {"a": b"1"}
    assert "already exists" not in capsys.readouterr().err


async def test_a_secret_that_the_user_creates_during_the_questions_is_not_changed():
    cluster = MemoryCluster(manifest("Secret", "db", metadata={"namespace": "default"}))
    await supplies._supply_values(Objects(cluster, "shop"), supplies.Key("Secret", "default", "db"), {"a": "1"})
    assert await secret_of(cluster) == {}


async def test_a_missing_claim_is_reported_and_not_created():
    cluster = MemoryCluster()
    [message] = await supply_for(cluster, [mounting(persistentVolumeClaim={"claimName": "rows"})], {})
    assert "rows" in message and "rows" not in cluster.names()


@pytest.mark.parametrize("needs_api", [False, True])
async def test_the_clusters_kinds_are_read_only_if_an_api_seems_to_be_missing(needs_api):
    cluster = MemoryCluster()
    cluster.learn = AsyncMock()
    custom = [manifest("Issuer", "a", "cert-manager.io/v1")] if needs_api else []
    await supply_for(cluster, [reading("a"), *custom], {})
    assert cluster.learn.called is needs_api
