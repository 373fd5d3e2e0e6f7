"""``docker build`` creates the same image on our engine and on dockerd, for generated Dockerfiles and contexts.

The images are read by containerd and by a second dockerd, which uses overlay2. KNARR_TEST_BUILDS=SEED:COUNT selects
other cases than the sample, and SEED:COUNT:with_one_id delivers all images from that one of ``ACCOUNTS``.
The account ``with_ptrace`` has no namespaces. In CI, it delivers only ``PTRACE_CASES``.
"""

import itertools
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from pprint import pformat

import docker
import pytest
from support import dockerd, retries
from support.builds import files, trees
from support.builds.differences import for_docker, unexplained
from support.builds.generator import Build, case_of, generate, generate_layers
from support.builds.readers import registry, running_readers
from support.builds.runner import BUILDX, ROUTES, Runner, downloads, new_image_name
from support.rootless_host import Computer
from support.seeds import chosen_seed

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.needs("containerd", "iptables", "git", "docker-registry", "skopeo", "setcap", "setfattr", "newuidmap"),
    pytest.mark.needs("su", "gosu"),
]

DOCKERD_VERSION = 28
SEED, COUNT, ACCOUNT, *_ = f"{os.environ.get('KNARR_TEST_BUILDS', '')}::".split(":")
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
RARE_LAYERS = """FROM base
    COPY marked /marked
    RUN chmod u-s /home/web/site/one; chmod g+w /home/web/site/two
    RUN mv /etc/motd /renamed; rm /home/app/.profile"""
LOST_SNAPSHOT = "failed to prepare extraction snapshot"
"""dockerd's error when it has lost a cached layer. It says nothing about the Dockerfile, so the case is repeated."""
ACCOUNTS = ("as_root", "with_subordinate_ids", "with_one_id")
"""The fixtures that run our engine."""
PTRACE_CASES = {5: "tar", 8: "push", 17: "oci"}
"""Generated builds with exported owners, a read-only file in the context, and a changed program with capabilities."""
DELIVERIES_IN_CI = 1 + len(PTRACE_CASES) + len(ROUTES) * len(ACCOUNTS)
TREES_PER_IMAGE = 10
"""Trees share an image, because starting containers takes most of the time."""
RUN_STEPS = 4


def sample(make_rows, in_ci):
    """Return the test parameters that ``make_rows(seed, count)`` generates. All but the first ``in_ci`` are long."""
    if SEED:
        return list(make_rows(int(SEED), int(COUNT)))
    rows = list(make_rows(chosen_seed(2), 250))
    return [*rows[:in_ci], *(pytest.param(*row, marks=pytest.mark.long) for row in rows[in_ci:])]


def dockerfiles(seed, count):
    rare = [] if SEED else [case_of(name, text) for name, text in RARE.items()]
    return zip([*rare, *generate(seed, count)])


def deliveries(seed, count):
    if not SEED:
        yield case_of("rare-layers", RARE_LAYERS), "save", "with_one_id"
        for number, route in PTRACE_CASES.items():
            yield generate_layers(f"layers-7-{number}"), route, "with_ptrace"
    groups = [[ACCOUNT]] if ACCOUNT else [ACCOUNTS, ["with_ptrace"]]  # CI runs only the first group
    combinations = itertools.cycle(pair for accounts in groups for pair in itertools.product(ROUTES, accounts))
    for number, (route, account) in enumerate(itertools.islice(combinations, count)):
        yield generate_layers(f"layers-{seed}-{number}"), route, account


def tree_groups(seed, count):
    return zip((f"{seed}-{first}" for first in range(0, count, TREES_PER_IMAGE)), itertools.cycle(ACCOUNTS))


def name_of(parameter):
    return getattr(parameter, "name", None)


@pytest.fixture(scope="module")
def pushed(tmp_path_factory):
    return tmp_path_factory.mktemp("pushed")


@pytest.fixture(scope="module")
def readers(pushed):
    version = dockerd.major_version()
    if version is None or not BUILDX.exists():
        pytest.skip("not installed: dockerd and buildx in .venv")
    if version != DOCKERD_VERSION:
        pytest.skip(f"the comparison is for another version of dockerd than {version}")
    with running_readers(pushed) as readers:
        yield readers


@pytest.fixture(scope="module")
def private_node(make_node):
    """A node in namespaces of its own, and the pid of a process in them."""
    with dockerd.private_host() as host_pid, closing(make_node(prefix=dockerd.enter(host_pid))) as node:
        yield node, host_pid
        node.clear()  # it also fails if the engine has logged a traceback


@pytest.fixture(scope="module")
def prepared(readers, private_node, pushed, tmp_path_factory):
    """A context manager that gives an engine its base images and servers, and yields its runner."""
    node, _ = private_node
    node.ctl("image", "from-host", "busybox", "setcap", "setfattr", "getfattr", "su", "gosu", "--tag", "programs")
    with docker.APIClient(node.host) as api:
        programs = b"".join(api.export(api.create_container("programs", "true")))
    pam_module = next(Path("/usr/lib").glob("*/security/pam_permit.so"))
    programs = files.archive({files.PAM_MODULE: files.File(pam_module.read_bytes())}, programs)

    @contextmanager
    def prepared(host, host_pid):
        directory = tmp_path_factory.mktemp("builds")
        with (
            downloads(host_pid, directory),
            registry(host_pid, pushed),
            closing(Runner(host, directory, readers, programs)) as runner,
        ):
            yield runner

    return prepared


@pytest.fixture(scope="module")
def buildkit(prepared):
    with (
        dockerd.private_host() as host_pid,
        # dockerd's older image store treats COPY --link differently.
        dockerd.running(host_pid, "--feature=containerd-snapshotter") as host,
        prepared(host, host_pid) as runner,
    ):
        yield runner


@pytest.fixture(scope="module")
def as_root(prepared, private_node):
    node, host_pid = private_node
    with prepared(node.host, host_pid) as runner:
        yield runner


@pytest.fixture(scope="module")
def with_subordinate_ids(prepared):
    yield from without_root(prepared, has_ids=True)


@pytest.fixture(scope="module")
def with_one_id(prepared):
    yield from without_root(prepared, has_ids=False)


@pytest.fixture(scope="module")
def with_ptrace(prepared):
    yield from without_root(prepared, has_ids=False, isolation="ptrace")


def without_root(prepared, has_ids, isolation=""):
    with Computer(has_ids=has_ids, isolation=isolation) as computer, ExitStack() as stack:
        stack.callback(computer.run, "ctl", "down", "--purge", check=False)
        computer.ctl(*(("image", "from-host", "true", "--tag=first") if isolation else ("up",)))  # starts the engine
        host = computer.run("sh", "-c", 'eval "$(ctl env)"; printf %s "${DOCKER_HOST:?}"').stdout
        yield stack.enter_context(prepared(host, computer.pid))
        assert computer.restarted_components() == []


@pytest.mark.parametrize(("case",), sample(dockerfiles, len(RARE) + 10), ids=name_of)
def test_both_engines_build_the_same_image(as_root, buildkit, case):
    runners = as_root, buildkit
    with ThreadPoolExecutor() as pool:
        ours, theirs = pool.map(Runner.run, runners, (case, for_docker(case)))
        if any(LOST_SNAPSHOT in outcome.output for outcome in theirs):
            retries.note(f"Dockerfile {case.name}")
            for runner in runners:
                runner.clear_cache()
            ours, theirs = pool.map(Runner.run, runners, (case, for_docker(case)))
    if case.name in RARE:
        assert ours[0].facts, ours[0].output
    for build, actual, expected in zip(case.builds, ours, theirs, strict=True):
        details = f"{build.dockerfile}\nknarr: {actual.output}\ndockerd: {expected.output}"
        found = unexplained(actual, expected)
        assert not found, f"{pformat(found, width=200)}\n{details}"


@pytest.mark.parametrize(("case", "route", "account"), sample(deliveries, DELIVERIES_IN_CI), ids=name_of)
def test_other_programs_see_the_same_files_as_in_the_image_of_buildkit(request, buildkit, case, route, account):
    runners = request.getfixturevalue(account), buildkit
    with ThreadPoolExecutor() as pool:
        actual, expected = pool.map(lambda runner: runner.deliver(case, route), runners)
    assert expected.facts, expected.output
    found = unexplained(actual, expected)
    assert not found, f"{pformat(found, width=200)}\n{case.builds[0].dockerfile}\nbefore a commit: {case.script}"


@pytest.mark.parametrize(("seed", "account"), sample(tree_groups, len(ACCOUNTS)))
def test_a_step_starts_with_the_trees_that_the_previous_step_left(request, readers, seed, account):
    runner = request.getfixturevalue(account)
    names = [f"{seed}-{number}" for number in range(TREES_PER_IMAGE)]
    dockerfile = "FROM base\n" + "".join(f"RUN {trees.script(names, step)}\n" for step in range(RUN_STEPS))
    built = new_image_name()
    result = runner.build("trees", Build(dockerfile, {}), "--network=none", f"--tag={built}")
    assert result.returncode == 0, result.stderr
    committed = runner.commit(built, trees.script(names, RUN_STEPS))
    final = {"commit": runner.output_of(committed, trees.LIST)}

    archive = runner.save(committed)
    for image in (committed, built):
        runner.api.remove_image(image)
    runner.clear_cache()  # it would keep the unpacked layers
    list(runner.api.load_image(archive.read_bytes()))
    final["save and load"] = runner.output_of(committed, trees.LIST)

    with readers.mounted(committed, archive) as roots:
        listings = {path.name: path.read_text() for path in (roots["dockerd"] / "listings").iterdir()}
        for reader, root in roots.items():
            final[reader] = subprocess.check_output(["chroot", root, "/bin/sh", "-c", trees.LIST], text=True)

    last = listings[f"end{RUN_STEPS}"]
    assert all(word in last for word in (" mode ", " content ", " user.")), "the listing is incomplete"
    found = {f"RUN {n}": trees.changes(listings[f"end{n}"], listings[f"start{n + 1}"]) for n in range(RUN_STEPS)}
    found |= {way: trees.changes(last, listing) for way, listing in final.items()}
    assert not any(found.values()), pformat(found, width=120)
