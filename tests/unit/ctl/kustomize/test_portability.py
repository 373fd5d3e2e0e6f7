"""A build warns if kustomize refuses the same input, or prints something else."""

import subprocess
import sys
from pathlib import Path

import pytest

from knarr.ctl.lib.kustomize.build import build
from knarr.ctl.lib.kustomize.portability import Difference

KUBECTL = Path(sys.executable).with_name("kubectl")
SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n"
BASE = "resources: [web.yaml]\n"
PATCH = BASE + "patches: [{path: file, target: {kind: Service}}]"
RESOURCE = "resources: [file]"
CASES = {
    Difference.PROTOCOL: (PATCH, SERVICE + "spec: {ports: [{port: 80, protocol: TCP, name: http}]}"),
    Difference.MERGE_KEY: (PATCH, SERVICE + "spec: {ports: [{name: http}]}"),
    Difference.DIRECTIVE: (PATCH, SERVICE + "spec: {$patch: remove}"),
    Difference.UNNAMED_PATCH: (PATCH, "spec: {type: NodePort}"),
    Difference.FLOW_PATCH: (PATCH, "[{op: remove, path: /spec}]"),
    Difference.EMPTY_PATCH: (BASE + "patchesStrategicMerge: [file]", ""),
    Difference.JSON_6902: (PATCH.replace("patches", "patchesJson6902"), "- {op: remove, path: /spec}"),
    Difference.KEY_TYPE: (RESOURCE, SERVICE + "spec: {selector: {9000: tcp}}"),
    Difference.DATE: (RESOURCE, SERVICE + "spec: {selector: {release: 2024-05-01}}"),
    Difference.SEPARATOR: (RESOURCE, SERVICE + "--- {apiVersion: v1, kind: Pod, metadata: {name: web}}\n"),
    Difference.ENCODING: ("configMapGenerator: [{name: web, envs: [file]}]", "A=b"),
    Difference.INLINE: ("resources: ['{apiVersion: v1, kind: Pod, metadata: {name: web}}']", ""),
    Difference.DIRECTORY: ("resources: [..]", ""),
    Difference.EMPTY: ("kind: Kustomization", ""),
    Difference.SORT: (BASE + "sortOptions: {}", ""),
    Difference.CLAIM_LABELS: (BASE + "labels: [{pairs: {a: b}, includeVolumeClaimTemplates: true}]", ""),
}


@pytest.mark.slow
@pytest.mark.parametrize("difference", Difference)
def test_a_difference_from_kustomize_causes_one_warning(
    difference: Difference, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))  # or kubectl would build what knarr refuses
    kustomization, content = CASES[difference]
    (top := tmp_path / "overlay").mkdir()
    (tmp_path / "kustomization.yaml").write_text("resources: []")
    (top / "kustomization.yaml").write_text(kustomization)
    (top / "web.yaml").write_text(SERVICE + "spec: {ports: [{port: 80}]}")
    (top / "file").write_text(content, "utf-16" if difference is Difference.ENCODING else "utf-8")
    reference = subprocess.run([KUBECTL, "kustomize", top], capture_output=True, check=False)
    assert (reference.returncode, reference.stdout.decode()) != (0, build(top))
    [warning] = capsys.readouterr().err.splitlines()
    assert warning.startswith("Warning: not portable: ") and difference.value[0] in warning
