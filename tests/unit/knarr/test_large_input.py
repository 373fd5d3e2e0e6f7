"""Very long numbers, and texts that expand, give the error or the result that they give in Go, but no traceback."""

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.formats import jsonpath
from knarr.control.controllers.workloads.ownership import scaled_value
from knarr.control.kubelet.decisions.env import ConfigError, Sources, environment, expander
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.printing import go_template
from knarr.formats import units
from knarr.protos.k8s import core_v1_pb2 as core

NINES = "9" * 5000
NOT_NUMBERS = [pytest.param(NINES, id="5000 digits"), "9" * 20, "²", "٣"]


@pytest.mark.parametrize("text", NOT_NUMBERS)
def test_a_number_has_ascii_digits_and_fits_into_64_bits(text: str) -> None:
    assert not units.is_number(text)
    with pytest.raises(ValueError, match="is not a duration"):
        units.duration_s(f"{text}s")
    with pytest.raises(ValueError, match="a size"):
        units.parse_size(f"{text}m")
    for template in ("{%s}", "{.a[%s]}", "{.a[::%s]}", "{.a[?(@>%s)]}"):
        with pytest.raises(jsonpath.JSONPathError):
            jsonpath.render(template % text, {"a": [1]})
    for template in ("{{%s}}", "{{1e%s}}", '{{pad "a" %s 0}}', '{{printf "%%*d" %s 1}}'):
        with pytest.raises(CtlError, match="template: "):
            go_template.render(template % text, {})


def test_durations_have_the_range_that_they_have_in_go() -> None:
    assert units.parse_duration("2562047h47m16.854775807s") == 2**63 - 1
    assert units.parse_duration("-2562047h47m16.854775808s") == -(2**63)
    with pytest.raises(ValueError, match="at most 2562047h"):
        units.parse_duration("2562047h47m16.854775808s")


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("a%9999999999db", "a%!(NOVERB)%!(EXTRA int=1)"),
        ("%.9999999999d", "%!(NOVERB)%!(EXTRA int=1)"),
        ("%10000010d", "%!(NOVERB)%!(EXTRA int=1)"),
        pytest.param(f"%[{NINES}]d", "%!d(BADINDEX)", id="long index"),
        ("%٣d", "%!٣(int=1)d"),
    ],
)
def test_printf_treats_large_widths_as_go_does(form: str, expected: str) -> None:
    assert go_template.render(f'{{{{printf "{form}" 1}}}}', {}) == expected


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{{range 9999999999}}{{end}}", "runs more than 1,000 blocks"),
        ('{{$a := "a"}}{{range 99}}{{$a = print $a $a}}{{end}}', "print: its arguments are longer"),
        ("{{range 99}}" + "a" * 99 + "{{end}}", "the output is longer"),
        ('{{pad "a" 9999999999 0}}', "the padding may be at most"),
    ],
)
def test_a_template_cannot_grow_without_end(template: str, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(go_template, "BLOCKS_MAX", 1000)
    monkeypatch.setattr(go_template, "TEXT_MAX", 1000)
    with pytest.raises(CtlError, match=message):
        go_template.render(template, {})


def test_jsonpath_cannot_grow_without_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jsonpath, "RESULTS_MAX", 1000)
    with pytest.raises(jsonpath.JSONPathError, match="more than 1,000 results"):
        jsonpath.render("{" + ".. " * 30 + "}", [[[[[[[[[[1]]]]]]]]]])
    with pytest.raises(jsonpath.JSONPathError, match="nested more than 100 levels"):
        jsonpath.render("{range @}" * 10_000, {})


def test_a_huge_percentage_stays_within_32_bits() -> None:
    spec = {"strategy": {"rollingUpdate": {"maxSurge": f"{NINES}%"}}}
    deployment = from_json({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec})
    assert scaled_value(deployment.spec.strategy.rollingUpdate.maxSurge, 3) == 2**31 - 1
    assert units.saturated_int("0" * 5000 + "25") == 25


def test_references_in_a_pod_cannot_multiply() -> None:
    spec = core.Container(env=[core.EnvVar(name="V0", value="0123456789")])
    for level in range(5):
        spec.env.add(name=f"V{level + 1}", value=f"$(V{level})" * 10)
    variables = environment(core.Pod(), spec, Sources())
    assert len(variables["V5"]) == 10**6
    with pytest.raises(ConfigError, match="more than 8 MiB"):
        [*map(expander(variables), ["$(V5)"] * 9)]  # the words of a command share the limit
    spec.env.add(name="V6", value="$(V5)" * 10)
    with pytest.raises(ConfigError, match=r"more than 8 MiB, at \$\(V5\)"):
        environment(core.Pod(), spec, Sources())
