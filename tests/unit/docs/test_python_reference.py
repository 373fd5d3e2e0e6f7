"""The Python API reference agrees with the real objects. These tests share no code with the page's generator."""

import inspect
import pkgutil
import re
from pathlib import Path

import pytest

import knarr
from knarr.protos.k8s.core_v1_pb2 import Pod

PAGE = (Path(__file__).resolve().parents[3] / "docs/reference/python-api.md").read_text()
INTERNAL = {"Cluster.layout", "ApiError.subclasses"}
"""Attributes that have no underscore only because other modules of knarr use them."""


def split(text, level):
    """Return the text before the first heading of a level, and a dict with the text under each such heading."""
    introduction, *parts = re.split(rf"(?m)^{'#' * level} (.*)\n", text)
    return introduction, dict(zip(parts[::2], parts[1::2], strict=True))


SECTIONS = {
    f"{module}.{name}": section
    for module, text in split(PAGE, 2)[1].items()
    for name, section in split(text, 3)[1].items()
}


def check_signature(text, function):
    shown = re.match(r"\n```python\n(async )?\w+\((.*)\)\n", text)
    assert shown, f"{function} has no signature"
    assert bool(shown[1]) == inspect.iscoroutinefunction(function)
    documented = inspect.signature(eval(f"lambda {shown[2]}: None")).parameters
    real = inspect.signature(function).parameters
    assert list(documented) == list(real), function
    for name, parameter in real.items():
        assert documented[name].kind == parameter.kind
        assert documented[name].default in (parameter.default, ...)
    assert set(re.findall(r"(?m)^- `(\w+)`:", text)) <= set(real)


def instantiate(cls, directory):
    samples = {"server": "127.0.0.1:1", "endpoints": ["127.0.0.1:1"], "cls": Pod, "state_dir": directory}
    parameters = list(inspect.signature(cls.__init__).parameters.values())[1:]
    required = {item.name for item in parameters if item.default is item.empty and item.kind < item.VAR_POSITIONAL}
    names = [item.name for item in parameters if item.name in {*required, *samples}]
    return cls(**{name: samples.get(name, "a") for name in names})


def test_every_name_of_the_package_has_a_section():
    assert {f"knarr.{name}" for name in knarr.__all__} <= SECTIONS.keys()


@pytest.mark.parametrize("path", SECTIONS)
async def test_a_section_has_the_real_signatures_and_attributes(path, tmp_path):
    value = pkgutil.resolve_name(path)
    introduction, members = split(SECTIONS[path], 4)
    is_error = inspect.isclass(value) and issubclass(value, Exception)
    if not is_error or "__init__" in vars(value):
        check_signature(introduction, value)
    if not inspect.isclass(value):
        return
    instance = instantiate(value, tmp_path)
    names = {name for name in dir(instance) if not name.startswith("_")}
    if is_error:
        names -= set(dir(instantiate(value.__base__, tmp_path)))
    for title, text in members.items():
        name = title.partition(".")[2]
        names.remove(name)
        assert text.rpartition("```")[2].strip(), f"{title} has no description"
        if inspect.isfunction(method := getattr(value, name, None)) or inspect.ismethod(method):
            check_signature(text, getattr(instance, name))
    # An attribute needs no heading if it is an argument of the constructor, or if the class's description covers it.
    names -= set(re.findall(r"\w+", " ".join(re.findall(r"`+([^`]+)`+", introduction))))
    assert {f"{value.__name__}.{name}" for name in names} <= INTERNAL
    if hasattr(instance, "aclose"):
        await instance.aclose()
