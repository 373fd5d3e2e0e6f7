"""The constraints files pin everything that the Makefile installs, within the ranges of pyproject.toml."""

import runpy
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
TOOL = runpy.run_path(str(ROOT / "tools/refresh_constraints.py"))
PYTHONS = [name.split()[-1] for name in TOOL["PROJECT"]["classifiers"] if ":: Python :: 3." in name]


def applying_to(python, lines):
    """Parse the lines, which fails for an option such as --index-url, and keep those whose marker selects a Python."""
    environment = {"python_version": python, "python_full_version": f"{python}.0"}
    requirements = [Requirement(line) for line in lines if not line.startswith("#")]
    return [entry for entry in requirements if not entry.marker or entry.marker.evaluate(environment)]


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("file", TOOL["REQUIREMENTS"])
def test_each_requirement_has_one_pin_within_its_range(file, python):
    text = (ROOT / file).read_text()
    assert "://" not in text
    pins = applying_to(python, text.splitlines())
    for requirement in applying_to(python, TOOL["REQUIREMENTS"][file]):
        name = canonicalize_name(requirement.name)
        versions = [str(pin.specifier).removeprefix("==") for pin in pins if pin.name == name]
        assert len(versions) == 1 and versions[0] in requirement.specifier, f"run make constraints for {requirement}"
