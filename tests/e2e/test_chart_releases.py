"""The Helm releases of ``ctl dev`` and of the pytest fixture on an API server, without containers."""

import json
import random
import re
import subprocess
from base64 import b64decode
from functools import partial

import pytest
from e2e import test_dev_convergence
from e2e.test_dev_convergence import STORAGE, Project, manifest, random_objects, workload
from support import charts
from support.charts import BOTH_VERSIONS, PASSWORD, mainly_with
from support.reservations import free_port
from support.waiting import until

from knarr.control.apiserver.rpc.service import KUBERNETES
from knarr.ctl.client.context import Context
from knarr.ctl.client.helm.history import HISTORY_MAX
from knarr.ctl.client.helm.program import run_helm
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, preview, with_name
from knarr.ctl.dev.plan.plan import Plan
from knarr.ctl.dev.project.application import load_application
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.targets.pods.helm.ownership import uninstall
from knarr.ctl.dev.targets.pods.helm.releases import Releases
from knarr.ctl.dev.targets.pods.templates import prepare
from knarr.ctl.lib.errors import CtlError
from knarr.rpc.blocking_client import run_blocking

pytestmark = [pytest.mark.timeout(600), pytest.mark.needs("helm"), pytest.mark.xdist_group("chart-releases")]
cluster = test_dev_convergence.cluster
helm = charts.helm


def write(directory, files):
    for name, text in {"Chart.yaml": charts.METADATA, **files}.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text if isinstance(text, str) else "\n---\n".join(map(json.dumps, text)))


def hook(events, **spec):
    job = workload("Job", "migrate", **spec)
    job["metadata"]["annotations"] = {"helm.sh/hook": events, "helm.sh/hook-delete-policy": "hook-succeeded"}
    return job


class Chart(Project):
    """The steps of ``ctl dev`` for a chart, with a blocking client."""

    def __init__(self, client, directory, kit):
        super().__init__(client, directory, kit.namespace)
        self.kit = kit

    def install(self, documents, name="", plain=(), meanwhile=lambda: None):
        """Deploy the chart beside ``plain`` objects, and return the error, if any."""
        write(self.directory, {"templates/all.yaml": documents})
        selection = Selection([str(self.directory)], release=name)
        release = Release(self.kit.kubeconfig, self.namespace)
        application = load_application(selection, self.directory, set(), release)
        plain = [item | {"metadata": item["metadata"] | {"namespace": self.namespace}} for item in plain]
        application.documents.extend(plain)
        without_images = partial(prepare, project_id=self.objects.project, service_of=lambda _: None, versions={})
        releases = Releases(self.client, self.objects, None, without_images)
        errors = []
        releases.reset(Plan(application, application.documents))
        run_blocking(self.applier.apply(plain, True))
        releases.request({}, ())

        def is_done():
            meanwhile()
            errors.extend(releases.poll(is_building=False))
            return errors or releases.is_deployed

        until(is_done, "helm", 120)
        return "".join(errors)

    def contents(self):
        return {key: item for key, item in run_blocking(self.state()).items() if not key[1].startswith("sh.helm.")}

    def take_down(self, with_claims=True):
        run_blocking(
            self.objects.delete_all(with_claims, partial(uninstall, self.client, self.objects, self.kit.kubeconfig))
        )


@pytest.fixture
def chart(cluster, helm, tmp_path):
    with cluster.namespace() as kit:
        client = Context(config=str(kit.kubeconfig)).client(blocking=True)
        yield (instance := Chart(client, tmp_path, kit))
        instance.take_down()
        run_blocking(client.aclose())


@mainly_with(3)
@pytest.mark.parametrize(
    ("seed", "failures"),
    [
        pytest.param(1, [False, True, False], id="short"),
        *(pytest.param(seed, [True, False, True, True, False, False], marks=pytest.mark.long) for seed in (1, 2, 3)),
    ],
)
def test_any_edits_and_failures_end_like_a_fresh_installation(chart, seed, failures):
    rng = random.Random(seed)
    kinds = ["Service", "ConfigMap", "Secret", "Deployment", "StatefulSet", "Job"]
    for fails in failures:
        documents = [document for kind in kinds for document in random_objects(rng, kind)]
        error = chart.install(documents + [workload("Deployment", "bad", replicas=-1)] * fails)
        assert '"bad" is invalid' in error if fails else not error, error
    edited = chart.contents()
    chart.take_down()
    assert run_blocking(chart.state()) == {}
    assert not chart.install(documents)
    assert edited == chart.contents() and len(edited) == len(documents)


@mainly_with(4)
def test_an_object_outlives_a_new_release_name_and_a_move_to_a_manifest(chart):
    secret = manifest("Secret", "login")
    other = manifest("ConfigMap", "other")
    assert not chart.install([secret, manifest("PersistentVolumeClaim", "rows", spec=STORAGE)])
    uid = chart.kit.get("secret/login")["metadata"]["uid"]
    assert not chart.install([secret], "renamed")
    assert not chart.install([other], "renamed", plain=[secret])
    assert chart.kit.get("secret/login")["metadata"]["uid"] == uid
    assert "deletionTimestamp" not in chart.kit.get("pvc/rows")["metadata"]
    assert run_helm(["list", "--short"], chart.kit.kubeconfig) == "renamed\n"
    chart.kit.apply(foreign := manifest("ConfigMap", "foreign"))
    assert "cannot be imported into the current release" in chart.install([foreign], "renamed")


@mainly_with(3)
def test_data_outlives_a_repeated_installation_and_an_upgrade_by_hand(chart):
    secret = manifest("Secret", "login", stringData={"password": "{{ randAlpha 9 }}", "user": "a"})
    secret["metadata"]["annotations"] = {"helm.sh/hook": "pre-install"}
    claim = manifest("PersistentVolumeClaim", "rows", spec=STORAGE)
    with pytest.raises(CtlError, match=r"pod/bad of the chart .*spec.containers"):
        chart.install([manifest("Pod", "bad", spec={"containers": "main"})])
    assert chart.install([secret, claim, workload("Deployment", "bad", replicas=-1)])
    first = chart.kit.get("secret/login")["data"]
    secret["stringData"]["user"] = "b"
    assert not chart.install([secret, claim])
    assert chart.kit.get("secret/login")["data"] == first | {"user": "Yg=="}
    run_helm(["upgrade", "shop", str(chart.directory)], chart.kit.kubeconfig)
    chart.take_down(with_claims=False)
    assert "deletionTimestamp" not in chart.kit.get("pvc/rows")["metadata"]


@mainly_with(4)
def test_no_hook_replaces_an_object_of_the_user(chart):
    def secret(name, events):
        document = manifest("Secret", name, stringData={"key": "default"})
        document["metadata"]["annotations"] = {"helm.sh/hook": events}
        return document

    def create(name):
        chart.kit.apply(manifest("Secret", name, stringData={"key": "mine"}))

    create("early")
    assert "secret/early already exists" in chart.install([secret("early", "post-install")])
    assert not chart.install([secret("early", "pre-upgrade"), secret("late", "pre-delete")])
    assert "secret/early already exists" in chart.install([secret("early", "pre-upgrade")])
    create("late")
    chart.take_down()
    assert [item["data"] for item in chart.kit.get("secrets")] == [{"key": "bWluZQ=="}] * 2


@mainly_with(3)
def test_a_generated_password_lasts_as_long_as_the_data_and_a_copy_gets_neither(chart, capsys):
    def documents(host):
        data = {"password": "{{ $word := randAlpha 9 }}{{ $word }}", "url": "sql://u:{{ $word }}@" + host}
        return [manifest("Secret", "login", stringData=data), manifest("PersistentVolumeClaim", "rows", spec=STORAGE)]

    def login():
        return {name: b64decode(text).decode() for name, text in chart.kit.get("secret/login")["data"].items()}

    assert not chart.install(documents("db"))
    first = login()
    chart.stop()
    assert not chart.install(documents("db")) and login() == first
    assert "generates a new secret/login at each upgrade" in capsys.readouterr().err
    chart.take_down(with_claims=False)
    (directory := chart.directory / "copy").mkdir()
    assert "--take-over" in Chart(chart.client, directory, chart.kit).install(documents("db"))
    assert not chart.install(documents("other"))
    assert login() == first | {"url": f"sql://u:{first['password']}@other"}


@mainly_with(4)
def test_a_release_is_tried_again_until_a_webhook_responds(chart, capsys):
    webhook = {
        "name": "check.example.test",
        "clientConfig": {"url": f"https://127.0.0.1:{free_port()}"},
        "rules": [
            {"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["deployments"]}
        ],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": chart.namespace}},
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    }
    kind = "ValidatingWebhookConfiguration"
    chart.kit.apply(manifest(kind, chart.namespace, "admissionregistration.k8s.io/v1", webhooks=[webhook]))

    def remove_webhook():
        if "is postponed" in capsys.readouterr().err:
            chart.kit.delete(f"{kind}/{chart.namespace}")

    assert not chart.install([workload("Deployment", "web", replicas=0)], meanwhile=remove_webhook)
    assert chart.kit.get("deployments") and not chart.kit.get(kind)


@pytest.mark.long
@BOTH_VERSIONS
def test_the_history_is_bounded(chart):
    for number in range(HISTORY_MAX + 2):
        assert not chart.install([manifest("ConfigMap", "a", data={"number": str(number)})])
    assert len(chart.kit.get("secrets", selector="owner=helm")) == HISTORY_MAX


@mainly_with(3)
def test_the_fixture_installs_and_upgrades_a_release(cluster, helm, tmp_path):
    with cluster.namespace() as first, cluster.namespace() as second:
        group = f"{first.namespace}.test"
        directory = tmp_path / "chart"
        role = manifest("ClusterRole", group, "rbac.authorization.k8s.io/v1")
        stuck = hook("post-install", completions=1, parallelism=0)
        write(
            directory, {"templates/a.yaml": PASSWORD, "templates/b.yaml": [role, stuck], "values.yaml": "{a: 1, b: 1}"}
        )
        with pytest.raises(CtlError, match=r"cannot deploy the Helm release shop: .*post-install"):
            first.apply(directory, timeout=1)
        password = first.get("secret/login")["data"]
        note = f"apiVersion: {group}/v1\nkind: Note\nmetadata: {{name: a}}\nspec: {{{{ toJson .Values }}}}"
        write(directory, {"crds/a.yaml": charts.definition(group), "templates/c.yaml": note})
        hook_role = role | {"metadata": {"name": f"hook.{group}", "annotations": {"helm.sh/hook": "pre-install"}}}
        write(directory, {"templates/b.yaml": [role, hook_role, hook("post-install", completions=0)]})
        subprocess.run(["helm", "package", "chart"], cwd=tmp_path, check=True)
        stored = {
            obj["kind"]: obj for obj in first.apply(tmp_path / "shop-1.2.3.tgz", values={"b": 2}, set={"c": "x,y"})
        }
        assert stored["Note"]["spec"] == {"a": 1, "b": 2, "c": "x,y"} and not first.get("jobs")
        stored = {obj["kind"]: obj for obj in first.apply(directory, wait=False)}
        assert stored["Note"]["spec"] == {"a": 1, "b": 1} and stored["Secret"]["data"] == password
        assert json.loads(run_helm(["list", "--output=json"], first.kubeconfig))[0]["revision"] == "2"
        assert {obj["kind"] for obj in second.apply(directory, wait=False)} == {*stored}


@mainly_with(3)
@pytest.mark.parametrize("annotations", [{}, {"helm.sh/hook": "pre-install"}], ids=["object", "hook"])
def test_the_fixture_leaves_an_object_that_no_chart_has_created(chart, annotations):
    chart.kit.apply(manifest("Secret", "login", stringData={"key": "mine"}), wait=False)
    before = chart.kit.get("secret/login")
    secret = manifest("Secret", "login", stringData={"key": "default"})
    secret["metadata"]["annotations"] = annotations
    write(chart.directory, {"templates/a.yaml": [secret]})
    with pytest.raises(CtlError, match="secret/login already exists"):
        chart.kit.apply(chart.directory)
    assert chart.kit.get("secret/login") == before


@mainly_with(4)
def test_the_fixture_fails_early_with_the_cause_if_a_hook_cannot_start(chart):
    job = hook("pre-install")
    job["spec"]["template"]["spec"]["nodeSelector"] = {"disk": "missing"}
    write(chart.directory, {"templates/a.yaml": [job]})
    with pytest.raises(CtlError, match=r"the hook job/migrate is not ready: .*selector"):
        chart.kit.apply(chart.directory)


@mainly_with(4)
def test_a_preview_sees_the_cluster_if_there_is_one(cluster, helm, tmp_path):
    def render(template, kubeconfig=cluster.kubeconfig, metadata=""):
        metadata = f"apiVersion: v2\nname: shop\nversion: 1.0.0\nicon: !custom x\n{metadata}"
        write(tmp_path, {"templates/a.yaml": template, "Chart.yaml": metadata})
        return preview(with_name(Release(kubeconfig, "default", chart=str(tmp_path)))).objects[0]["metadata"]["name"]

    if_found = '{{ if lookup "v1" "Namespace" "" "default" }}'
    name = "{{ .Release.Name }}" + if_found + '-{{ .Capabilities.APIVersions.Has "v1/Pod" }}{{ end }}'
    template = f"apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}"
    assert render(template) == "shop-true"
    assert render(template + "-{{ .Capabilities.KubeVersion }}", NO_CLUSTER) == f"shop-{KUBERNETES}.0"
    with pytest.raises(CtlError, match="pass the old password"):
        render(template + if_found + '{{ fail "pass the old password" }}{{ end }}')
    with pytest.raises(CtlError, match=f"Run: helm dependency build {tmp_path}"):
        render(template, NO_CLUSTER, "dependencies: [{name: db, version: 1.0.0}]")
    config = re.sub(r"https://[\w.:]+", f"https://127.0.0.1:{free_port()}", cluster.kubeconfig.read_text())
    (stopped := tmp_path / "kubeconfig").write_text(config)
    with pytest.raises(CtlError, match="connection refused"):
        render(template, stopped)
