"""Each kind of YAML file means to knarr what it means to its own program, in generated spellings."""

import codecs
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest
from support.seeds import chosen_seeds
from support.yaml_spellings import SCALARS, TEXTS, any_data, spell

from knarr.control.api.codec import yaml_documents
from knarr.control.client.config import read_config
from knarr.ctl.client import kubeconfig
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.kind import config as kind_config
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize.build import build
from knarr.ctl.projects.compose import loader

KUBECTL = Path(sys.executable).with_name("kubectl")
COMPOSE = Path(os.environ.get("KNARR_TEST_PLUGINS", "/usr/libexec/docker/cli-plugins"), "docker-compose")
SEEDS = [*range(8), *(pytest.param(seed, marks=pytest.mark.long) for seed in chosen_seeds(range(8, 100)))]

pytestmark = pytest.mark.parametrize("seed", SEEDS)


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120, **options)


def output_of(*command):
    result = run(*command)
    assert result.returncode == 0, result.stderr
    return result.stdout


def revisions(rng):
    """Objects of a kind that holds any data."""
    header = {"apiVersion": "apps/v1", "kind": "ControllerRevision"}
    return [{**header, "metadata": {"name": name}, "data": any_data(rng)} for name in "abcdef"]


def test_manifests_are_read_as_by_kubectl(seed, tmp_path):
    rng = Random(seed)
    objects = revisions(rng)
    objects[-1]["data"]["last"] = "a block\nthat may end the file\n"
    file = tmp_path / "app.yaml"
    file.write_bytes(spell(rng, *objects, repeats_keys=True))
    printed = output_of(KUBECTL, "label", "--local", "-f", file, "a=b", "-o", "json")
    expected = [obj["data"] for obj in yaml_documents(printed)]
    assert [manifest.document["data"] for manifest in read_manifests([str(file)])] == expected


def test_a_kubeconfig_is_read_and_changed_as_by_kubectl(seed, tmp_path):
    rng = Random(seed)
    extensions = [{"name": name, "extension": any_data(rng)} for name in "abc"]
    contexts = [{"name": "a", "context": {"extensions": extensions}}]
    file = tmp_path / "config"
    file.write_bytes(spell(rng, {"apiVersion": "v1", "kind": "Config", "contexts": contexts}, repeats_keys=True))

    def view():
        return json.loads(output_of(KUBECTL, "--kubeconfig", file, "config", "view", "-o", "json"))

    before = view()
    assert read_config(file)["contexts"][0]["context"]["extensions"] == before["contexts"][0]["context"]["extensions"]
    kubeconfig.change(file, lambda config: config.update({"current-context": "a"}))
    assert view() == {**before, "current-context": "a"}


def test_a_kustomization_is_read_as_by_kubectl(seed, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))  # or kubectl would build what knarr refuses
    rng = Random(seed)
    settings = {"resources": ["app.yaml"], "commonAnnotations": {key: rng.choice(TEXTS) for key in "abcd"}}
    (tmp_path / "kustomization.yaml").write_bytes(spell(rng, settings, repeats_keys=True))
    (tmp_path / "app.yaml").write_bytes(spell(rng, {**revisions(rng)[0], "data": {"all": revisions(rng)}}))
    assert yaml_documents(build(tmp_path)) == yaml_documents(output_of(KUBECTL, "kustomize", tmp_path))


@pytest.mark.needs("helm")
def test_the_files_of_a_chart_are_read_as_by_helm(seed, tmp_path):
    rng = Random(seed)
    annotations = {key: rng.choice(TEXTS) for key in "abcd"}
    chart = {"apiVersion": "v2", "name": "web", "version": "1.0.0", "annotations": annotations}
    (tmp_path / "Chart.yaml").write_bytes(spell(rng, chart, repeats_keys=True))
    content = spell(rng, {"all": revisions(rng)}, repeats_keys=True)
    if content.startswith(codecs.BOM_UTF16):  # helm reads values by lines of bytes, which breaks UTF-16
        content = content.decode("utf-16").encode()
    (tmp_path / "values.yaml").write_bytes(content)
    (tmp_path / "templates").mkdir()
    (tmp_path / "templates/all.yaml").write_text("read: {{ toJson (list .Chart.Annotations .Values) }}")
    expected = json.loads(output_of("helm", "template", tmp_path).partition("read: ")[2])
    [chart], [values] = (yaml_documents(read_text(tmp_path / name), []) for name in ("Chart.yaml", "values.yaml"))
    assert [chart["annotations"], values] == expected


@pytest.mark.needs(str(COMPOSE))
def test_a_compose_file_is_read_as_by_compose(seed, tmp_path):
    rng = Random(seed)
    services = {
        name: {"environment": {key: rng.choice(SCALARS + TEXTS) for key in "ABCDEF"}, "image": "web"} for name in "abcd"
    }
    file = tmp_path / "compose.yaml"
    file.write_bytes(spell(rng, {"name": "shop", "services": services}, repeats_keys=seed % 4 == 0))
    reference = run(COMPOSE, "-f", file, "config", "--format=json")
    if "already defined" in reference.stderr:
        with pytest.raises(CtlError, match="duplicate field"):
            loader.load(loader.Options(), tmp_path, {}, print)
        return
    assert reference.returncode == 0, reference.stderr
    project = loader.load(loader.Options(), tmp_path, {}, print)
    for name, service in json.loads(reference.stdout)["services"].items():
        assert project.services[name]["environment"] == service["environment"]


@pytest.mark.needs("kind")
def test_a_configuration_is_read_as_by_kind(seed, tmp_path):
    """The roles are invalid, so that kind prints what it has read. Its docker is a script without containers."""
    (tmp_path / "docker").write_text("""#!/bin/sh\ncase $1 in -v) echo Docker version 28.0.0;; info) echo {};; esac""")
    (tmp_path / "docker").chmod(0o755)
    rng = Random(seed)
    nodes = [{"image": "node", "role": role} for role in rng.sample(SCALARS + TEXTS[:3], 12)]
    settings = {"kind": "Cluster", "apiVersion": kind_config.API_VERSION, "nodes": nodes}
    file = tmp_path / "kind.yaml"
    file.write_bytes(spell(rng, settings, repeats_keys=seed % 4 == 0))
    environment = {"PATH": str(tmp_path), "HOME": str(tmp_path)}
    reference = run(shutil.which("kind"), "create", "cluster", "--config", file, env=environment).stderr
    if "already defined" in reference:
        with pytest.raises(CtlError, match="duplicate field"):
            kind_config.parse(read_text(file), print)
        return
    roles = re.findall(r'"([^"]*)" is not a valid node role', reference)
    assert [node.role for node in kind_config.parse(read_text(file), print).nodes] == roles, reference
