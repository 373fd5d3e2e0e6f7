"""Generated sequences of everyday docker commands have the same effect on our engine and on dockerd.

KNARR_TEST_COMMANDS=SEED:COUNT selects other sequences than the sample.
"""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import docker
import pytest
from support import dockerd
from support.command_sequences.differences import DIVERGENCES, DOCUMENTED, WITH_PTRACE, unexplained
from support.command_sequences.generator import generate
from support.command_sequences.runner import Runner
from support.ptrace import USES_PTRACE
from support.seeds import chosen_seed

DOCKERD_VERSION = 28
SEED, _, COUNT = os.environ.get("KNARR_TEST_COMMANDS", "").partition(":")
RARE = [
    "docker import -c 'LABEL tier=db' base.tar app:1",
    "docker network create --internal --subnet 10.77.0.0/24 front",
    "docker run -d --name web -v data:/data:ro --network front --expose 70 --health-cmd true --health-interval 1h "
    "--health-start-period 1h --health-start-interval 300ms app:1 sh /serve.sh 1",
    "docker run --name job --network front base sh -c 'exit 3'",
    "docker ps -q -f since=web; docker ps -aq -f ancestor=base; docker images -q -f since=base",
    "docker top web -o pid,args | sed 's/^[0-9]* *//'",
    "docker exec -u ghost web true",
    "docker exec web nosuch",
    "docker exec -w /no web true",
    "docker exec -w tmp web true",
    "docker diff web",
    "docker cp web:/etc/passwd - | tar t",
    "docker pause web",
    "docker unpause web",
    "docker commit job app:1",
    "docker tag app:1 app:2 && docker save app | docker load -q | sort",
    "docker rmi -f $(docker images -q app:1)",
    "docker network disconnect back job",
    "docker network connect back job",
    "docker network disconnect back job",
    "docker stop web && docker network rm front && docker start job",
]
"""Commands that have differed, and that a small sample is unlikely to have."""
LONG_SAMPLE = generate(chosen_seed(1), 60)[4:]
CASES = [RARE, *generate(1, 4), *(pytest.param(case, marks=pytest.mark.long) for case in LONG_SAMPLE)]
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
        host_pid = stack.enter_context(dockerd.private_host())
        node = stack.enter_context(closing(make_node(prefix=dockerd.enter(host_pid))))
        stack.callback(node.clear)
        reference_pid = stack.enter_context(dockerd.private_host())
        reference_host = stack.enter_context(dockerd.running(reference_pid))
        with docker.APIClient(node.host) as api:
            busybox = b"".join(api.export(api.create_container("busybox", "true")))
        yield [
            stack.enter_context(closing(Runner(host, tmp_path_factory.mktemp("files"), busybox)))
            for host in (node.host, reference_host)
        ]


@pytest.mark.timeout(300)
@pytest.mark.needs("docker", "containerd", "iptables", "ps")
@pytest.mark.parametrize("commands", CASES)
def test_both_engines_have_the_same_outputs_and_states(runners, commands):
    with ThreadPoolExecutor() as pool:
        actual, expected = pool.map(lambda runner: runner.run(commands), runners)
    known = DOCUMENTED | WITH_PTRACE if USES_PTRACE else DOCUMENTED
    assert [*unexplained(commands, actual, expected, known)] == [], "\n".join(commands)


def test_the_comparison_ignores_only_documented_differences():
    page = (Path(__file__).parents[3] / "docs/reference/differences.md").read_text()
    section = " ".join(page.partition("\n## Other docker commands\n")[2].partition("\n## ")[0].split())
    assert [words for words in (*DOCUMENTED, *DIVERGENCES) if words not in section] == []
