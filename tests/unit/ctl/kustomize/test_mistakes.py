"""A kustomization that is wrong, or that grows without end, is refused with a message that says why."""

from pathlib import Path

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize import files, resource
from knarr.ctl.lib.kustomize.build import build
from knarr.ctl.lib.kustomize.resource import KustomizeError
from knarr.formats import references

MAP = "{apiVersion: v1, kind: ConfigMap, metadata: {name: worker-1}, data: {a: bbbbbbbb}, list: [a]}"
PATCH = "patches: [{target: {name: '%s'}, patch: '%s'}]"
ADD = '[{"op": "add", "path": "%s", "value": %s}]'
REPLACEMENT = (
    "{source: {name: worker-1, fieldPath: data}, targets: [{select: {name: worker-1}, fieldPaths: ['%s'], %s}]}"
)


@pytest.fixture(autouse=True)
def _without_kubectl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))


def build_with(top: Path, settings: str, objects: str = MAP) -> str:
    (top / "map.yaml").write_text(objects)
    (top / "kustomization.yaml").write_text(f"resources: [map.yaml]\n{settings}")
    return build(top)


@pytest.mark.parametrize(("name", "count"), [("worker-[[:digit:]]+", 1), (r"\pL+-\pN\z", 1), ("[[:alpha:]]+", 0)])
def test_a_target_has_the_syntax_of_go(name: str, count: int, tmp_path: Path) -> None:
    assert build_with(tmp_path, PATCH % (name, ADD % ("/patched", 1))).count("patched") == count


@pytest.mark.parametrize(
    ("settings", "objects", "message"),
    [
        (PATCH % (".*", "change.yaml"), MAP, "put its name after 'path:'"),
        (PATCH % (".*", ADD % ("/a", 1)), MAP.replace("-1}", "-1, labels: [a=b]}"), "labels must be a mapping"),
        ("", MAP.replace("-1}", "-1, annotations: [a=b]}"), "annotations must be a mapping"),
        (PATCH % (".*", ADD % ("", 1)), MAP, "needs an object as its value"),
        (PATCH % ("(?!a).*", ADD % ("/a", 1)), MAP, "not a valid regular expression in Go's syntax"),
        (f"replacements: [{REPLACEMENT % ('.', '')}]", MAP, "is not a field path"),
        (f"replacements: [{REPLACEMENT % ('list.[=(]', '')}]", MAP, "not a valid regular expression"),
        (f"replacements: [{REPLACEMENT % ('list.²', '')}]", MAP, "unable to find field"),
        (f"replacements: [{REPLACEMENT % ('list.' + '9' * 5000, '')}]", MAP, "unable to find field"),
        (f"bases: [{'a' * 5000}]", MAP, "File name too long"),
        (f"components: [{'a' * 5000}]", MAP, "is not a directory"),
        ('bases: ["a\\0b"]', MAP, "is not a file name or URL"),
        ('bases: ["http://["]', MAP, "is not a file name or URL"),
    ],
    ids=lambda text: text[:30],
)
def test_a_mistake_is_explained(settings: str, objects: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(KustomizeError, match=message):
        build_with(tmp_path, settings, objects)


@pytest.mark.parametrize(("field", "kind"), [("components", "Component"), ("resources", "Kustomization")])
def test_directories_that_each_include_the_next_twice_are_refused(
    field: str, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "INCLUSIONS_MAX", 20)
    for level in range(26):
        included = f"../d{level + 1}, ../d{level + 1}" if level < 25 else ""
        (tmp_path / f"d{level}").mkdir()
        (tmp_path / f"d{level}/kustomization.yaml").write_text(f"kind: {kind}\n{field}: [{included}]")
    with pytest.raises(CtlError, match="d25 is included more than 20 times") as refusal:
        build(tmp_path / "d0")
    assert not isinstance(refusal.value, KustomizeError)  # or it would be passed to kustomize, which has no limit


@pytest.mark.parametrize(
    "settings",
    [
        "replacements:" + "".join(f"\n- {REPLACEMENT % (f'data.c{n}', 'options: {create: true}')}" for n in range(16)),
        "patches:"
        + "".join(
            f"""\n- {{target: {{name: w.*}}, patch: '[{{"op": "copy", "from": "/data", "path": "/data/c{n}"}}]'}}"""
            for n in range(16)
        ),
    ],
    ids=["replacements", "patches"],
)
def test_an_object_cannot_double_without_end(settings: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "OBJECT_LENGTH_MAX", 10_000)
    with pytest.raises(CtlError, match="ConfigMap worker-1 grows to more than"):
        build_with(tmp_path, settings)


def test_vars_have_a_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(references, "EXPANDED_MAX", 100)
    variable = "vars: [{name: A, objref: {apiVersion: v1, kind: ConfigMap, name: worker-1}}]"
    with pytest.raises(CtlError, match=r"vars: .* references insert more than"):
        build_with(tmp_path, variable, MAP.replace("-1}", f"-1, annotations: {{a: {'$(A)' * 20}}}}}"))
