"""How ``ctl dev`` reads skaffold.yaml."""

import json
from pathlib import Path

import pytest
import yaml
from support.dev_plans import deployed, plan_of, pod, write

from knarr.ctl.dev.project.application import load_application
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.skaffold.sync import is_used, sync_targets
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.build.inputs import read_inputs

HEAD = "apiVersion: skaffold/v4beta11\nkind: Config\n"
PODS = {f"{name}.yaml": pod(name) for name in "abc"}
ARTIFACTS = """
build:
  artifacts:
  - image: me/web
    context: web
    requires: [{image: base, alias: BASE}]
    sync: {manual: [{src: '*.js', dest: .}]}
    hooks: {before: [{command: [make], os: [linux]}]}
    docker:
      dockerfile: dev.recipe
      target: run
      secrets: [{id: token, env: FROM_FILE}]
      buildArgs: {GO: 1.20, FLAG: yes, FROM_FILE: null, UNSET: null, A: '{{.FROM_FILE}}!', B: '{{default "x" .UNSET}}'}
  - image: base
portForward: [{resourceType: Pod, resourceName: a, port: 80, localPort: 8000}]
"""
PROFILES = """
manifests: {rawYaml: [a.yaml]}
profiles:
- {name: replace, manifests: {rawYaml: [b.yaml]}, activation: [{env: STAGE=^b, command: dev}]}
- {name: add, patches: [{op: add, path: /manifests/rawYaml/-, value: c.yaml}]}
- name: both
  requiresAllActivations: true
  activation: [{kubeContext: '!gke.*'}, {env: STAGE=c}]
  patches: [{path: /manifests/rawYaml/0, value: c.yaml}]
- {name: cloud, activation: [{command: run}], deploy: {cloudrun: {}}}
"""


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def load(files):
    write(files)
    return load_application(Selection(), Path.cwd(), set())


def test_two_charts_with_one_release_name_are_refused():
    charts = {f"{name}/Chart.yaml": f"{{apiVersion: v2, name: {name}, version: 1.0.0}}" for name in "ab"}
    modules = [HEAD + f"manifests: {{helm: {{releases: [{{name: x, chartPath: {name}}}]}}}}\n" for name in "ab"]
    with pytest.raises(CtlError, match="have the same release name, x"):
        load(charts | {"skaffold.yaml": "---\n".join(modules)})


@pytest.mark.parametrize("save", [str, lambda text: "\ufeff" + text.replace("\n", "\r\n")], ids=["clean", "windows"])
def test_artifacts_become_builds(save, tmp_path):
    manifest = pod("a", "me/web:3", "other/web", "me/web@sha256:" + "0" * 64)
    loaded = load(
        {"skaffold.yaml": save(HEAD + ARTIFACTS), "skaffold.env": save("FROM_FILE=f\n"), "k8s/a.yaml": manifest}
    )
    build = loaded.project.services["web"]["build"]
    assert build["args"] == {"GO": "1.20", "FLAG": "yes", "FROM_FILE": "f", "A": "f!", "B": "x", "BASE": "base:dev"}
    assert (build["dockerfile"], build["target"]) == (f"{tmp_path}/web/dev.recipe", "run")
    assert loaded.services_by_image == {"me/web:3": ["web"]}
    assert [item["service"] for item in plan_of({})["build"]] == ["base", "web"]


@pytest.mark.parametrize(
    ("stage", "flags", "expected"),
    [
        ("", [], "a"),
        ("", ["replace,add"], "bc"),
        ("", ["add", "replace"], "b"),
        ("beta", ["add"], "bc"),
        ("beta", ["-replace"], "a"),
        ("c", [], "c"),
    ],
)
def test_profiles(monkeypatch, stage, flags, expected):
    monkeypatch.setenv("STAGE", stage)
    assert deployed(plan_of(PODS | {"skaffold.yaml": HEAD + PROFILES}, profiles=flags)) == [*expected]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("deploy: {kubectl: {manifests: ['./*.yaml']}}", "abc"),
        ("deploy: {kustomize: {}}", "b"),
        ("manifests: {rawYaml: [more, b.yaml], kustomize: {paths: [.]}}", "db"),
        ("build: {}", "b"),
    ],
)
def test_manifests_of_old_and_new_versions(text, expected):
    files = {"kustomization.yaml": "resources: [b.yaml]", "more/deep/d.yml": pod("d"), "more/README.md": "#"}
    assert deployed(plan_of(PODS | files | {"skaffold.yaml": HEAD + text})) == [*expected]


def test_modules_have_their_own_directories_and_profiles():
    first = "metadata: {name: one}\nrequires: [{path: lib, activeProfiles: [{name: add, activatedBy: [full]}]}]"
    second = "metadata: {name: two}\nrequires: [{configs: [one]}]\nmanifests: {rawYaml: [z.yaml]}"
    files = {f"lib/{name}": text for name, text in (PODS | {"skaffold.yaml": HEAD + PROFILES}).items()}
    files |= {"skaffold.yaml": f"{HEAD}{first}\nprofiles: [{{name: full}}]\n---\n{HEAD}{second}", "z.yaml": pod("z")}
    assert deployed(plan_of(files)) == deployed(plan_of({}, modules=["two"])) == ["a", "z"]
    assert deployed(plan_of({}, modules=["one"], profiles=["full"])) == ["a", "c"]
    assert deployed(plan_of({}, files=["lib/skaffold.yaml"])) == ["a"]
    with pytest.raises(CtlError, match="no profile ful: it has add, "):
        plan_of({}, profiles=["ful"])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("build: {artifacts: [{image: a, jib: {}}]}", r"artifacts\[0\].jib is not supported: .* --image a=DIR"),
        ("build: {artifacts: [{image: a, contxt: b}]}", "contxt is not a known key: did you mean context"),
        ("build: {artifacts: [{image: a, requires: [{image: a}]}]}", "cycle"),
        ("requires: [{git: {repo: x}}]", "git is not supported: copy it"),
        ("manifests: {rawYaml: [gone.yaml]}", "no manifest at gone.yaml"),
        ("portForward: [{resourceType: pod, resourceName: a, port: 70000}]", "between 1 and 65535"),
        (
            "deploy: {kpt: {}}\nprofiles: [{name: x}, {name: y, patches: [{op: remove, path: /deploy}]}]",
            ":\n.*profile y$",
        ),
    ],
)
def test_errors_name_the_key_and_a_remedy(text, message):
    with pytest.raises(CtlError, match=message):
        plan_of({"skaffold.yaml": HEAD + text, "k8s/a.yaml": pod("a")})


def test_another_builder_is_never_replaced_silently(monkeypatch):
    monkeypatch.setenv("PATH", "")
    text = HEAD + "build: {artifacts: [{image: a, ko: {}}], tagPolicy: {sha256: {}}}\ntest: [{image: a}]"
    plan = plan_of({"skaffold.yaml": text, "Dockerfile": "", "k8s/a.yaml": pod("a")})
    assert plan["files"] == ["k8s"]
    assert "ko is not supported" in plan["messages"][1]
    plan = plan_of({}, images=["a"])
    assert plan["files"] == ["skaffold.yaml"]
    assert "test is ignored" in plan["messages"][0]
    assert "tagPolicy has no effect" in plan["notes"][0]


def test_builds_that_nothing_runs_are_reported():
    files = {"skaffold.yaml": HEAD + "build: {artifacts: [{image: me/a}]}", "Dockerfile": "", "k8s/a.yaml": pod("a")}
    assert "no container runs an image that is built (me/a)" in plan_of(files)["messages"][0]


def mutations(value):
    yield from (None, "", 1, [None], {"x": []})
    for key, item in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        for changed in mutations(item):
            (copy := value.copy())[key] = changed
            yield copy


@pytest.mark.slow
def test_a_wrong_type_anywhere_is_a_clear_error():
    write(PODS)
    rejected = 0
    for document in mutations(yaml.safe_load(HEAD + ARTIFACTS + PROFILES)):
        try:
            plan_of({"skaffold.yaml": json.dumps(document)}, profiles=["replace,add,both"])
        except CtlError:
            rejected += 1
    assert rejected > 200


@pytest.mark.needs("helm")
def test_the_values_of_a_release_reach_its_chart():
    text = """
build: {artifacts: [{image: me/my-web}]}
deploy:
  helm:
    releases:
    - name: own
      chartPath: parts
      namespace: there
      valuesFiles: [more.yaml]
      overrides: {a.b: {list: [1, 'x,y']}, both: 2}
      setValues: {n1.n2: 3, deep: {items: [x]}}
      setValueTemplates: {tag: '{{.IMAGE_TAG_me_my_web}}@{{.IMAGE_DIGEST}}'}
      artifactOverrides: {image: me/my-web}
      imageStrategy: {helm: {}}
"""
    template = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata:\n  all: {{ toJson .Values | quote }}"
    chart = {"parts/Chart.yaml": "{apiVersion: v2, name: parts, version: 1.0.0}", "parts/templates/a.yaml": template}
    loaded = load(chart | {"skaffold.yaml": HEAD + text, "more.yaml": "{file: 1, both: 1}"})
    assert [(release.name, release.namespace) for release in loaded.releases] == [("own", "there")]
    assert json.loads(loaded.documents[0]["data"]["all"]) == {
        "file": 1,
        "both": 2,
        "a.b": {"list": [1, "x,y"]},
        "n1": {"n2": 3},
        "deep": {"items": ["x"]},
        "tag": "dev",
        "image": {"repository": "me/my-web", "tag": "dev"},
    }


@pytest.mark.parametrize(
    ("name", "sync", "expected"),
    [
        ("src/a/b.js", {"manual": [{"src": "src/**/*.{js,ts}", "dest": "."}]}, ["/base/app/src/a/b.js"]),
        ("src/b.js", {"manual": [{"src": "src/**/*.js", "dest": "/www", "strip": "src"}]}, ["/www/b.js"]),
        ("src/a/b.js", {"manual": [{"src": "src/*", "dest": "."}]}, []),
        ("src/a/b.js", {"infer": ["**/*.js"]}, ["/base/app/lib/a/b.js", "/copy/b.js"]),
        ("x.json", {"infer": ["*"]}, ["/base/app/x.json", "/etc/renamed"]),
        ("main.go", {"infer": ["*"]}, []),
    ],
)
def test_where_files_are_synced(name, sync, expected):
    lines = ["FROM a AS b", "COPY main.go .", "FROM a", "ARG TO", "WORKDIR app", "COPY --from=b /x /x"]
    lines += ["COPY ./src/ $TO", "COPY src/a /copy", "COPY *.json .", "COPY x.json /etc/renamed"]
    write({"Dockerfile": "\n".join(lines)})
    inputs = read_inputs(Path("Dockerfile"), {"TO": "lib"})
    assert sync_targets(name, sync, inputs, "/base/app") == expected
    assert is_used(name, inputs)
    assert not is_used("README.md", inputs)


def test_the_example_of_the_guide():
    guide = (Path(__file__).parents[4] / "docs/develop/skaffold.md").read_text()
    example = guide.partition("```yaml\n")[2].partition("```")[0]
    plan = plan_of({"skaffold.yaml": example, "deploy/web.dockerfile": "", "k8s/web.yaml": pod("web")})
    assert (plan["messages"], plan["deploy"][0]["images"], plan["forward"][0]["localPort"]) == ([], ["web:dev"], "8080")
