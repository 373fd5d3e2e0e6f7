"""A kustomization builds the same objects as kubectl does from the same files."""

import cProfile
import json
import os
import re
import subprocess
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from knarr.control.api.codec import yaml_documents
from knarr.control.api.kinds import KINDS
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize.build import build
from knarr.ctl.lib.kustomize.resource import KustomizeError
from knarr.ctl.main import run
from tests.unit.ctl.kustomize.cases import CASES

KUBECTL = Path(sys.executable).with_name("kubectl")


def write(text: str, top: Path) -> None:
    """Write the files of a case; the first is the kustomization."""
    (top / "raw.bin").write_bytes(bytes(range(256)) * 2)
    for name, content in re.findall(r"^## (\S+)\n(.*?)(?=^## |\Z)", f"## kustomization.yaml\n{text}", re.M | re.S):
        (top / name).parent.mkdir(exist_ok=True)
        (top / name).write_text(content, encoding="utf-8")


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_the_output_matches_kubectl(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))  # or kubectl would build what knarr refuses
    write(CASES[name], tmp_path)
    reference = subprocess.run([KUBECTL, "kustomize", tmp_path], capture_output=True, timeout=60, check=False)
    assert reference.returncode == 0, reference.stderr.decode()
    assert build(tmp_path) == reference.stdout.decode()
    assert "not portable" not in capsys.readouterr().err


def test_every_kind_gets_the_namespace_and_the_merge_of_kubectl(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    objects = [
        {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": {"name": "a", "finalizers": ["old"]}}
        for kind in KINDS
    ]
    patch = {"target": {"name": "a"}, "patch": "{kind: Any, metadata: {name: a, finalizers: [new]}}"}
    settings = {"resources": ["all.yaml"], "namespace": "shop", "patches": [patch]}
    write(f"{json.dumps(settings)}\n## all.yaml\n" + "\n---\n".join(map(json.dumps, objects)), tmp_path)
    assert build(tmp_path) == subprocess.check_output([KUBECTL, "kustomize", tmp_path], text=True, timeout=60)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "kustomization.yaml is empty"),
        ("helmCharts: [{name: x}]", "helmCharts needs kustomize or kubectl: install one"),
        ("transformers: [one.yaml]", "ConfigMap one is a plugin, .* 'kustomize build --enable-alpha-plugins"),
        ("vars: [{name: A, objref: {kind: Pod, name: a}}]", "no object matches the objref of A"),
        (
            "resources: [one.yaml]\nvars: [{name: A, fieldref: {fieldpath: data.a},"
            " objref: {apiVersion: v1, kind: ConfigMap, name: one}}]",
            "vars: A: ConfigMap one has no data.a",
        ),
        ("configurations: [c.yaml]\n## c.yaml\nnameReferences: []", "did you mean nameReference"),
        ("configurations: [c.yaml]\n## c.yaml\nimages: [{kind: A}]", "a field spec needs a path"),
        ("resource: []", "resource: unknown field, did you mean resources?"),
        (
            "images: [{name: a, newTag: 1.10}]",
            r'images\[0\].newTag: expected text, got the number 1.1; quote it: "1.10"$',
        ),
        ("resources: [none.yaml]", "cannot read .*/none.yaml: No such file or directory"),
        ("resources: [../elsewhere.yaml]", "../elsewhere.yaml is outside of the directory"),
        ("resources: [.]", "cycle detected"),
        ("resources: ['https://me:word@127.0.0.1:1/a//c']", "https://xxxxx@127.0.0.1:1/a//c needs kustomize or"),
        ("resources: [one.yaml, one.yaml]", "duplicate ConfigMap one"),
        ("resources: [one.yaml]\nreplicas: [{name: one, count: 2}]", "no scalable resource is named one"),
        (
            "resources: [one.yaml]\npatches: [{path: two.yaml}]",
            r"two.yaml: no object matches the patch of Secret two \(v1\)",
        ),
        ("configMapGenerator: [{name: a, literals: [x]}]", "invalid literal source x, expected key=value"),
        ("configMapGenerator: [{name: a, behavior: merge}]", "ConfigMap a does not exist: there is nothing to merge"),
        (
            "components: [part]\n## part/kustomization.yaml\nnamePrefix: a",
            "is a Kustomization: list it under resources",
        ),
    ],
)
def test_a_kustomization_that_cannot_be_built_is_reported_with_its_field(
    text: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    objects = "## one.yaml\n{apiVersion: v1, kind: ConfigMap, metadata: {name: one}}\n## two.yaml\n"
    write(f"{text}\n{objects}{{apiVersion: v1, kind: Secret, metadata: {{name: two}}}}\n", tmp_path)
    with pytest.raises(KustomizeError, match=message):
        build(tmp_path)


def test_an_installed_kubectl_builds_what_needs_a_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{KUBECTL.parent}:{os.environ['PATH']}")
    remote = tmp_path / "remote"
    top = tmp_path / "top"
    for directory in (remote, top):
        directory.mkdir()
    write("resources: [a.yaml]\n## a.yaml\n{apiVersion: v1, kind: Pod, metadata: {name: a}}", remote)
    for command in ("init -q", "add .", "-c user.name=test -c user.email=test@example.test commit -qm first"):
        subprocess.run(["git", "-C", remote, *command.split()], check=True)
    beside = "## ../beside/kustomization.yaml\nconfigMapGenerator: [{name: b, files: [b.txt]}]\n## ../beside/b.txt\nb"
    write(f"namePrefix: x-\nresources: ['file://{remote}', ../beside]\n{beside}", top)
    sources: set[Path] = set()
    assert [item["metadata"]["name"][:3] for item in yaml_documents(build(top, sources))] == ["x-b", "x-a"]
    assert tmp_path / "beside/b.txt" in sources
    write(f"resources: ['file://{tmp_path}/none']", top)
    with pytest.raises(KustomizeError, match=r"needs '(kubectl|kustomize) .*', which failed"):
        build(top)


def write_annotated(key, value, top):
    metadata = {"name": "a", "annotations": {key: value}}
    config_map = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
    write(f"resources: [a.yaml]\n## a.yaml\n{config_map}", top)
    return subprocess.check_output([KUBECTL, "kustomize", top], text=True, timeout=60)


@pytest.mark.slow
@pytest.mark.parametrize(
    "key",
    [
        *(f"config.kubernetes.io/{name}" for name in ("path", "index", "origin", "function")),
        *(f"internal.config.kubernetes.io/{name}" for name in ("path", "index", "id", "seqindent")),
        "internal.config.kubernetes.io/annotations-migration-resource-id",
        "alpha.config.kubernetes.io/transformations",
        "config.k8s.io/id",
    ],
)
def test_annotations_that_track_a_source_are_dropped_as_by_kubectl(key, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    expected = write_annotated(key, "1", tmp_path)
    assert build(tmp_path) == expected


@pytest.mark.parametrize(("name", "value"), [("needsHashSuffix", "enabled"), ("generatorBehavior", "create")])
def test_an_annotation_that_instructs_kustomize_is_not_ignored(name, value, tmp_path, monkeypatch):
    expected = write_annotated(f"internal.config.kubernetes.io/{name}", value, tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(KustomizeError, match=f"ConfigMap a: the annotation .*/{name} needs kustomize or kubectl"):
        build(tmp_path)
    monkeypatch.setenv("PATH", str(KUBECTL.parent))
    assert build(tmp_path) == expected


def test_an_installed_kubectl_decides_what_knarr_refuses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inside_json = "replacements: [{sourceValue: b, targets: [{select: {name: a}, fieldPaths: [data.json.key]}]}]"
    config_map = """{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {json: '{"key": "a"}'}}"""
    write(f"resources: [a.yaml]\n{inside_json}\n## a.yaml\n{config_map}", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(KustomizeError, match="unable to find field"):
        build(tmp_path)
    monkeypatch.setenv("PATH", str(KUBECTL.parent))
    assert build(tmp_path) == subprocess.check_output([KUBECTL, "kustomize", tmp_path], text=True, timeout=60)
    write("resource: [a.yaml]", tmp_path)
    with pytest.raises(KustomizeError, match=r"unknown field, did you mean resources\?$"):
        build(tmp_path)


@pytest.mark.parametrize("field", ["resources: [a.yaml]", "patches: [{path: a.yaml}]"])
def test_kubectl_gets_no_file_with_excessive_aliasing(
    field: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    aliases = "".join(f"a{level + 1}: &a{level + 1} [*a{level}, *a{level}]\n" for level in range(32))
    write(f"{field}\n## a.yaml\na0: &a0 a\n{aliases}## kubectl\n#!/bin/sh\n", tmp_path)
    (tmp_path / "kubectl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(CtlError, match="excessive aliasing"):
        build(tmp_path)


@pytest.mark.slow
def test_the_cost_is_linear_in_the_number_of_apps(tmp_path: Path) -> None:
    def count_calls(apps: int) -> int:
        top = tmp_path / str(apps)
        top.mkdir()
        pod = "{containers: [{name: c, image: box, envFrom: [{configMapRef: {name: a%d}}]}]}"
        names = [f"a{number}" for number in range(apps)]
        change = '[{"op": "add", "path": "/spec/paused", "value": true}]'
        settings = {
            "resources": ["all.yaml"],
            "namePrefix": "p-",
            "namespace": "x",
            "configMapGenerator": [{"name": name} for name in names],
            "patches": [{"target": {"name": name, "kind": "Deployment"}, "patch": change} for name in names],
            "replicas": [{"name": name, "count": 2} for name in names],
        }
        objects = "".join(
            f"---\n{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}},"
            f" spec: {{template: {{spec: {pod % number}}}}}}}\n"
            for number, name in enumerate(names)
        )
        write(f"{json.dumps(settings)}\n## all.yaml\n{objects}", top)
        profile = cProfile.Profile()
        profile.runcall(build, top)
        return sum(entry.callcount for entry in profile.getstats())

    count_calls(1)  # fills the caches
    assert count_calls(160) < 4.4 * count_calls(40)


def test_files_may_be_at_urls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    (tmp_path / "there").mkdir()
    (tmp_path / "there/a.yaml").write_text("{apiVersion: v1, kind: Pod, metadata: {name: a}}")
    handler = partial(SimpleHTTPRequestHandler, directory=str(tmp_path / "there"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as serving:
        thread = Thread(target=serving.serve_forever)
        thread.start()
        write(f"resources: ['http://127.0.0.1:{serving.server_port}/a.yaml']\nnamePrefix: b-\n", tmp_path)
        built = build(tmp_path)
        serving.shutdown()
        thread.join()
    assert built == "apiVersion: v1\nkind: Pod\nmetadata:\n  name: b-a\n"


@pytest.mark.parametrize(
    ("patch", "ports"),
    [
        ("{port: 80, protocol: TCP, name: a}", [("a", 80)]),
        ("{port: 80, protocol: UDP, name: a}", [("a", 80), ("http", 80)]),
        ("{port: 80, protocol: TCP, $patch: delete}", []),
    ],
)
def test_a_port_without_a_protocol_defaults_to_tcp(patch: str, ports: list[tuple[str, int]], tmp_path: Path) -> None:
    head = "apiVersion: v1\nkind: Service\nmetadata: {name: s}\nspec: {ports: "
    files = f"## s.yaml\n{head}[{{port: 80, name: http}}]}}\n## p.yaml\n{head}[{patch}]}}\n"
    write(f"resources: [s.yaml]\npatches: [{{path: p.yaml}}]\n{files}", tmp_path)
    [built] = yaml_documents(build(tmp_path))
    assert [(port["name"], port["port"]) for port in built["spec"]["ports"]] == ports


def test_a_kustomization_may_use_utf_16_and_crlf(tmp_path: Path) -> None:
    write(
        "resources: [one.yaml]\nnamePrefix: é-\n## one.yaml\n{apiVersion: v1, kind: Pod, metadata: {name: a}}", tmp_path
    )
    plain = build(tmp_path)
    for path in tmp_path.glob("*.yaml"):
        path.write_bytes(path.read_text(encoding="utf-8").replace("\n", "\r\n").encode("utf-16"))
    assert build(tmp_path) == plain and "name: é-a" in plain


def test_commands_take_a_kustomization_in_place_of_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write(
        "resources: [one.yaml]\nnamePrefix: a-\n## one.yaml\n{apiVersion: v1, kind: ConfigMap, metadata: {name: b}}",
        tmp_path,
    )
    run(["create", "-k", str(tmp_path), "--dry-run=client", "-o", "name"])
    assert capsys.readouterr().out == "configmap/a-b\n"
    run(["kustomize", str(tmp_path)])
    assert capsys.readouterr().out == build(tmp_path)
    with pytest.raises(CtlError, match="only one of -f or -k can be specified"):
        run(["create", "-k", str(tmp_path), "-f", "x", "--dry-run=client"])
