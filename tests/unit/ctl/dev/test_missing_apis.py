"""Which objects ``ctl dev`` omits if the cluster lacks their kinds, and what it reports of the others."""

import io
import json
import shutil
from contextlib import redirect_stderr
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from support.dev_plans import plan_of, pod, write

from knarr.control.api.kinds import KNOWN
from knarr.ctl.client.objects.charts import NO_CLUSTER, Release, preview
from knarr.ctl.dev.first_run.interview import Interview
from knarr.ctl.dev.plan.placement import PODS
from knarr.ctl.dev.plan.plan import Request, make_plan
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.custom_kinds import _in_usual_versions, any_custom_kind
from knarr.ctl.dev.project.documents import CHART as CHART_ANNOTATION
from knarr.ctl.dev.project.documents import key_of
from knarr.ctl.dev.targets.pods import supplies
from knarr.ctl.dev.targets.pods.helm.omission import without_omitted
from knarr.ctl.dev.targets.pods.supplies import report_apis
from knarr.ctl.lib.errors import CtlError

CHART = {"chart/Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}", "chart/templates/web.yaml": pod("redis")}
ISSUER = "apiVersion: cert-manager.io/v1\nkind: Issuer\nmetadata: {name: a}\n"
CERTIFICATE = "apiVersion: cert-manager.io/v1\nkind: Certificate\nmetadata: {name: b}\nspec: {secretName: tls}\n"
POLICY = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: a}\n"


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / ".state"))
    supplies._warn_once.cache_clear()


@pytest.fixture
def issuers_in_v1():
    kinds = [kind for kind in _in_usual_versions("Issuer", "cert-manager.io") if kind.version == "v1"]
    KNOWN.define("issuers.cert-manager.io", kinds)
    yield
    KNOWN.define("issuers.cert-manager.io", ())


def load(project, /, **flags):
    write(project)
    request = Request(Selection(**flags), Path.cwd(), PODS, Release(NO_CLUSTER, "default"))
    with redirect_stderr(io.StringIO()):
        return make_plan(request, set())


def manifests(*texts):
    return {"k8s/a.yaml": "\n---\n".join([pod("redis"), *texts])}


def kinds_of(documents):
    return sorted(document["kind"] for document in documents)


def test_optional_objects_are_omitted_with_one_warning(capsys):
    plan = load(manifests(ISSUER, CERTIFICATE))
    report_apis(plan)
    report_apis(plan)
    message, command = capsys.readouterr().err.splitlines()
    assert kinds_of(plan.application.documents) == ["Pod"]
    assert "runs without issuer/a, certificate/b, because" in message
    assert command.startswith("  ctl apply") and command.endswith("/cert-manager.yaml")


@pytest.mark.usefixtures("issuers_in_v1")
def test_an_object_whose_kind_exists_is_never_omitted(capsys):
    plan = load(manifests(ISSUER))
    report_apis(plan)
    assert kinds_of(plan.application.documents) == ["Issuer", "Pod"]
    assert not capsys.readouterr().err
    with pytest.raises(CtlError, match=r"use apiVersion cert-manager\.io/v1"):
        load(manifests(ISSUER.replace("/v1", "/v1alpha2")))


@pytest.mark.parametrize(
    ("text", "remedy"),
    [(POLICY, "istioctl install"), (ISSUER.replace("cert-manager.io", "shop.test"), "ctl apply --server-side -f")],
)
def test_any_other_kind_stops_the_run_before_the_offers(text, remedy, capsys):
    write(manifests(text) | {"a/Dockerfile": ""})
    with pytest.raises(CtlError, match=remedy):
        Interview(Selection(), None).complete(is_final=True, check_plan=report_apis)
    assert not capsys.readouterr().err
    with pytest.raises(CtlError, match="there is no kind"):
        load({})


def test_the_secret_of_an_omitted_object_is_missing():
    user = json.loads(pod("web", "redis"))
    user["spec"]["volumes"] = [{"name": "a", "secret": {"secretName": "tls"}}]
    needs = plan_of(manifests(CERTIFICATE, json.dumps(user)))["missing"]
    assert [need["kind"] for need in needs] == ["API", "Secret"]


@pytest.mark.parametrize("version", ["extensions/v1beta1", "apps/v1beta2"])
def test_a_removed_api_comes_with_what_its_successor_needs(version):
    with pytest.raises(CtlError, match=r"(?s)use apiVersion apps/v1.*spec\.selector\.matchLabels"):
        plan_of(manifests(f"{{apiVersion: {version}, kind: Deployment, metadata: {{name: a}}}}"))


@pytest.mark.needs("helm")
@pytest.mark.parametrize(
    ("template", "rendered"),
    [
        (ISSUER, ["Pod"]),
        (POLICY, ["AuthorizationPolicy", "Pod"]),
        (ISSUER + "---\napiVersion: v1\nkind: Secret\nmetadata: {name: a}", ["Issuer", "Pod", "Secret"]),
        (ISSUER + '{{ define "name" }}a{{ end }}', ["Issuer", "Pod"]),
    ],
    ids=["optional", "restricting", "mixed", "with a definition"],
)
def test_a_chart_loses_only_templates_that_have_nothing_but_optional_objects(template, rendered, capsys):
    plan = load(CHART | {"chart/templates/extra.yaml": template})
    report_apis(plan)
    with without_omitted(plan.application.releases[0], plan.unknown_objects) as release:
        assert kinds_of(preview(release).objects) == rendered
    assert ("runs without" in capsys.readouterr().err) == (rendered == ["Pod"])
    assert Path("chart/templates/extra.yaml").read_text("utf-8") == template


@pytest.mark.needs("helm")
@pytest.mark.parametrize("is_packed", [False, True])
def test_an_optional_object_of_a_subchart_is_omitted_and_its_switch_is_named(is_packed, capsys):
    route = "apiVersion: route.openshift.io/v1\nkind: Route\nmetadata: {name: a}\n"
    dependency = "dependencies: [{name: common, version: 1.0.0, alias: web}]"
    write(
        CHART
        | {
            "chart/Chart.yaml": f"{{apiVersion: v2, name: shop, version: 1.0.0, {dependency}}}",
            "chart/charts/common/Chart.yaml": "{apiVersion: v2, name: common, version: 1.0.0}",
            "chart/charts/common/values.yaml": "route: {enabled: true}",
            "chart/charts/common/templates/a.yaml": f"{{{{ if .Values.route.enabled }}}}\n{route}{{{{ end }}}}",
            "chart/charts/common/templates/b.yaml": pod("b", "redis"),
        }
    )
    if is_packed:
        shutil.make_archive("common", "gztar", "chart/charts", "common")
        shutil.rmtree("chart/charts/common")
        Path("common.tar.gz").rename("chart/charts/common-1.0.0.tgz")
    plan = load({})
    report_apis(plan)
    with without_omitted(plan.application.releases[0], plan.unknown_objects) as release:
        assert kinds_of(preview(release).objects) == ["Pod", "Pod"]
    assert "--set web.route.enabled=false" in capsys.readouterr().err
    assert "Route" in kinds_of(preview(plan.application.releases[0]).objects)


@pytest.mark.needs("helm")
def test_a_chart_keeps_an_object_whose_kind_was_installed_after_the_plan(request):
    plan = load(CHART | {"chart/templates/extra.yaml": ISSUER})
    request.getfixturevalue("issuers_in_v1")
    with without_omitted(plan.application.releases[0], plan.unknown_objects) as release:
        assert release is plan.application.releases[0]


@pytest.mark.needs("helm")
def test_manifests_and_a_chart_may_have_the_same_optional_kind(capsys):
    files = CHART | {"chart/templates/extra.yaml": ISSUER, "k8s/a.yaml": ISSUER.replace("name: a", "name: b")}
    with any_custom_kind():
        plan = load(files, files=["k8s", "chart"])
    report_apis(plan)
    assert "runs without issuer/b, issuer/a," in capsys.readouterr().err


@pytest.mark.parametrize(
    ("version", "annotations", "expected"),
    [
        ("v1", {}, [supplies.Found()]),
        ("v2", {}, [supplies.Found(other_versions=("cert-manager.io/v1",))]),
        ("v1", {supplies.OMITTED: "true"}, []),
        ("v1", {supplies.OMITTED: "true", CHART_ANNOTATION: "1"}, [supplies.Found()]),
    ],
)
def test_an_api_that_has_appeared_is_found_unless_its_manifest_was_omitted(
    issuers_in_v1, version, annotations, expected
):
    document = {"kind": "Issuer", "metadata": {"name": "a", "annotations": annotations}}
    need = MagicMock(supplies.ApiNeed, key="api", referrer=key_of(document), api_version=f"cert-manager.io/{version}")
    assert [*supplies._find_apis(SimpleNamespace(unknown_objects=[document]), [need]).values()] == expected
