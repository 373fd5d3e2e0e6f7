"""Sends the same generated trees through every command that carries files, as listed in docs/reference/files.md.

``KNARR_TEST_SEEDS=100:160 pytest -m 'long or not long' tests/e2e/test_carried_trees.py`` tries other trees.
"""

import json
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import NamedTuple

import pytest
from e2e.test_dev import TIMEOUT_S, Directory, Host, new_host
from support.carried_trees import files
from support.carried_trees.files import Node, Tree
from support.carried_trees.generation import conflicts, destinations, sources, without
from support.carried_trees.rules import Promise, find_faults
from support.rootless_host import PROJECT, USER
from support.seeds import chosen_seeds
from support.waiting import until

from knarr.control.api.pods.annotations import FILL_VOLUMES

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200), pytest.mark.needs("newuidmap", "busybox", "docker")]

FILE = Node("file", 0o644)
SEEDS = chosen_seeds(range(6))
DOCKERFILE = """FROM tools
COPY files.py /
RUN mkdir -m 777 /trees
CMD ["sleep", "infinity"]
"""
USE_BUSYBOX = 'RUN busybox ln -sf "$(command -v busybox)" "$(command -v tar)"\n'
DOCKER_REFUSES_LINK = "invalid symlink"
"""How the docker command reports a link that points outside the target."""
numbers = count()


def long(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.long)


class Side(NamedTuple):
    """A directory on the host, or in the container in which the command ``prefix`` runs a program."""

    host: Host
    path: str
    prefix: str = ""

    def write(self, tree: Tree) -> None:
        self._run("write", json.dumps(tree))

    def read(self) -> Tree:
        return files.parse(self._run("read", ""))

    def _run(self, verb: str, text: str) -> str:
        script = "/files.py" if self.prefix else files.__file__
        return self.host.run(*shlex.split(self.prefix), "python3", "-I", script, verb, self.path, input=text).stdout


@pytest.fixture(scope="module", params=["rootless", long("root")])
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    with new_host(request.param == "root") as instance:
        directory = new_directory(instance)
        directory.save("files.py", Path(files.__file__).read_text())
        directory.sh("ctl up && ctl image from-host python3 busybox sleep mkdir rm rmdir --tag tools")
        for tag, text in {"gnu": DOCKERFILE, "busy": DOCKERFILE + USE_BUSYBOX}.items():
            directory.save("Dockerfile", text)
            directory.sh(f"ctl image build --network none --tag {tag}:1 .")
        yield instance


def new_directory(host: Host) -> Directory:
    """Create a directory whose name is also free for a container, a pod or a project."""
    directory = Directory(host, host.home / f"trees{next(numbers)}")
    host.run("mkdir", str(directory.path))
    return directory


def owner_on(host: Host) -> str:
    return "0:0" if host.is_root else f"{USER}:{USER}"


def pod(name: str, image: str = "gnu:1", user: int = 0, claim: dict | None = None) -> str:
    """Return the manifest of a pod. With ``claim``, it has a claim of the same name at /trees."""
    container = {"name": "main", "image": image, "imagePullPolicy": "Never"}
    spec = {"containers": [container], "terminationGracePeriodSeconds": 0}
    spec["securityContext"] = {"runAsUser": user, "runAsGroup": user}
    specs = {"Pod": spec}
    if claim is not None:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/trees"}]
        spec["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
        size = {"requests": {"storage": "1Gi"}}
        specs["PersistentVolumeClaim"] = {"accessModes": ["ReadWriteOnce"], "resources": size, **claim}
    metadata = {"name": name, "annotations": {FILL_VOLUMES: "/trees"}}
    items = [{"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": s} for kind, s in specs.items()]
    return "\n---\n".join(map(json.dumps, items))


@contextmanager
def running_pod(host: Host, name: str, **settings: object) -> Iterator[Side]:
    host.run("ctl", "apply", "-f", "-", input=pod(name, **settings))
    try:
        host.ctl("wait", f"pod/{name}", "--for=condition=Ready", f"--timeout={TIMEOUT_S}s")
        yield Side(host, "/trees", f"ctl exec -i {name} --")
    finally:
        host.ctl("delete", "pod", name)


def in_new_container(host: Host, arguments: str) -> Side:
    return Side(host, "/trees", f"ctl container run --rm -i --pull never --network none {arguments}")


def save_image_files(directory: Directory, tree: Tree, user: int = 0) -> None:
    """Write a Dockerfile for an image in which ``user`` has created ``tree``."""
    directory.save("tree.json", json.dumps(tree))
    steps = f"USER {user}:0\nCOPY tree.json /\nRUN python3 /files.py write /trees </tree.json\n"
    directory.save("Dockerfile", f"FROM gnu:1\n{steps}")


def require_no_faults(faults: list[str]) -> None:
    seeds = {fault.split()[0].partition("/")[0] for fault in faults}
    if faults:
        pytest.fail("\n".join([f"{len(seeds)} of {len(SEEDS)} trees have faults:", *faults[:40]]), pytrace=False)


def check_copies(
    origin: Side, destination: Side, command: Callable[[int], str], promise: Promise, needs_writable: bool = False
) -> None:
    """Run ``command`` for each seed. It may fail where a directory meets a file.

    With ``needs_writable``, it may also fail at a read-only directory, because another program unpacks the files.
    """
    origin.write(sources(SEEDS))
    destination.write(destinations(SEEDS))
    trees = [origin.read(), destination.read()]
    results = {seed: origin.host.run("sh", "-c", command(seed), check=False) for seed in SEEDS}
    trees.append(destination.read())
    assert origin.read() == trees[0]
    faults = []
    for seed, result in results.items():
        source, before, after = ({n: node for n, node in tree.items() if n.startswith(f"{seed}/")} for tree in trees)
        has_read_only = any(node.mode == 0o555 for node in (*source.values(), *before.values()))
        may_fail = conflicts(source, before) or (needs_writable and has_read_only)
        may_fail = may_fail or result.stderr.startswith(DOCKER_REFUSES_LINK)
        if result.returncode and (not may_fail or "Traceback" in result.stderr):
            faults.append(f"{seed} was not copied: {result.stderr[-300:]}")
        faults += find_faults(source, before, after, promise, is_complete=not result.returncode)
    require_no_faults(faults)


@pytest.mark.parametrize("direction", ["in", "out"])
@pytest.mark.parametrize(
    ("image", "user", "system"),
    [("gnu:1", 1000, "linux"), ("busy:1", 0, "macos"), long("gnu:1", 0, "linux"), long("busy:1", 1000, "linux")],
)
def test_cp_with_a_pod(host: Host, image: str, user: int, system: str, direction: str) -> None:
    cp = f"PYTHONPATH={PROJECT}/tests/contract/portability/macos ctl cp" if system == "macos" else "ctl cp"
    path = new_directory(host).path
    local = Side(host, str(path))
    remote = f"{path.name}:/trees"
    with running_pod(host, path.name, image=image, user=user) as inside:
        if direction == "in":
            promise = Promise(f"{user}:{user}", 0o755, times=False) if user else Promise("", 0o1777, times=False)
            promise = promise._replace(link_owners=image == "gnu:1")
            check_copies(local, inside, lambda n: f"{cp} {path}/{n}/tree/. {remote}/{n}/tree", promise, bool(user))
        else:
            promise = Promise(owner_on(host), 0o1777, ("file", "directory", "symlink"))
            check_copies(inside, local, lambda n: f"{cp} {remote}/{n}/tree {path}/{n}/tree", promise)


@pytest.mark.parametrize("direction", ["in", "out"])
@pytest.mark.parametrize("form", ["contents", long("directory")])
@pytest.mark.parametrize(
    "command", ["ctl container cp", "docker cp -a", long("ctl container cp -a"), long("docker cp")]
)
def test_cp_with_a_container(host: Host, command: str, form: str, direction: str) -> None:
    directory = new_directory(host)
    name = directory.path.name
    sides = [Side(host, str(directory.path)), Side(host, "/trees", f"ctl container exec -i -u 0 {name}")]
    tops = [directory.path, f"{name}:/trees"]
    is_docker = command.startswith("docker")
    is_archive = command.endswith("-a")
    if direction == "in":
        owner = {"ctl container cp": "0:0", "docker cp -a": "1000:1000"}.get(command, "")
    else:
        owner = "" if is_archive and host.is_root and not is_docker else owner_on(host)
        sides.reverse()
        tops.reverse()
    promise = Promise(owner, 0o1777 if owner else 0o7777, updates_directories=is_docker or is_archive)
    docker_unpacks = is_docker and direction == "out"
    if docker_unpacks:
        promise = promise._replace(limits_set_id=False, sets_owners=False)

    def copy(seed: int) -> str:
        source, target = ("tree/.", "tree") if form == "contents" else ("tree", "")
        return f"{environment}\n{command} {tops[0]}/{seed}/{source} {tops[1]}/{seed}/{target}"

    environment = host.ctl("env")
    assert "DOCKER_HOST" in environment
    directory.sh(f"ctl container run -d --pull never --network none --user 1000:1000 --name {name} gnu:1")
    try:
        check_copies(*sides, copy, promise, needs_writable=docker_unpacks and not host.is_root)
    finally:
        directory.sh(f"ctl container rm -f {name}")


def test_only_an_empty_volume_is_filled_from_the_image(host: Host) -> None:
    directory = new_directory(host)
    name = directory.path.name
    save_image_files(directory, sources(SEEDS))
    directory.sh(f"ctl image build --network none --tag {name} .")
    source = in_new_container(host, name).read()
    directory.sh(f"ctl container run --rm --network none --user 1000 -v {name}:/trees {name} sh -c 'test -w /trees'")
    filled = in_new_container(host, f"-v {name}:/trees gnu:1").read()
    require_no_faults(find_faults(source, {}, filled, Promise(xattrs=True)))
    with running_pod(host, name, image=name, claim={}) as claim:
        require_no_faults(find_faults(source, {}, claim.read(), Promise(xattrs=True)))
    used = in_new_container(host, f"-v {name}-used:/trees gnu:1")
    used.write(destinations(SEEDS))
    assert used.read() == in_new_container(host, f"-v {name}-used:/trees {name}").read()


def test_a_cloned_claim(host: Host) -> None:
    with running_pod(host, "original", claim={}) as original:
        original.write(sources(SEEDS))
        claim = {"dataSource": {"kind": "PersistentVolumeClaim", "name": "original"}}
        with running_pod(host, "clone", claim=claim) as clone:
            require_no_faults(find_faults(original.read(), {}, clone.read(), Promise(xattrs=True)))


def writable(tree: Tree) -> Tree:
    """Make the directories writable, as those of a project are."""
    return {name: node._replace(mode=0o755) if node.mode == 0o555 else node for name, node in tree.items()}


@contextmanager
def developing(directory: Directory, place: str, **rule: object) -> Iterator[Side]:
    """Run ``ctl dev`` with a rule that syncs src to /trees, and yield the view of the container's user."""
    watch = [{"action": "sync", "path": "src", "target": "/trees", **rule}]
    web = {"build": {"context": ".", "network": "none"}, "stop_grace_period": "0s", "develop": {"watch": watch}}
    directory.save("compose.yaml", json.dumps({"services": {"web": web}}))
    try:
        with directory.running(f"ctl dev {directory.flags_for(place)}") as output:
            output.expect("Watching for changes")
            prefix = f"ctl container exec -i {directory.path.name}-web-1"
            inside = Side(directory.host, "/trees", prefix if place == "engine" else "ctl exec -i deployment/web --")
            until(inside.read, "the container", TIMEOUT_S, retry_on=AssertionError)
            yield inside
    finally:
        directory.sh("ctl dev --down && ctl delete pods --all")


@pytest.mark.parametrize("user", [1000, long(0)])
@pytest.mark.parametrize(("place", "action"), [("engine", "sync"), ("pods", "sync"), ("pods", "sync+restart")])
def test_sync(host: Host, place: str, action: str, user: int) -> None:
    """On pods, sync+restart adds the files to the image."""
    directory = new_directory(host)
    local = Side(host, f"{directory.path}/src")
    tree = writable(sources(SEEDS))
    existing = writable(destinations(SEEDS))
    # Other conflicts lead to a new container, whose files are up to the Dockerfile.
    links = {name for name in conflicts(tree, existing) if existing[name].kind == "symlink" and action == "sync"}
    existing = without(existing, conflicts(tree, existing) - links)
    # A sync follows the links to directories. Only one link to each gets files, so that the order does not matter.
    to_outside = sorted(name for name in links if existing[name].content.endswith("outside"))
    followed = {f"{name.partition('/')[0]}/outside": name for name in to_outside}
    tree = without(tree, set(to_outside) - set(followed.values()))
    tree = without(tree, {f"{name}/a" for name in to_outside if tree.get(f"{name}/a", FILE).kind == "directory"})
    save_image_files(directory, existing, user)
    local.write({name: node for name, node in tree.items() if node.kind == "directory" and name in existing})
    with developing(directory, place, action=action) as inside:
        before = inside.read()
        local.write(tree)
        local.write({"last": FILE})
        sent = local.read()
        source = without(sent, links)
        for outside, link in followed.items():
            source |= {outside + name.removeprefix(link): sent[name] for name in sent if name.startswith(f"{link}/")}
        promise = Promise(f"{user}:0", 0o755, ("file", "directory", "symlink"), times=False, hard_links=False)
        faults = []

        def has_arrived() -> bool:
            faults[:] = find_faults(source, before, inside.read(), promise)
            return not faults

        try:
            until(has_arrived, "the files", TIMEOUT_S, retry_on=AssertionError)
        finally:
            require_no_faults(faults)


@pytest.mark.parametrize("user", [1000, long(0)])
@pytest.mark.parametrize("place", ["engine", "pods"])
def test_copy_back(host: Host, place: str, user: int) -> None:
    directory = new_directory(host)
    local = Side(host, f"{directory.path}/src")
    local.write(writable(destinations(SEEDS)))
    before = local.read()
    tree = sources(SEEDS)
    # The command may replace only the files that the container has too, which are those of every odd seed.
    shared = {name: node for name, node in before.items() if int(name.partition("/")[0]) % 2}
    shared = without(shared, conflicts(tree, shared))
    save_image_files(directory, shared, user)
    # No file matches the pattern, so the sync does not change the container after the command.
    with developing(directory, place, include="none") as inside:
        Side(host, "/trees", f"env --chdir={directory.path} ctl dev --exec web --").write(tree)
        source = {name: node for name, node in inside.read().items() if name in tree}
    replaceable = {name for name, node in shared.items() if node.kind == "file"}
    kept = {name for name, node in before.items() if node.kind != "directory"} - replaceable
    source = without(source, kept | conflicts(source, before))
    promise = Promise("", 0o755, ("file", "directory"), times=False, hard_links=False, updates_directories=True)
    for name, node in source.items():  # what exists on the host keeps its owner
        source[name] = node._replace(owner=before[name].owner if name in before else owner_on(host))
    require_no_faults(find_faults(source, before, local.read(), promise))


def test_a_full_backup(host: Host) -> None:
    volume = in_new_container(host, "-v saved:/trees gnu:1")
    with running_pod(host, "saved", claim={}) as claim:
        for side in (volume, claim):
            side.write(sources(SEEDS))
        saved = [volume.read(), claim.read()]
    new_directory(host).sh(
        "ctl down && ctl backup create --full b && ctl down --purge && ctl backup restore b && ctl up"
    )
    with running_pod(host, "saved", claim={}) as claim:
        for source, side in zip(saved, (volume, claim), strict=True):
            require_no_faults(find_faults(source, {}, side.read(), Promise(xattrs=True)))


@pytest.mark.long
def test_a_snapshot(host: Host) -> None:
    directory = new_directory(host)
    directory.save("pod.yaml", pod("kept", claim={}))
    directory.save("tree.json", json.dumps(sources(SEEDS)))
    tool = "ctl exec -i kept -- python3 /files.py"
    start = f"ctl apply -f pod.yaml; ctl wait pod/kept --for=condition=Ready --timeout={TIMEOUT_S}s"
    fill = f"ctl image load -i image.tar; {start}; {tool} write /trees <tree.json; {tool} read /trees >saved"
    directory.sh("ctl image save -o image.tar gnu:1")
    directory.sh(f"ctl test-cluster --save snapshot -- sh -ec '{fill}' </dev/null")
    directory.sh(f"ctl test-cluster --snapshot snapshot -- sh -ec '{start}; {tool} read /trees >restored' </dev/null")
    saved, restored = (files.parse((directory.path / name).read_text()) for name in ("saved", "restored"))
    assert saved.keys() == sources(SEEDS).keys()
    require_no_faults(find_faults(saved, {}, restored, Promise(xattrs=True)))
