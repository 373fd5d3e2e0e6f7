"""``ctl compose`` and ``docker compose`` have the same effect at each step of generated sequences.

KNARR_TEST_SEQUENCES=FIRST-LAST selects other sequences than the sample. docker compose uses our engine too, unless
KNARR_TEST_DOCKERD is the socket of a dockerd on this host.
"""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import docker
import pytest
from support import preloaded
from support.compose_sequences.differences import DOCUMENTED, Outcome
from support.compose_sequences.generator import Step, generate
from support.compose_sequences.runner import Runner, import_images
from support.waiting import TIMEOUT_FACTOR

SAMPLE = (435, pytest.param(3, marks=pytest.mark.long), pytest.param(4, marks=pytest.mark.long))
"""Seeds whose results do not depend on timing, as they would if a service crashed during ``--wait``."""
FIRST, _, LAST = os.environ.get("KNARR_TEST_SEQUENCES", "").partition("-")
SEEDS = range(int(FIRST), int(LAST or FIRST) + 1) if FIRST else SAMPLE
DOCKERD = os.environ.get("KNARR_TEST_DOCKERD")
COMPOSE = Path(os.environ.get("KNARR_TEST_PLUGINS", ""), "docker-compose")
TIMEOUT_S = 90 * TIMEOUT_FACTOR


@pytest.fixture(scope="module")
def isolated_node(make_node):
    """A node without a route out, so that lookups of unknown names do not leave the host."""
    if not COMPOSE.exists():
        pytest.skip("needs docker compose; KNARR_TEST_PLUGINS names a directory with docker-compose")
    command = ["unshare", "--net", "sh", "-c", "busybox ip link set lo up; echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
        keeper.stdout.readline()
        with closing(make_node(netns=Path(f"/proc/{keeper.pid}/ns/net"))) as node:
            yield node
            node.clear()


@pytest.fixture(scope="module")
def programs(isolated_node):
    """The engine's client and the Compose program: ours, then the reference."""
    node = isolated_node
    host = f"unix://{DOCKERD}" if DOCKERD else node.host

    def ours(words, directory):
        ctl = ["knarr.ctl", f"--runtime-endpoint={node.endpoint}", f"--state-dir={node.state_dir}"]
        return preloaded.run([*ctl, "compose", *words], cwd=directory, timeout=TIMEOUT_S)

    def reference(words, directory):
        options = {"cwd": directory, "env": {**os.environ, "DOCKER_HOST": host, "DOCKER_BUILDKIT": "0"}}
        return subprocess.run([COMPOSE, *words], input="", capture_output=True, text=True, timeout=TIMEOUT_S, **options)

    with docker.APIClient(node.host, "1.45") as api, docker.APIClient(host, "1.45") as reference_api:
        api.trust_env = reference_api.trust_env = False  # looking for proxies is most of the cost of a request
        root = b"".join(api.export(api.create_container("busybox", "true")))
        for engine in (api, reference_api) if DOCKERD else (api,):
            import_images(engine, root)
        yield (api, ours), (reference_api, reference)


def run_step(runners: tuple[Runner, Runner], number: int, step: Step) -> tuple[Outcome, str]:
    """Return the outcome, and the documented difference that explains it, if any."""
    with ThreadPoolExecutor() as pool:
        results = [*pool.map(lambda runner: runner.run(number, step), runners)]
        for patience_s in (0.05, 0.5, 3 * TIMEOUT_FACTOR):  # a slow response looks like a dropped request
            outcome = Outcome(step, runners[0].output, *results, *pool.map(Runner.observe, runners, [patience_s] * 2))
            if not outcome.differences:
                break
            for words, applies in DOCUMENTED.items():
                if applies(outcome):
                    return outcome, words
    return outcome, ""


def describe(steps: list[Step], outcome: Outcome) -> str:
    lines = [json.dumps(steps[0].file)]
    for step in steps:
        lines += [*(f"  edit: {edit}" for edit in step.edits), f"$ {' '.join(step.words)}"]
    lines += [f"{key}: {actual}, expected {expected}" for key, (actual, expected) in outcome.differences.items()]
    return "\n".join([*lines, "ctl compose:", outcome.result.stderr, "docker compose:", outcome.expected_result.stderr])


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
def test_both_programs_have_the_same_effect(programs, tmp_path, record_property, seed):
    steps = generate(seed)
    with (
        closing(Runner(*programs[0], tmp_path / f"ours{seed}")) as ours,
        closing(Runner(*programs[1], tmp_path / f"reference{seed}")) as reference,
    ):
        for number, step in enumerate(steps):
            outcome, documented = run_step((ours, reference), number, step)
            assert "Traceback" not in outcome.result.stderr
            if documented:  # the remaining steps need equal states
                record_property("documented difference", documented)
                ours.clear()
                reference.clear()
            elif outcome.differences:
                pytest.fail(describe(steps[: number + 1], outcome), pytrace=False)


def test_the_guide_has_each_accepted_difference():
    guide = " ".join((Path(__file__).parents[3] / "docs/reference/differences.md").read_text().split())
    assert [words for words in DOCUMENTED if words not in guide] == []
