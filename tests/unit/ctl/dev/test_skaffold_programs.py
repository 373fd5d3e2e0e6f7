"""The programs that a Skaffold configuration runs on the host: hooks, Jib and ko.

The expected directories, inputs and arguments are those of Skaffold's pkg/skaffold/hooks, build/jib and build/ko.
"""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from support.dev_plans import plan_of, pod, write

from knarr.ctl.dev.project.application import load_application
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.skaffold.pipeline import command_of
from knarr.ctl.dev.targets.pods.skaffold.steps import SkaffoldSteps
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.watch.rules import rules_of

ARCHIVE = Path("/scratch/image.tar")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def config(**sections):
    return json.dumps({"apiVersion": "skaffold/v4beta11", "kind": "Config", **sections})


def test_a_hook_runs_where_the_command_was_started_and_reads_the_objects_of_its_module(tmp_path):
    hooks = [{"host": {"command": ["sh", "-c", "cat >input"], **place}} for place in ({}, {"dir": "tools"})]
    module = config(manifests={"rawYaml": ["own.yaml"], "hooks": {"after": hooks}})
    top = config(requires=[{"path": "module"}], build={"artifacts": [{"image": "web"}]})
    write({"skaffold.yaml": top, "k8s/other.yaml": pod("other"), "module/tools/a": ""})
    write({"module/skaffold.yaml": module, "module/own.yaml": pod("web")})
    layout = SimpleNamespace(state_dir="", kubeconfig=tmp_path / "none", engine_socket="")
    steps = SkaffoldSteps(SimpleNamespace(layout=layout, current_namespace=str), None, None, None)
    load_application(Selection(), tmp_path, set(), run_hooks=steps.run_render_hooks)
    assert sorted(map(str, Path().rglob("input"))) == ["input", "module/tools/input"]
    assert [*yaml.safe_load_all(Path("input").read_text())] == [json.loads(pod("web", "web:dev"))]


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Creates programs. Only those in bin are on the PATH."""
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.delenv("JAVA_HOME", raising=False)

    def create(*names):
        write(dict.fromkeys(names, ""))
        for name in names:
            Path(name).chmod(0o755)

    return create


def load(artifact, files=()):
    write({"skaffold.yaml": config(build={"artifacts": [artifact]}), "k8s/a.yaml": pod("a", artifact["image"])})
    write(dict.fromkeys(files, ""))
    return load_application(Selection(["skaffold.yaml"]), Path.cwd(), set())


@pytest.mark.parametrize(
    ("jib", "file", "expected"),
    [
        ({}, "pom.xml", "mvn --batch-mode -Dimage=a:1 --non-recursive prepare-package jib:buildTar"),
        (
            {"project": "web", "args": ["-Pdev"], "fromImage": "base"},
            "pom.xml",
            "mvn -Pdev --batch-mode -Dimage=a:1 --projects web --also-make -Djib.containerize=web package jib:buildTar "
            "-Djib.from.image=base",
        ),
        ({"project": "web"}, "build.gradle.kts", "./gradlew --console=plain :web:jibBuildTar --image=a:1"),
    ],
)
def test_jib_runs_maven_or_the_wrapper_of_gradle(install, tmp_path, jib, file, expected):
    install("bin/java", "bin/mvn" if file == "pom.xml" else "gradlew")
    application = load({"image": "a", "jib": jib}, [file, f"web/{file}"])
    command = " ".join(command_of(application.pipeline, "a", "a:1", ARCHIVE).arguments)
    assert command.replace(str(tmp_path), ".") == f"{expected} -Djib.outputPaths.tar={ARCHIVE}"
    [rule] = rules_of(application.project, print)
    names = ("web/src/main/java/build/A.java", file, "web/target/A.class", "build/a.jar")
    assert [rule.matches(tmp_path / name) for name in names] == [True, True, False, False]


def test_ko_builds_an_import_path_with_the_flags_of_the_artifact(install, monkeypatch):
    install("bin/ko", "bin/go")
    monkeypatch.setenv("WORD", "hello")
    write({".ko.yaml": "defaultBaseImage: base"})
    application = load({"image": "ko://example.test/Shop/web", "ko": {"ldflags": ["-X main.word={{.Env.WORD}}"]}})
    command = command_of(application.pipeline, "web", "web:1", ARCHIVE)
    assert command.arguments[-3:] == ["--tags=1", "--", "ko://example.test/Shop/web"]
    settings = json.loads(command.files[Path(command.variables["KO_CONFIG_PATH"])])
    assert (settings["defaultBaseImage"], settings["builds"][0]["ldflags"]) == ("base", ["-X main.word=hello"])
    plan = plan_of({})
    assert (plan["build"][0]["program"], plan["deploy"][0]["images"]) == ("ko", ["example.test/shop/web:dev"])
    assert not plan["messages"]


@pytest.mark.parametrize(
    ("builder", "files", "cause"),
    [("ko", [], "needs ko on the PATH"), ("jib", ["pom.xml"], "needs mvn and java"), ("jib", [], "neither pom.xml")],
)
def test_a_missing_program_is_named(install, builder, files, cause):
    install("bin/go")
    with pytest.raises(CtlError, match=f"{cause}.* --image a=DIR"):
        load({"image": "a", builder: {}}, files)
