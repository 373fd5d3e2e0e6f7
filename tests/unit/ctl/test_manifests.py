"""Reading manifests from directories and URLs."""

import json
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from knarr.control.api.kinds import define
from knarr.ctl.client.objects.manifests import read_objects
from knarr.ctl.lib.errors import CtlError


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Two manifests, one of them in a subdirectory, and a file that is not a manifest."""
    (tmp_path / "below").mkdir()
    for path in ("a.yaml", "below/b.json", "below/c.txt"):
        (tmp_path / path).write_text(f'{{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {{"name": "{path}"}}}}')
    return tmp_path


@pytest.fixture
def server(tree: Path) -> Iterator[str]:
    """The URL at which the manifests are served."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(tree))) as serving:
        thread = Thread(target=serving.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{serving.server_port}"
        serving.shutdown()
        thread.join()


@pytest.mark.parametrize(("recursive", "names"), [(False, ["a.yaml"]), (True, ["a.yaml", "below/b.json"])])
def test_subdirectories_are_read_only_in_recursive_mode(tree: Path, recursive: bool, names: list[str]) -> None:
    assert [obj.metadata.name for obj in read_objects([str(tree)], recursive)] == names


def test_a_manifest_may_be_at_a_url(server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", "127.0.0.1:1")  # the proxy is bypassed for localhost
    [obj] = read_objects([f"{server}/a.yaml"])
    assert obj.metadata.name == "a.yaml"
    with pytest.raises(CtlError, match=f'unable to read URL "{server}/none", server reported 404 .*status code=404'):
        read_objects([f"{server}/none"])


def test_unknown_fields_are_rejected_by_default(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    manifest = tmp_path / "m.yaml"
    manifest.write_text("apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {tipe: x}\n")
    with pytest.raises(CtlError, match=r"spec\.tipe: unknown field"):
        read_objects([str(manifest)])
    assert len(read_objects([str(manifest)], validation="ignore")) == 1
    assert capsys.readouterr().err == ""
    assert len(read_objects([str(manifest)], validation="warn")) == 1
    assert capsys.readouterr().err == 'Warning: unknown field "spec.tipe"\n'


def test_a_kustomization_is_not_a_manifest(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\nresources: [a.yaml]\n"
    (tmp_path / "kustomization.yaml").write_text(text)
    with pytest.raises(CtlError, match=r"kustomization\.yaml is a kustomization: specify its directory with -k"):
        read_objects([str(tmp_path)])
    (tmp_path / "a.yaml").write_text("apiVersion: v1\nkind: Namespace\nmetadata: {name: a}\n")
    assert [obj.metadata.name for obj in read_objects([str(tmp_path)])] == ["a"]
    assert "has a kustomization, which only -k applies" in capsys.readouterr().err


def test_an_unreachable_url_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", "127.0.0.1:1")  # the proxy is bypassed for localhost
    with pytest.raises(CtlError, match=r'^unable to read URL "http://127.0.0.1:1/x": Connection refused$'):
        read_objects(["http://127.0.0.1:1/x"])


def test_a_list_may_define_a_kind_and_use_it(tmp_path: Path) -> None:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    spec = {"group": "list.test", "scope": "Cluster", "names": {"plural": "oars", "kind": "Oar"}, "versions": [version]}
    definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec}
    items = [
        {**definition, "metadata": {"name": "oars.list.test"}},
        {"apiVersion": "list.test/v1", "kind": "Oar", "metadata": {"name": "left"}},
    ]
    (tmp_path / "all.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    try:
        assert [obj.metadata.name for obj in read_objects([str(tmp_path / "all.json")])] == ["oars.list.test", "left"]
    finally:
        define("oars.list.test", ())
