"""What ``ctl dev`` deploys from a directory, which images it builds, and which objects it may change."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from knarr.control.api.kinds import KNOWN
from knarr.control.api.serialization.documents import from_json
from knarr.control.client import errors
from knarr.ctl.client.context import Context
from knarr.ctl.dev.command import _exclusive
from knarr.ctl.dev.plan.exposure import exposed_objects
from knarr.ctl.dev.project.application import Selection, load_application
from knarr.ctl.dev.targets.pods.objects.applier import Applier
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.report import Reporter
from knarr.ctl.dev.targets.pods.templates import Version, prepare
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.build_order import in_build_order, sharing_build, with_dependents
from knarr.ctl.projects.compose.export import Export
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.rules import reload_rules
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.knarr.insight_pb2 import WhyResponse


def manifest(kind, name, version="v1", **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def deployment(*images, **container):
    containers = [{"name": f"c{number}", "image": image, **container} for number, image in enumerate(images)]
    template = {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": containers}}
    return manifest(
        "Deployment", "a", "apps/v1", spec={"selector": {"matchLabels": {"app": "a"}}, "template": template}
    )


@pytest.fixture
def application(tmp_path, monkeypatch):
    def write_and_load(files, sources=None, /, **flags):
        for name, content in files.items():
            (path := tmp_path / "shop" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content if isinstance(content, str) else json.dumps(content))
        monkeypatch.chdir(tmp_path / "shop")
        return load_application(Selection(**flags), tmp_path / "shop", set() if sources is None else sources)

    return write_and_load


@pytest.mark.parametrize(
    ("images", "dockerfiles", "flags", "expected"),
    [
        (["registry.example:5000/x:1"], ["."], [], {"registry.example:5000/x:1-dev": "shop"}),
        (["postgres:17", "me/shop"], ["."], [], {"me/shop:dev": "shop"}),
        (["api:1", "web:1", "redis"], ["api", "web"], [], {"api:1-dev": "api", "web:1-dev": "web"}),
        (["postgres:17", "me/x:2"], ["src"], ["x=src"], {"me/x:2-dev": "src"}),
        (["postgres:17"], [], [], {}),
    ],
)
def test_the_images_of_manifests_get_their_dockerfiles(application, images, dockerfiles, flags, expected):
    files = {"k8s/a.yaml": deployment(*images)} | {f"{name}/Dockerfile": "" for name in dockerfiles}
    services = application(files, images=flags).project.services.values()
    assert {service["image"]: service["build"]["context"].rpartition("/")[2] for service in services} == expected


@pytest.mark.parametrize(
    ("files", "flags", "message"),
    [
        ({"Dockerfile": "", "a.yaml": deployment("x", "y")}, {}, "which image .* --image: x, y"),
        ({"a.yaml": deployment("x")}, {"images": ["z"]}, "no container has that image"),
        ({"Dockerfile": "", "mkdocs.yml": "a: b"}, {}, "(?s)no compose.yaml, and no manifests.*build: ."),
    ],
)
def test_an_unclear_directory_is_an_error(application, files, flags, message):
    with pytest.raises(CtlError, match=message):
        application(files, **flags)


def test_a_compose_file_provides_the_builds_of_manifests(application):
    compose = "services: {web: {build: ., image: web}, db: {image: postgres}, tool: {build: tool}}"
    files = {"compose.yaml": compose, "k8s/a.yaml": deployment("registry.example/web:3", "postgres")}
    assert application(files).is_compose
    loaded = application(files, files=["k8s"])
    assert (list(loaded.project.services), loaded.services_by_image) == (["web"], {"registry.example/web:3": ["web"]})


def test_the_bases_of_a_kustomization_are_sources(application, tmp_path):
    files = {"k8s/kustomization.yaml": "resources: [../base]", "base/kustomization.yaml": "resources: [a.yaml]"}
    application(files | {"base/a.yaml": deployment("x")}, sources := set())
    assert {tmp_path / "shop/base/a.yaml", tmp_path / "shop/k8s/kustomization.yaml"} <= sources


def watched_files(sources):
    return {path.name for rule in reload_rules(sources) for path in Index(rule).stamps}


@pytest.mark.parametrize("place", [".", "k8s"])
def test_manifests_are_found_as_apply_reads_them_but_data_is_not_read(application, tmp_path, place):
    (directory := tmp_path / "shop" / place).mkdir(parents=True)
    (directory / "windows.YAML").write_text("apiVersion: v1\r\nkind: Secret\r\nmetadata: {name: w}", "utf-16")
    with (directory / "training.json").open("wb") as file:
        file.truncate(1 << 30)
    loaded = application({f"{place}/a.yaml": manifest("ConfigMap", "a"), "package.json": "{}"}, sources := set())
    assert [item["kind"] for item in loaded.documents] == ["ConfigMap", "Secret"]
    (directory / "new.yml").write_text(json.dumps(manifest("ConfigMap", "new")))
    assert watched_files(sources) - {"training.json"} == {"a.yaml", "windows.YAML", "new.yml"}


def test_images_are_built_after_their_bases(application):
    compose = """services:
      app: {build: {context: ., args: {BASE: "docker.io/library/tools:latest"}}}
      worker: {image: shared, build: {dockerfile_inline: "FROM scratch\\nCOPY --from=shop-app / /"}}
      beat: {image: shared, build: {dockerfile_inline: "FROM scratch\\nCOPY --from=shop-app / /"}}
      tools: {image: tools, build: {dockerfile_inline: FROM tools}}
    """
    files = {"compose.yaml": compose, "Dockerfile": "ARG BASE\nFROM $BASE", "k8s/a.yaml": deployment("shop-app")}
    project = application(files).project
    assert in_build_order(project, project.services) == ["tools", "app", "worker", "beat"]
    assert with_dependents(project, ["app"]) == {"app", "worker", "beat"}
    assert with_dependents(project, ["tools"]) == {"tools", "app", "worker", "beat"}
    assert sharing_build(project, "beat") == ["worker", "beat"]
    assert [*application(files, files=["k8s"]).project.services] == ["app", "tools"]


def test_an_image_of_manifests_may_be_the_base_of_another(application):
    files = {"a.yaml": deployment("api:1", "web:1"), "api/Dockerfile": "FROM web:1", "web/Dockerfile": "FROM scratch"}
    assert in_build_order(application(files).project, ["api", "web"]) == ["web", "api"]


def test_a_chart_without_helm_says_how_to_get_it(application, monkeypatch):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(
        CtlError, match=r"helm/shop is a Helm chart, which needs helm: install it from https://helm\.sh"
    ):
        application({"helm/shop/Chart.yaml": "name: shop", "helm/shop/templates/deep/a.tpl": ""}, sources := set())
    assert {"Chart.yaml", "a.tpl"} <= watched_files(sources)
    with pytest.raises(CtlError, match="need a Helm chart"):
        application({"a.yaml": deployment("x")}, files=["a.yaml"], settings=["a=1"])


def test_the_revision_changes_with_the_image_and_the_settings_that_pods_use():
    def revision(token="1", used="a", unused="a"):
        documents = [deployment("x", envFrom=[{"configMapRef": {"name": "used"}}])]
        documents += [manifest("ConfigMap", name, data={"k": v}) for name, v in (("used", used), ("unused", unused))]
        return prepare(documents, "p", lambda container: "web", {"web": Version("x:dev", token)})[0].revision

    assert revision() == revision(unused="b")
    assert len({revision(), revision(token="2"), revision(used="b")}) == 3


class Server:
    """The calls of a client that ``Objects`` makes, on objects in memory."""

    def __init__(self, *documents):
        self.objects = {document["metadata"]["name"]: from_json(document) for document in documents}

    async def get(self, cls, name, namespace=""):
        if not isinstance(self.objects.get(name), cls):
            raise errors.NotFound(name)
        return self.objects[name]

    async def create(self, obj, dry_run=False):
        return self.objects.setdefault(obj.metadata.name, obj)

    async def patch(self, cls, name, patch, *_, **__):
        self.objects[name].metadata.labels.update(patch.get("metadata", {}).get("labels", {}))

    async def delete(self, cls, name, *_, **__):
        del self.objects[name]


async def test_removed_manifests_delete_only_own_objects_without_data():
    foreign = manifest("ConfigMap", "foreign")
    documents = [
        foreign,
        manifest("ConfigMap", "own"),
        manifest("PersistentVolumeClaim", "c"),
        manifest("Namespace", "n"),
    ]
    objects = Applier(Objects(server := Server(foreign), "p"))
    await objects.apply(documents, True)
    await objects.apply([], True)
    assert server.objects.keys() == {"foreign", "c", "n"}


@pytest.fixture
def converted(application):
    """``converted(text)`` loads the manifests that ``ctl compose convert`` makes of a Compose file."""

    def convert(text):
        project = application({"compose.yaml": text}).project
        manifests = Export(project, lambda name: {}, uses_shell=True).text()
        return application({"app.yaml": manifests, "Dockerfile": ""}, files=["app.yaml"])

    return convert


def test_an_init_container_gets_the_image_of_its_own_service(converted):
    mounts = "volumes: ['./src:/app', /app/modules]"
    compose = f"services: {{db: {{image: db}}, web: {{image: a, build: ., {mounts}}}}}"
    loaded = converted(compose)
    (web,) = (item for item in loaded.documents if (item["kind"], item["metadata"]["name"]) == ("Deployment", "web"))
    assert [*map(loaded.service_of, web["spec"]["template"]["spec"]["initContainers"])] == ["web"]


def test_ports_on_loopback_get_urls_beside_the_published_ones(converted):
    compose = "services: {web: {image: a, ports: ['80:80']}, admin: {image: a, ports: ['127.0.0.1:81:80']}}"
    exposed = exposed_objects(converted(compose).documents)
    assert [item["metadata"]["name"] for item in exposed] == ["web-published", "admin-local"]


def test_only_one_loop_runs_for_a_project(tmp_path):
    with _exclusive(tmp_path, "a"), _exclusive(tmp_path, "b"):
        second = _exclusive(tmp_path, "a")
        with pytest.raises(CtlError, match="already running"), second:
            pass
    with _exclusive(tmp_path, "a"):
        pass


@pytest.fixture
def operator(application):
    """An operator with a webhook, and a sample of its kind, whose schema has no labels in the pod template."""
    names = {"kind": "Job", "plural": "jobs"}
    pod = {"type": "object", "properties": {"spec": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}
    schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": {"template": pod}}}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}]
    definition = {"group": "dev.test", "scope": "Namespaced", "names": names, "versions": versions}
    webhook = {"name": "a.dev.test", "clientConfig": {"service": {"name": "hooks", "namespace": ""}}}
    documents = [
        manifest("CustomResourceDefinition", "jobs.dev.test", "apiextensions.k8s.io/v1", spec=definition),
        manifest("Job", "sample", "dev.test/v1", spec={"template": {"spec": {"containers": [{"image": "other"}]}}}),
        manifest("ValidatingWebhookConfiguration", "checks", "admissionregistration.k8s.io/v1", webhooks=[webhook]),
        manifest("Service", "hooks", spec={"ports": [{"port": 443}]}),
        deployment("controller") | {"metadata": {"name": "manager"}},
    ]
    yield application({"Dockerfile": "", "k8s/all.yaml": "\n---\n".join(map(json.dumps, documents))})
    KNOWN.define("jobs.dev.test", ())


async def test_an_operators_sample_waits_for_its_webhook(operator, monkeypatch):
    class Guarded(Server):
        failure = errors.InternalError('failed calling webhook "a.dev.test": connection refused')

        async def create(self, obj, dry_run=False):
            if obj.metadata.name in ("sample", "manager") and "checks" in self.objects and self.failure:
                raise self.failure
            return await super().create(obj)

    monkeypatch.setattr("knarr.ctl.dev.targets.pods.objects.applier.RETRY_S", 0)
    assert [*operator.services_by_image] == ["controller"]
    assert [workload.key.name for workload in prepare(operator.documents, "p", operator.service_of, {})] == ["manager"]
    assert not [*exposed_objects(operator.documents)]
    objects = Applier(Objects(server := Guarded(), "p"))
    await objects.apply(operator.documents, True)
    await objects.apply_postponed()
    assert [*server.objects] == ["jobs.dev.test", "hooks", "manager", "checks"]
    server.failure = None
    await objects.apply_postponed()
    assert "sample" in server.objects


class Watched:
    """A ``Reporter`` for the only service of a converted project, whose container's status the test sets."""

    def __init__(self, loaded):
        self.client = AsyncMock(is_http=False)
        self._pods = []
        self.client.why.return_value = WhyResponse(is_problem=True, summary="It is crash-looping.")
        self._reporter = Reporter(
            Context(server="127.0.0.1:1"),
            self.client,
            SimpleNamespace(of_revision=lambda _: self._pods, all=list, terminating=list),
        )
        self._reporter.expect(prepare(loaded.documents, "p", loaded.service_of, {}), [])

    def observe(self, **status):
        spec = {"containers": [{"name": "seed"}]}
        statuses = [{"name": "seed", **status}]
        self._pods = [Pod(metadata={"name": "seed-1", "uid": "1"}, spec=spec, status={"containerStatuses": statuses})]
        self.client.get.return_value = self._pods[0]
        self._reporter.poll()


BACK_OFF = {"waiting": {"reason": "CrashLoopBackOff"}}


@pytest.mark.parametrize("code", [0, 1])
def test_an_exit_is_reported_as_a_problem(converted, capsys, code):
    watched = Watched(converted("services: {seed: {image: a}}"))
    watched.observe(state=BACK_OFF, lastState={"terminated": {"exitCode": code}}, restartCount=1)
    assert "deployment/seed is not ready: It is crash-looping." in "".join(capsys.readouterr())
    watched.client.patch.assert_not_called()
