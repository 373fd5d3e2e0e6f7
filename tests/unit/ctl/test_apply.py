"""The patches of client-side apply, and the flags of kubectl's commands that select a path or have no effect."""

import json
from typing import Any

import pytest

from knarr.control.api.errors import BadRequest
from knarr.control.api.kinds import by_message
from knarr.control.api.serialization.documents import Manifest, parse_manifests
from knarr.control.apiserver.objects.patching import apply_patch
from knarr.control.commands.apply import LAST_APPLIED, create_patch, set_last_applied
from knarr.ctl.client.context import Context
from knarr.ctl.kubectl.fastpath.client import uses_only
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT, run


def manifest_of(kind: str, spec: str, version: str = "v1") -> Manifest:
    return parse_manifests(f"apiVersion: {version}\nkind: {kind}\nmetadata: {{name: x}}\nspec: {spec}", [])[0]


def create_live(manifest: Manifest) -> Any:
    live = type(manifest.obj)()
    live.CopyFrom(manifest.obj)
    set_last_applied(live, manifest.document)
    return live


def apply_manifest(manifest: Manifest, live: Any) -> Any:
    patch, patch_type = create_patch(manifest, live)
    return apply_patch(by_message(live), live, patch_type, patch)


def test_an_unchanged_manifest_needs_no_patch_despite_defaults() -> None:
    manifest = manifest_of("Service", "{ports: [{port: 80}]}")
    live = create_live(manifest)
    live.spec.ports[0].protocol = "TCP"
    assert create_patch(manifest, live)[0] == {}


def test_list_items_are_removed_only_if_they_were_applied() -> None:
    live = create_live(manifest_of("Pod", "{containers: [{name: a, args: [x]}, {name: b}]}"))
    live.spec.containers.add(name="sidecar")
    containers = apply_manifest(manifest_of("Pod", "{containers: [{name: a}]}"), live).spec.containers
    assert [(container.name, container.args) for container in containers] == [("a", []), ("sidecar", [])]


def test_an_annotation_of_an_earlier_release_without_empty_values_is_understood() -> None:
    live = manifest_of("Pod", "{volumes: [{name: v, emptyDir: {}}, {name: w, emptyDir: {}}]}").obj
    live.metadata.annotations[LAST_APPLIED] = json.dumps({"spec": {"volumes": [{"name": "v"}, {"name": "w"}]}})
    [volume] = apply_manifest(
        manifest := manifest_of("Pod", "{volumes: [{name: v, secret: {secretName: s}}]}"), live
    ).spec.volumes
    assert volume == manifest.obj.spec.volumes[0]


def test_items_with_the_same_merge_key_stay_apart() -> None:
    live = create_live(manifest_of("Service", "{ports: [{port: 53, protocol: UDP}]}"))
    live.spec.ports.add(port=9, protocol="TCP")
    manifest = manifest_of("Service", "{ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]}")
    ports = apply_manifest(manifest, live).spec.ports
    assert [(port.port, port.protocol) for port in ports] == [(53, "UDP"), (53, "TCP"), (9, "TCP")]


def test_the_selector_of_a_disruption_budget_is_replaced() -> None:
    live = create_live(manifest_of("PodDisruptionBudget", "{selector: {matchLabels: {a: b}}}", "policy/v1"))
    manifest = manifest_of("PodDisruptionBudget", "{selector: {matchLabels: {c: d}}}", "policy/v1")
    assert apply_manifest(manifest, live).spec.selector.matchLabels == {"c": "d"}


def test_unknown_fields_are_recorded_but_not_sent() -> None:
    live = create_live(manifest_of("Pod", "{containers: [{name: a}]}"))
    stored = apply_manifest(manifest_of("Pod", "{containers: [{name: a, image: i, imgae: j}]}"), live)
    assert stored.spec.containers[0].image == "i" and "imgae" in stored.metadata.annotations[LAST_APPLIED]


def test_without_overwrite_only_changes_of_other_writers_conflict() -> None:
    live = create_live(manifest_of("Pod", "{hostname: a}"))
    manifest = manifest_of("Pod", "{hostname: b}")
    assert create_patch(manifest, live, overwrite=False)[0]["spec"] == {"hostname": "b"}
    live.spec.hostname = "c"
    with pytest.raises(BadRequest, match=r"--overwrite is false: \.spec\.hostname$"):
        create_patch(manifest, live, overwrite=False)


def test_the_annotation_has_the_text_that_kubectl_writes() -> None:
    [manifest] = parse_manifests("{kind: ConfigMap, apiVersion: v1, data: {a: <&>, 1: ''}, metadata: {name: x}}")
    assert create_live(manifest).metadata.annotations[LAST_APPLIED] == (
        '{"apiVersion":"v1","data":{"1":"","a":"\\u003c\\u0026\\u003e"},"kind":"ConfigMap",'
        '"metadata":{"annotations":{},"name":"x"}}\n'
    )


def test_a_new_option_leaves_the_fast_path() -> None:
    command = cli.Command(cli.option("--known")(cli.option("--new", multiple=True)(lambda: None)))
    assert uses_only(["known"], command, {"known": "x", "new": ()})
    assert not uses_only(["known"], command, {"known": "x", "new": ("y",)})


def test_a_flag_without_effect_is_named_in_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    read(ROOT, ["get", "pods", "--cache-dir=x"], Context)
    assert capsys.readouterr().err == "Warning: --cache-dir has no effect in ctl\n"


@pytest.mark.parametrize("line", ["delete", "create -f x", "replace -f x"])
def test_a_raw_request_is_never_sent_in_a_dry_run(line: str) -> None:
    with pytest.raises(CtlError, match="--dry-run cannot be used with --raw"):
        run(["--server=127.0.0.1:1", *line.split(), "--raw=/x", "--dry-run=server"])
