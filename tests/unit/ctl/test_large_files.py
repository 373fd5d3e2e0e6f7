"""A file that ctl reads into memory has a size limit, and is never read in part."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.pipes import pipe_with

from knarr.ctl.client.objects.manifests import read_objects
from knarr.ctl.kubectl.create.configuration import entries
from knarr.ctl.kubectl.fastpath.files import manifests_of
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run
from knarr.storage.user_files import FileTooLarge, read_file

MANIFEST = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}\n"
FILES = {
    "compose.yaml": "services: {db: {image: box, configs: [seed]}}\nconfigs: {seed: {file: config.json}}",
    "kustomization.yaml": "configMapGenerator: [{name: a, files: [config.json]}]",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "mebibytes"),
    [
        ("compose convert", 1),
        ("compose -f - convert", 4),
        ("kustomize .", 64),
        ("create configmap a --from-file=config.json --dry-run=client -s 127.0.0.1:1", 64),
        ("create secret generic a --from-env-file=/dev/zero --dry-run=client -s 127.0.0.1:1", 64),
        ("apply -f - -s 127.0.0.1:1", 64),
        ("apply -f /dev/zero -s 127.0.0.1:1", 64),
        ("get pods --kubeconfig=config.json", 64),
        ("image logout registry.test", 64),
        ("cri --config=/dev/zero config --list", 64),
    ],
)
def test_a_huge_file_is_refused_in_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, mebibytes: int
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "state"))
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    command = ["prlimit", "--as=1000000000", sys.executable, "-m", "knarr.ctl", *line.split()]
    with (tmp_path / "config.json").open("w+b") as huge:
        huge.truncate(2 << 30)
        result = subprocess.run(command, cwd=tmp_path, stdin=huge, capture_output=True, text=True, timeout=60)
    (tmp_path / "config.json").unlink()
    assert (result.returncode, result.stderr.count("\n")) == (1, 1), result.stderr
    assert f"larger than {mebibytes} MiB" in result.stderr


def test_the_files_of_one_object_have_a_common_limit(tmp_path: Path) -> None:
    for name in "ab":
        (tmp_path / name).write_text("x" * (5 << 20))
    (tmp_path / "kustomization.yaml").write_text("configMapGenerator: [{name: a, files: [a, b]}]")
    with pytest.raises(CtlError, match="with b, the data is larger than 8 MiB"):
        entries((), [str(tmp_path)], ())
    with pytest.raises(CtlError, match="with b, the data is larger than 8 MiB"):
        run(["kustomize", str(tmp_path)])


def test_the_limit_is_inclusive() -> None:
    with pipe_with("1234") as path:
        assert read_file(path, 4) == b"1234"
    with pipe_with("12345") as path, pytest.raises(FileTooLarge):
        read_file(path, 4)


def test_the_fast_path_does_not_truncate_a_file_with_fewer_characters_than_bytes(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(f"{MANIFEST}---\n" * 2000, newline="\r\n")
    assert manifests_of([str(tmp_path / "a.yaml")]) is None


def test_the_fast_path_leaves_a_pipe_to_the_full_path() -> None:
    with pipe_with(f"# CustomResourceDefinition\n{MANIFEST}") as path:
        assert manifests_of([str(path)]) is None
        assert len(read_objects([str(path)])) == 1
