"""``docker build`` creates the same image on our engine and on dockerd, for generated Dockerfiles and contexts.

KNARR_TEST_BUILDS=SEED:COUNT selects other cases than the sample.
"""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import docker
import pytest
from support import dockerd
from support.builds.differences import for_docker, unexplained
from support.builds.generator import case_of, generate
from support.builds.runner import BUILDX, Runner, prepared

DOCKERD_VERSION = 28
SEED, _, COUNT = os.environ.get("KNARR_TEST_BUILDS", "").partition(":")
RARE = {
    "wildcards": """FROM base
        COPY src/** /one/
        COPY **/*.txt [!a].txt /two/
        COPY --exclude=a.txt [ab].txt /three/
        COPY package*.json /app
        COPY a.txt b.txt /tmp""",
    "owners": """FROM base
        COPY --chown=clerk:staff --chmod=777 src /new/deep
        COPY --chown=app: a.txt /srv/new/
        ADD --chown=3 pkg.tar /srv/unpacked/
        ADD --chmod=o= git://127.0.0.1/repo.git /srv/cloned""",
    "commands": """FROM base
        ARG VERSION=1 # a comment
        RUN (hostname; echo $HOSTNAME; cat) << EOF >/etc/hostname\n$VERSION\nEOF""",
    "read-only": "FROM base\nRUN echo >>/etc/hosts",
    "empty": "FROM scratch AS empty\nFROM scratch\nCOPY --from=empty / /one\nCOPY --from=scratch / /two",
}
"""Dockerfiles that have given other results, and that a small sample is unlikely to have."""
LOST_SNAPSHOT = "failed to prepare extraction snapshot"
"""dockerd's error when it has lost a cached layer. It says nothing about the Dockerfile, so the case is repeated."""
SAMPLE = [*(case_of(name, text) for name, text in RARE.items()), *generate(2, 25)]
CASES = [*SAMPLE, *(pytest.param(case, marks=pytest.mark.long) for case in generate(2, 250)[25:])]
if SEED:
    CASES = generate(int(SEED), int(COUNT))


@pytest.fixture(scope="module")
def runners(make_node, tmp_path_factory):
    """The runners of our engine and of dockerd."""
    version = dockerd.major_version()
    if version is None or not BUILDX.exists():
        pytest.skip("not installed: dockerd and buildx in .venv")
    if version != DOCKERD_VERSION:
        pytest.skip(f"the comparison is for another version of dockerd than {version}")
    with ExitStack() as stack:
        host_pid = stack.enter_context(dockerd.private_host())
        node = stack.enter_context(closing(make_node(prefix=dockerd.enter(host_pid))))
        stack.callback(node.clear)  # it also fails if the engine has logged a traceback
        reference_pid = stack.enter_context(dockerd.private_host())
        # dockerd's older image store treats COPY --link differently.
        reference_host = stack.enter_context(dockerd.running(reference_pid, "--feature=containerd-snapshotter"))
        with docker.APIClient(node.host) as api:
            busybox = b"".join(api.export(api.create_container("busybox", "true")))
        yield [
            stack.enter_context(prepared(host, pid, tmp_path_factory.mktemp("builds"), busybox))
            for host, pid in ((node.host, host_pid), (reference_host, reference_pid))
        ]


@pytest.mark.timeout(300)
@pytest.mark.needs("containerd", "iptables", "git")
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_both_engines_build_the_same_image(runners, case):
    with ThreadPoolExecutor() as pool:
        ours, theirs = pool.map(Runner.run, runners, (case, for_docker(case)))
        if any(LOST_SNAPSHOT in outcome.output for outcome in theirs):
            for runner in runners:
                runner.clear_cache()
            ours, theirs = pool.map(Runner.run, runners, (case, for_docker(case)))
    if case.name in RARE:
        assert ours[0].facts, ours[0].output
    for build, actual, expected in zip(case.builds, ours, theirs, strict=True):
        details = f"{build.dockerfile}\nknarr: {actual.output}\ndockerd: {expected.output}"
        assert unexplained(actual, expected) == {}, details
