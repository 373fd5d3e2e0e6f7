"""Runs the other tests of this directory against an engine that has no namespaces, and uses ptrace instead.

A test that cannot pass with ptrace has the marker ``fails_with_ptrace``, which makes it a strict expected failure.
"""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

import pytest
from support import ptrace

COUNTS = {
    "build": (19, 0),
    "buildkit": (25, 0),
    "cgroups": (0, 13),
    "command_sequences": (6, 0),
    "compose": (65, 0),
    "compose_messages": (9, 0),
    "compose_sequences": (2, 0),
    "containers": (17, 1),
    "crashes": (5, 0),
    "docker_templates": (65, 0),
    "emulated_limits": (5, 1),
    "files": (6, 0),
    "health": (3, 0),
    "images": (16, 0),
    "inspect_and_filters": (7, 1),
    "isolation": (1, 3),
    "limits": (5, 0),
    "namespaces": (6, 3),
    "networks": (3, 18),
    "records": (7, 1),
    "run_options": (32, 0),
    "service": (21, 1),
    "streams": (19, 1),
    "system": (5, 0),
    "versions": (13, 1),
    "volumes": (6, 3),
}
"""For each file, how many tests must pass at least, and how many may be expected failures at most."""
SAMPLE = ("containers", "files", "health", "streams")
FILES = sorted(path.stem.removeprefix("test_") for path in Path(__file__).parent.glob("test_*.py"))
OTHERS = [name for name in FILES if name not in (*SAMPLE, "generated_builds", "without_namespaces")]
"""The generated builds are left out, because they already include an engine with ptrace."""


def outcome_of(case: ElementTree.Element) -> str:
    """Classify a test in a JUnit report that has no failures."""
    if (skipped := case.find("skipped")) is None:
        return "passed"
    return "expected failure" if skipped.get("type") == "pytest.xfail" else "skipped"


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", [*SAMPLE, *(pytest.param(name, marks=pytest.mark.long) for name in OTHERS)])
def test_the_engine_behaves_the_same(name, tmp_path):
    # In the other files, the long tests only repeat a test with more inputs, or start no node of this directory.
    selection = ["-m", "" if name == "compose" else "not long", f"test_{name}.py"]
    report = tmp_path / "report.xml"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--junitxml={report}", *selection]
    environment = {**os.environ, ptrace.VARIABLE: "ptrace"}
    result = subprocess.run(command, cwd=Path(__file__).parent, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr

    counts = Counter(map(outcome_of, ElementTree.parse(report).iter("testcase")))
    passes_min, failures_max = COUNTS[name]
    assert counts["passed"] + counts["skipped"] >= passes_min, result.stdout
    assert counts["expected failure"] <= failures_max, result.stdout
    if counts["passed"] < passes_min:
        pytest.skip(f"only {counts['passed']} of {passes_min} tests could run:\n{result.stdout}")
