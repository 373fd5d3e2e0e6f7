"""``ctl compose config`` reads generated projects as ``docker compose config`` does.

To compare other projects than the sample, set KNARR_TEST_COMPOSE_SEEDS=FIRST-LAST.
"""

import os
from pathlib import Path

import pytest
from support.compose_files.comparison import (
    COMPOSE,
    DELIBERATE,
    deliberate_difference,
    differences,
    run_ours,
    run_reference,
)
from support.compose_files.generator import generate

pytestmark = pytest.mark.needs(str(COMPOSE))
FIRST, _, LAST = os.environ.get("KNARR_TEST_COMPOSE_SEEDS", "").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1) if FIRST else range(2000, 2060)
TOLERANCE = 0.01 if FIRST else 0
"""The share of a larger run that may differ in a way that the comparison does not recognize."""
TEMPLATE = """
services:
  web:
    image: app:${TAG:-1}
    build: ${SOURCE:-.}
    command: serve ${FLAGS:+-v -x} $$HOME
    ports: ["${PORT:-80}:80", "81:81"]
    labels: ["routers.${NAME:?set it}.rule=a", "b=c"]
    volumes: ["${DATA:-./data}:/data"]
    mem_limit: ${MEMORY:-1g}
"""
PATHS_AND_DEFAULTS = """
include: [sub/included.yaml]
services:
  db: {image: db, env_file: ./a.env, volumes: ["./d/:/d", "~/h:/h", "../u:/u", "data:/data"], secrets: [key]}
  web: {build: {args: [HOME, UNSET]}, network_mode: "service:db", environment: [HOME]}
  job: {extends: {file: sub/included.yaml, service: tool}, depends_on: [db]}
volumes: {data: {driver: local, driver_opts: {o: bind, device: ./data}}}
secrets: {key: {file: ./a.env}}
"""
RAW = "services: {web: {build: ./web, image: 'app:${TAG}', volumes: ['./d/:/d'], links: [db]}, db: {image: db}}"


@pytest.mark.timeout(3600)
def test_generated_projects_are_read_alike(tmp_path):
    unexplained = {}
    accepted = 0
    for seed in SEEDS:
        case = generate(seed)
        directory = tmp_path / str(seed) / "shop"
        case.write(directory)
        environment = case.environment | {"HOME": str(tmp_path)}
        reference = run_reference(directory, case.arguments, environment)
        ours = run_ours(directory, case.arguments, environment)
        accepted += not reference.code
        source = "".join(case.files.values())
        if (found := differences(ours, reference)) and not deliberate_difference(ours, reference, source):
            unexplained[seed] = found
    print(f"Of {len(SEEDS)} projects, Compose accepts {accepted}, and {len(unexplained)} differ: {unexplained}")
    assert len(unexplained) <= TOLERANCE * len(SEEDS), unexplained
    assert accepted >= len(SEEDS) // 3


def test_the_manual_lists_each_deliberate_difference():
    manual = " ".join((Path(__file__).parents[3] / "docs/run/compose.md").read_text().split())
    assert [phrase for phrase in DELIBERATE if phrase not in manual] == []


def test_a_project_that_is_printed_without_interpolation_keeps_its_meaning(tmp_path):
    (tmp_path / "compose.yaml").write_text(TEMPLATE)
    assert run_ours(tmp_path, ["config", "--no-interpolate", "-o", "merged.yaml"], {}).code == 0
    environment = {"HOME": str(tmp_path), "NAME": "shop", "FLAGS": "1", "PORT": "8080", "DATA": "/srv"}
    original = run_reference(tmp_path, ["config"], environment)
    assert original.code == 0
    assert differences(run_reference(tmp_path, ["-f", "merged.yaml", "config"], environment), original) == []


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ("--variables --format=json", TEMPLATE),
        ("--variables --format=yaml", TEMPLATE),
        ("--no-consistency", "services: {web: {volumes: ['data:/data']}}"),
        ("--no-env-resolution", "services: {web: {image: app, env_file: a.env}}"),
        ("--no-path-resolution", PATHS_AND_DEFAULTS),
        ("--no-normalize", PATHS_AND_DEFAULTS),
        ("--format=json --no-path-resolution --no-normalize", PATHS_AND_DEFAULTS),
        ("--format=json --no-path-resolution --no-normalize --no-interpolate", RAW),
    ],
    ids=lambda value: value if value.startswith("--") else "",
)
def test_the_flags_of_config_have_the_same_effect(tmp_path, flags, text):
    (tmp_path / "compose.yaml").write_text(text)
    (tmp_path / "a.env").write_text("A=b\n")
    (tmp_path / "sub").mkdir()
    (tmp_path / "sub/included.yaml").write_text("services: {tool: {build: ./tool, volumes: ['./v:/v', '~/h:/h']}}")
    arguments = (tmp_path, ["config", *flags.split()], {"HOME": str(tmp_path)})
    reference = run_reference(*arguments)
    assert reference.code == 0, reference.stderr
    assert differences(run_ours(*arguments), reference) == []
