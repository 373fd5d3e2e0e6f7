"""Fields and their descriptions in ``ctl explain``."""

from collections.abc import Callable
from pathlib import Path

import pytest

from knarr.ctl.kubectl.read.explain import _schema_lines
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run


@pytest.fixture
def explain(capfd: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., str]:
    """The output of the command, without a cluster."""
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path))

    def output(*args: str) -> str:
        run(["explain", *args])
        return capfd.readouterr().out

    return output


def test_a_field_is_shown_with_its_description_that_of_its_type_and_its_fields(explain: Callable[..., str]) -> None:
    head, description, fields = explain("deploy.spec.strategy").split("\n\n")[1:]
    assert head == "FIELD: strategy <DeploymentStrategy>"
    assert description.startswith("DESCRIPTION:\n    How new pods replace the old ones.")
    assert "In knarr, " in explain("pod.spec.securityContext.fsGroup")
    assert description.endswith(".\n    How a deployment replaces its pods.")
    assert "\n  type\t<string>\n  enum: Recreate, RollingUpdate\n    RollingUpdate (the default) replaces" in fields
    assert "\n  selector\t<LabelSelector> -required-\n" in explain("deploy.spec")


@pytest.mark.parametrize(
    ("path", "type_"),
    [
        ("pod.spec.containers", "[]Container"),
        ("pod.spec.containers.resources.limits", "map[string]Quantity"),
        ("pod.metadata.creationTimestamp", "string"),
        ("svc.spec.ports.targetPort", "IntOrString"),
        ("pod.kind", "string"),
    ],
)
def test_types_are_named_as_kubectl_names_them(explain: Callable[..., str], path: str, type_: str) -> None:
    assert f" <{type_}>\n\nDESCRIPTION:" in explain(path)


def test_a_recursive_listing_has_only_names_and_ends_at_a_cycle(explain: Callable[..., str]) -> None:
    lines = explain("crd.spec.versions.schema", "--recursive").partition("FIELDS:\n")[2].splitlines()
    assert all("\t<" in line or line.lstrip().startswith("enum: ") for line in lines)
    assert lines.count("    not\t<JSONSchemaProps>") == sum("not\t" in line for line in lines) == 1


def test_an_unknown_field_names_the_known_ones(explain: Callable[..., str]) -> None:
    with pytest.raises(CtlError, match=r"does not exist in deploy\.spec\.strategy; it has: rollingUpdate, type"):
        explain("deploy.spec.strategy.kind")


def test_every_line_of_a_description_is_indented() -> None:
    text = "The time " + "and the time " * 8 + "\n\nUnits: https://example.com/a-very-long-address"
    schema = {"type": "object", "properties": {"duration": {"type": "string", "description": text}}}
    head, *lines = _schema_lines(schema, False, 1)
    assert head == "  duration\t<string>"
    assert all(line.startswith("    ") and len(line) <= 80 for line in lines)
    assert [line.strip() for line in lines[2:]] == ["", "Units: https://example.com/a-very-long-address"]
