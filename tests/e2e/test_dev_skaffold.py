"""``ctl dev`` with a skaffold.yaml, with and without root."""

import json
import os
import shutil

import pytest
from e2e import test_dev
from e2e.test_dev import CREATE_TOOLS, DOCKERFILE, SERVER, Directory, Host, manifests
from support.rootless_host import USER

pytestmark = [*test_dev.pytestmark, pytest.mark.xdist_group("dev-charts")]
host = test_dev.host

HEAD = "apiVersion: skaffold/v4beta11\nkind: Config\n"
URL = "http://127.0.0.1:9300"
FORWARD = "portForward: [{resourceType: Service, resourceName: web, port: 8100, localPort: 9300}]\n"
CONFIG = """
requires: [{path: base}]
build:
  artifacts:
  - image: registry.example/web
    docker: {dockerfile: web.recipe}
    requires: [{image: base, alias: BASE}]
    hooks:
      before: [{command: [sh, generate.sh]}]
    sync:
      manual: [{src: 'site/**/*.html', strip: site/, dest: .}]
      hooks:
        before: [{host: {command: [sh, -c, 'echo "saved $SKAFFOLD_FILES_ADDED_OR_MODIFIED"']}}]
        after: [{container: {command: [cat, index.html]}}]
deploy:
  kubectl:
    hooks:
      after: [{host: {command: [sh, -c, 'ctl get deployment -n $SKAFFOLD_NAMESPACES']}}]
"""
GENERATE = 'echo "$SKAFFOLD_IMAGE" >>site/builds'


def project(host: Host, name: str, files: dict[str, str]) -> Directory:
    host.prepare("ctl up")
    host.prepare(CREATE_TOOLS)
    directory = Directory(host, host.home / name)
    for path, text in {"server.py": SERVER, "site/index.html": "one", **files}.items():
        directory.save(path, text)
    os.chown(directory.path / "site", USER, USER)
    return directory


def test_hooks_syncs_and_a_port_that_survives_rebuilds(host: Host) -> None:
    files = {
        "skaffold.yaml": HEAD + CONFIG + FORWARD,
        "web.recipe": DOCKERFILE.replace("FROM tools", "ARG BASE\nFROM $BASE"),
        "generate.sh": "echo no generator; exit 3",
        "k8s/web.yaml": manifests(),
        "base/skaffold.yaml": HEAD + "build: {artifacts: [{image: base}]}",
        "base/Dockerfile": "FROM tools\nWORKDIR /site\nCOPY version .",
        "base/version": "first",
    }
    app = project(host, "raw", files)
    with app.running("ctl dev -n raw") as output:
        output.expect("exited with code 3: no generator")
        app.save("generate.sh", GENERATE)
        app.expect_page(f"{URL}/builds", "registry.example/web:dev")
        output.expect(r"web +1/1")
        app.save("README.md", "not in the image")
        app.save("site/index.html", "synced text")
        app.expect_page(URL, "synced text")
        output.expect("(?s)saved site/index.html.*synced text")
        app.save("site/new/a.html", "added")
        app.expect_page(f"{URL}/new/a.html", "added")
        (app.path / "site/new/a.html").unlink()
        app.expect_page(f"{URL}/new/a.html", "404")
        app.save("base/version", "second")
        app.expect_page(f"{URL}/version", "second")
        assert len((app.path / "site/builds").read_text().split()) == 2
        app.save("skaffold.yaml", HEAD + CONFIG + FORWARD.replace("9300", "9310"))
        app.expect_page("http://127.0.0.1:9310", "synced text")
        assert not app.sh(f"curl -s {URL}", check=False)


def test_objects_from_before_the_file_was_read_are_kept(host: Host) -> None:
    extra = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "extra"}})
    config = HEAD + "build: {artifacts: [{image: registry.example/web}]}\nmanifests: {rawYaml: [k8s/web.yaml]}"
    files = {"Dockerfile": DOCKERFILE, "k8s/web.yaml": manifests(0), "k8s/extra.yaml": extra, "skaffold.yaml": config}
    app = project(host, "kept", files)
    for flags, has_extra in (("-f k8s", True), ("", True), ("-f skaffold.yaml", False), ("", False)):
        with app.running(f"ctl dev -n kept {flags}") as output:
            output.expect("Watching for changes")
            assert ("extra" in app.sh("ctl get configmaps -n kept")) == has_extra
            assert ("existing configmap/extra" in output.path.read_text()) == (has_extra and not flags)


@pytest.mark.needs("helm")
def test_a_release_with_inferred_sync(host: Host) -> None:
    config = """
build: {artifacts: [{image: site, sync: {infer: ['**/*.html']}}]}
deploy:
  helm:
    releases:
    - {name: own, namespace: charted, chartPath: parts, setValueTemplates: {image: '{{.IMAGE_FULLY_QUALIFIED_site}}'}}
"""
    same_port = "{resourceType: deployment, resourceName: web, port: 8000, localPort: 9300}"
    files = {
        "skaffold.yaml": HEAD + config + FORWARD.replace("}]", f"}}, {same_port}]"),
        "Dockerfile": DOCKERFILE,
        "parts/Chart.yaml": "{apiVersion: v2, name: parts, version: 1.0.0}",
        "parts/templates/web.yaml": manifests(image="{{ .Values.image }}"),
    }
    app = project(host, "charted", files)
    helm = shutil.copy(shutil.which("helm"), host.home)
    with app.running(f"PATH={host.home}:{app.sh('echo $PATH').strip()} ctl dev") as output:
        app.expect_page(URL, "one")
        output.expect("port 9300 is not available, so deployment/web gets port 9301")
        app.expect_page("http://127.0.0.1:9301", "one")
        output.expect("web is ready")
        app.save("site/index.html", "two")
        output.expect("Synced site")
        app.expect_page(URL, "two")
        app.save("site/data.txt", "rebuilt")
        app.expect_page(f"{URL}/data.txt", "rebuilt")
        assert "own" in app.sh(f'eval "$(ctl env)"; {helm} list -n charted')
