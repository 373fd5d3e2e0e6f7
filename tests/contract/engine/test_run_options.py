"""``docker run`` has the same effect on our engine and on dockerd, for generated options.

KNARR_TEST_RUN_OPTIONS=SEED:COUNT selects other cases than the sample.
"""

import os
import secrets
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import docker
import pytest
from support import dockerd
from support.ptrace import USES_PTRACE
from support.run_options.differences import DOCUMENTED, unexplained
from support.run_options.generator import generate
from support.run_options.ptrace import WITH_PTRACE
from support.run_options.runner import Runner, image_archive
from support.seeds import chosen_seed

from knarr.cri_runtime.cgroups import detect

DOCKERD_VERSION = 28
SEED, _, COUNT = os.environ.get("KNARR_TEST_RUN_OPTIONS", "").partition(":")
RARE = (
    "--network custom --privileged --device /dev/zero:/dev/other",
    "--cap-add SYS_ADMIN --security-opt writable-cgroups=true --cgroupns private --device-cgroup-rule 'c 42:* rmw'",
    "--pid host --ipc host --uts host --cpu-period 50000 --ulimit locks=100 --link neighbor:other",
    "--tmpfs /data/:noatime,relatime --tmpfs /run:strictatime,sync -v named:/srv --workdir /srv/../tmp",
    "--volume $FILES/directory:/etc/passwd",
    "--volume $FILES/file:/srv",
)
"""Combinations that have differed or had unclear errors, and that a small sample is unlikely to have."""
SAMPLE = [*map(shlex.split, RARE), *generate(1, 25)]
LONG_SAMPLE = generate(chosen_seed(2), 300)
CASES = [*SAMPLE, *(pytest.param(case, marks=pytest.mark.long) for case in LONG_SAMPLE)]
if SEED:
    CASES = generate(int(SEED), int(COUNT))


@pytest.fixture(scope="module")
def runners(make_node, tmp_path_factory):
    """The runners of our engine and of dockerd."""
    version = dockerd.major_version()
    if version is None:
        pytest.skip("not installed: dockerd in .venv")
    if version != DOCKERD_VERSION:
        pytest.skip(f"the comparison is for another version of dockerd than {version}")
    with ExitStack() as stack:
        cgroup = f"/knarr-test-{secrets.token_hex(4)}"
        stack.callback(detect().remove, cgroup)
        host_pid = stack.enter_context(dockerd.private_host())
        node = stack.enter_context(closing(make_node(prefix=dockerd.enter(host_pid))))
        stack.callback(node.clear)
        reference_pid = stack.enter_context(dockerd.private_host())
        reference_host = stack.enter_context(dockerd.running(reference_pid))
        with docker.APIClient(node.host) as api:
            container = api.create_container("busybox", "true")
            image = image_archive(b"".join(api.export(container)))
            api.remove_container(container)
        runners = []
        for host, pid in ((node.host, host_pid), (reference_host, reference_pid)):
            runner = stack.enter_context(closing(Runner(host, pid, tmp_path_factory.mktemp("files"), cgroup)))
            runner.set_up(image)
            runners.append(runner)
        yield runners


@pytest.mark.timeout(300)
@pytest.mark.needs("docker", "containerd", "iptables")
@pytest.mark.parametrize("options", CASES, ids=shlex.join)
def test_both_engines_have_the_same_outcome(runners, options, record_property):
    with ThreadPoolExecutor() as pool:
        actual, expected = pool.map(lambda runner: runner.run(options), runners)
    record_property("has_run", expected.has_run)
    known = DOCUMENTED | WITH_PTRACE if USES_PTRACE else DOCUMENTED
    assert unexplained(options, actual, expected, known) == {}, (
        f"knarr: {actual.messages}\ndockerd: {expected.messages}"
    )


def test_the_comparison_ignores_only_documented_differences():
    page = (Path(__file__).parents[3] / "docs/reference/differences.md").read_text()
    section = page.partition("\n## docker run\n")[2].partition("\n## ")[0]
    assert [words for words in DOCUMENTED if words not in section] == []
