"""What ``ctl dev`` finds in the layouts that projects have, as its dry run reports it."""

import os
import subprocess
import sys

import pytest
from support.dev_plans import deployed, plan_of, pod, write

from knarr.ctl.dev.display.dry_run import print_plan
from knarr.ctl.dev.project.application import load_application
from knarr.ctl.dev.project.choice import Selection, choose_files
from knarr.ctl.lib.errors import CtlError

COMPOSE = "services: {web: {image: web, ports: ['8080:80']}}"
OVERRIDE = "services: {web: {ports: !reset []}}"
KUSTOMIZED = {"k8s/base/kustomization.yaml": "resources: [a.yaml]", "k8s/base/a.yaml": pod("a")}
SERVICES = {"api/k8s/a.yaml": pod("api"), "api/Dockerfile": "", "web/k8s/a.yaml": pod("web"), "web/Dockerfile": ""}


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    return tmp_path / "shop"


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"local.yml": COMPOSE, "production.yml": COMPOSE, "docs.yml": COMPOSE}, "local.yml"),
        ({"stack.yaml": f"\ufeff{COMPOSE}\r\n", "symfony.yaml": "services: {mailer: {class: M}}"}, "stack.yaml"),
        (
            {"docker/compose.yml": COMPOSE, "docker/compose.override.yml": OVERRIDE},
            "docker/compose.yml docker/compose.override.yml",
        ),
        ({"compose.base.yml": COMPOSE, "compose.dev.yml": OVERRIDE}, "compose.base.yml compose.dev.yml"),
        ({"compose.dev.yml": COMPOSE, "k8s/a.yaml": pod("a")}, "k8s"),
        ({"infra/k8s/a.yaml": pod("a"), "node_modules/k8s/b.yaml": pod("b")}, "infra/k8s"),
        ({"k8s/api/a.yaml": pod("a"), "k8s/db/b.yaml": pod("b"), "k8s/prod/c.yaml": pod("c")}, "k8s/api k8s/db"),
        (
            KUSTOMIZED | {f"k8s/{name}/kustomization.yaml": "resources: [../base]" for name in ("dev", "prod")},
            "k8s/dev",
        ),
        (SERVICES | {".git/HEAD": ""}, "api/k8s web/k8s"),
    ],
)
def test_a_clear_candidate_is_chosen(files, expected):
    assert plan_of(files)["files"] == expected.split()


@pytest.mark.parametrize(
    ("files", "command"),
    [
        ({"docker/my sql.yml": COMPOSE, "docker/sqlite.yml": COMPOSE}, "ctl dev -f 'docker/my sql.yml'\n"),
        ({"compose.prod.yml": COMPOSE}, "ctl dev -f compose.prod.yml"),
        ({"other/compose.yml": COMPOSE}, "ctl dev -f other/compose.yml"),
        ({"k8s/blue/a.yaml": pod("a"), "k8s/green/a.yaml": pod("a")}, "ctl dev -f k8s/blue\n  ctl dev -f k8s/green"),
        (SERVICES, "cd api && ctl dev -f k8s"),
        ({"charts/a/Chart.yaml": "", "charts/b/Chart.yaml": ""}, "ctl dev -f charts/b"),
        ({"Dockerfile": "", "a.yaml": pod("a", "x", "y")}, "ctl dev --image y=Dockerfile"),
        ({"compose.yml": "services: {a: {image: a, env_file: .env}}", ".env.sample": ""}, "cp .env.sample .env"),
        (
            {"compose.yml": "services: {a: {image: a, env_file: db.env}}", "env.example": "", "db.env.dist": ""},
            "cp db.env.dist db.env",
        ),
    ],
)
def test_otherwise_the_error_has_commands(files, command):
    with pytest.raises(CtlError, match=command):
        plan_of(files)


BUILDING = {"Dockerfile": "", "src/compose.yml": "services: {web: {build: ..}}"}
TEMPLATED = pod("web", "me/shop:{{tag}}")
CHART = {"Dockerfile": "", "helm/Chart.yaml": "", "helm/values.yaml": "image: me/api"}
LOGIN = "{apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {a: '#{Login}#'}}"


@pytest.mark.parametrize(
    ("files", "expected", "reason"),
    [
        (BUILDING | KUSTOMIZED | {"k8s/base/b.yaml": LOGIN}, "src/compose.yml", "whereas k8s/base has placeholders"),
        (BUILDING | {"k8s/a.yaml": TEMPLATED}, "src/compose.yml", "whereas k8s has placeholders"),
        (BUILDING | {"k8s/a.yaml": "apiVersion: v1\nkind: {{kind}}:"}, "src/compose.yml", "k8s has placeholders"),
        (BUILDING | {"k8s/a.yaml": "apiVersion: v1\nkind: ["}, "k8s", "usual places"),
        (BUILDING | {"k8s/a.yaml": pod("web")}, "k8s", "usual places"),
        (CHART | {"k8s/a.yaml": TEMPLATED}, "k8s", "usual places"),
        (CHART | {"k8s/a.yaml": pod("a", "redis")}, "helm", "whereas k8s has nothing that runs its code"),
        (CHART | {"a.yaml": pod("a", "other/debugger")}, "helm", "whereas a.yaml has nothing"),
        (CHART | {"a.yaml": pod("a", "me/api")}, "a.yaml", "usual places"),
        (CHART | {"a.yaml": pod("a", "me/shop")}, "a.yaml", "usual places"),
        (BUILDING | {"docker/dev.yml": COMPOSE}, "src/compose.yml", "it builds this project"),
        ({".git/HEAD": "", "api/compose.yml": "services: {a: {build: .}}"}, "api/compose.yml", "the only application"),
        ({"local.yml": COMPOSE, "other.yml": COMPOSE}, "local.yml", "the name local.yml suggests development"),
        ({"local.yml": COMPOSE, "ops/a.yaml": pod("a")}, "local.yml", "Compose files take precedence over manifests"),
    ],
)
def test_the_files_that_run_the_checkout_are_preferred(shop, files, expected, reason):
    write(files)
    choice = choose_files(Selection(), shop, set())
    assert [os.path.relpath(name) for name in choice.files] == [expected]
    assert reason in choice.reason


def test_the_build_of_a_public_image_is_named_after_its_dockerfile():
    (build,) = plan_of({"k8s/a.yaml": pod("web", "nginx:1.16"), "Dockerfile": ""})["build"]
    assert build["service"] == "shop"


def test_a_missing_file_does_not_switch_a_run_to_another_application(shop):
    write({"compose.yaml": COMPOSE, "compose.dev.yaml": COMPOSE})
    selection = choose_files(Selection(), shop, set()).pin(Selection())
    (shop / "compose.yaml").unlink()
    with pytest.raises(CtlError):
        choose_files(selection, shop, set())


@pytest.mark.parametrize("place", [".", "k8s"])
def test_the_files_of_other_tools_are_not_manifests(place):
    files = {
        "a.yaml": pod("a"),
        "cluster.yaml": "{apiVersion: kind.x-k8s.io/v1alpha4, kind: Cluster}",
        "catalog-info.yaml": "{apiVersion: backstage.io/v1alpha1, kind: Component, spec: {}}",
        "kubeconfig.yaml": "{apiVersion: v1, kind: Config}",
        "values.yaml": "extraObjects: [{apiVersion: v1, kind: Secret}]",
        "skaffold-ci.yaml": "{apiVersion: skaffold/v3, kind: Config}",
    }
    assert deployed(plan_of({f"{place}/{name}": text for name, text in files.items()})) == ["a"]


@pytest.mark.parametrize(
    "text", ["kind: [", pod("b").replace("apiVersion", "apiversion"), pod("b").replace("Pod", "Pd")]
)
def test_a_broken_manifest_is_not_skipped(text):
    with pytest.raises(CtlError, match=r"b\.yaml"):
        plan_of({"k8s/a.yaml": pod("a"), "k8s/b.yaml": text})


@pytest.mark.parametrize(
    ("images", "files", "expected"),
    [
        ("api redis", {"src/api/Dockerfile": "", "src/api/Dockerfile.dev": ""}, {"src/api/Dockerfile": "src/api"}),
        ("me/cart-api:1", {"src/Cart.API/src/Dockerfile": ""}, {"src/Cart.API/src/Dockerfile": "src/Cart.API/src"}),
        ("api", {"apps/api/Dockerfile": "FROM a\nCOPY go.mod .", "go.mod": ""}, {"apps/api/Dockerfile": "."}),
        ("api", {"deploy/api.dockerfile": "FROM a\nCOPY . ."}, {"deploy/api.dockerfile": "."}),
        ("api", {"docker/Dockerfile.api": "FROM a\nCOPY x .", "api/x": ""}, {"docker/Dockerfile.api": "api"}),
        ("me/x", {"Dockerfile/Dockerfile.dev": "FROM a\nCOPY . ."}, {"Dockerfile/Dockerfile.dev": "."}),
        ("me/x-a me/x-b", {"a/Dockerfile": "", "b/Dockerfile": ""}, {"a/Dockerfile": "a", "b/Dockerfile": "b"}),
        ("me/x postgres:17", {"Dockerfile": ""}, {"Dockerfile": "."}),
        ("api", {"Dockerfile": "", "src/api/Dockerfile": ""}, {"Dockerfile": "."}),
        ("sigs/metrics-server", {"server/Dockerfile": ""}, {}),
        ("postgres:17", {"docker/postgres/Dockerfile": "FROM postgres:16"}, {}),
        ("api", {"v1/api/Dockerfile": "", "v2/api/Dockerfile": ""}, {}),
    ],
)
def test_images_get_their_dockerfiles_and_contexts(images, files, expected):
    builds = plan_of({"k8s/a.yaml": pod("all", *images.split()), **files})["build"]
    assert {item["dockerfile"]: item["context"] for item in builds} == expected


def test_flags_name_any_dockerfile_and_any_compose_file():
    files = {"a.yaml": pod("a"), "ci/recipe": "FROM a\nCOPY a.yaml /", "x.txt": COMPOSE, "y.yml": OVERRIDE}
    (build,) = plan_of(files, images=["a=ci/recipe"])["build"]
    assert (build["dockerfile"], build["context"]) == ("ci/recipe", ".")
    assert plan_of({}, files=["x.txt"])["forward"][0]["localPort"] == "8080"
    assert not plan_of({}, files=["x.txt", "y.yml"])["forward"]


def test_the_reason_for_a_build_names_the_flag_that_causes_it():
    (build,) = plan_of({"compose.yaml": COMPOSE, "Dockerfile": ""}, images=["web"])["build"]
    assert build["reason"] == "--image web selects it"


def test_a_directory_is_called_one(capsys):
    write({"a.yaml": pod("a")})
    print_plan(Selection(files=["."]), "default", False, "", as_json=False)
    assert capsys.readouterr().out.startswith("The application is this directory, because you selected it.")


def test_a_dry_run_needs_no_cluster_and_changes_nothing(tmp_path):
    hooks = "hooks: {before: [{host: {command: [touch, ran]}}]}"
    config = f"apiVersion: skaffold/v3\nbuild: {{artifacts: [{{image: a}}]}}\nmanifests: {{{hooks}}}"
    custom = "{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: own}, spec: {a: 1}}"
    write(
        {"skaffold.yaml": config, "Dockerfile": "FROM a", "k8s/a.yaml": pod("a"), "k8s/b.yaml": custom, "Tiltfile": ""}
    )
    before = {*tmp_path.rglob("*")}
    environment = os.environ | {"KNARR_STATE_DIR": str(tmp_path / "state"), "HOME": str(tmp_path)}
    command = [sys.executable, "-m", "knarr.ctl", "dev", "--dry-run"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    for text in ("a:dev from Dockerfile in .", "Pod a in default: a:dev", "Issuer own", "before render: touch ran"):
        assert text in result.stdout
    assert "tilt up -f Tiltfile.knarr" in result.stderr
    assert {*tmp_path.rglob("*")} == before


@pytest.mark.parametrize("example", [".env.dev-sample", ".env.dev.example", ".env.dev_template"])
def test_a_missing_env_file_comes_with_the_command_that_copies_its_example(example):
    with pytest.raises(CtlError, match=f"run: cp {example} .env.dev$"):
        plan_of({"compose.yaml": "services: {web: {image: a, env_file: .env.dev}}", example: ""})


KUSTOMIZED_SECRET = {"k8s/kustomization.yaml": "secretGenerator: [{name: s, envs: [.env]}]", "k8s/.env.example": ""}
SKAFFOLD_SECRET = {"skaffold.yaml": "{apiVersion: skaffold/v3, manifests: {rawYaml: [s.yaml]}}", "s.yaml.dist": ""}
CHART_VALUES = {"chart/Chart.yaml": "{apiVersion: v2, name: c, version: 1.0.0}", "own.yaml.dist": ""}


@pytest.mark.parametrize(
    ("files", "flags", "command"),
    [
        (KUSTOMIZED_SECRET, {}, "cp k8s/.env.example k8s/.env"),
        (SKAFFOLD_SECRET, {}, "cp s.yaml.dist s.yaml"),
        pytest.param(
            CHART_VALUES, {"values": ["own.yaml"]}, "cp own.yaml.dist own.yaml", marks=pytest.mark.needs("helm")
        ),
    ],
)
def test_other_missing_files_come_with_the_command_that_copies_their_examples(files, flags, command):
    with pytest.raises(CtlError, match=f"run: {command}$"):
        plan_of(files, **flags)


def test_an_error_is_not_blamed_on_a_missing_file_whose_name_it_contains(shop):
    compose = "services: {web: {image: a, env_file: db.env}}"
    write({"compose.yaml": compose, "db.env": "not an assignment", ".env.example": ""})
    with pytest.raises(CtlError, match=r"db\.env: line 1"):
        load_application(Selection(), shop, set())
