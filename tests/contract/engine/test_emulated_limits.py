"""Without cgroups, a memory limit has the same effect as on the kernel, which enforces it for the engine of root."""

import json
import random
from contextlib import ExitStack, closing
from pathlib import Path

import docker
import pytest
from support.rootless_host import Computer
from support.waiting import until

pytestmark = pytest.mark.timeout(300)

TREE = """
import json, os, signal, sys
def start(index, size_mib, adjustment, is_grandchild):
    reader, writer = os.pipe()
    if not os.fork():
        if is_grandchild and os.fork():
            os._exit(0)
        os.write(writer, b"%10d" % os.getpid())
        with open("/proc/self/oom_score_adj", "w") as file:
            file.write(str(adjustment))
        data = b"x" * (size_mib << 20)
        os.close(writer), signal.pause()
    os.close(writer)
    with open(reader) as ready:
        return int(ready.read()), index
indexes = dict(start(index, *row) for index, row in enumerate(json.loads(sys.argv[1])))
while (ended := os.wait())[1] != 9:
    pass
print("killed", indexes.pop(ended[0]), flush=True)
os.system("sleep 0.3")
print("alive", sum(os.waitpid(pid, os.WNOHANG)[0] == 0 for pid in indexes))
"""
SPAWN = """
import os, subprocess
os.mkfifo("/dev/shm/gate")
subprocess.Popen(["sh", "-c", "read line; sleep 2; : >/dev/shm/gate"], stdin=(pipe := os.pipe())[0])
data = b"x" * (150 << 20)
os.write(pipe[1], b"\\n")
child = os.posix_spawn("/bin/sh", ["sh", "-c", ":"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, "/dev/shm/gate", 0, 0)])
print("finished", os.waitpid(child, 0)[1])
"""
NO_MAIN_THREAD = """
import ctypes, os, threading, time
def work():
    while "zombie" not in open("/proc/self/status").read():
        time.sleep(0.01)
    data = b"x" * (100 << 20)
    time.sleep(60)
    os._exit(0)
threading.Thread(target=work).start()
ctypes.CDLL(None).pthread_exit(None)
"""
FROM_HOST = ("image", "from-host", "python3", "sh", "sleep", "--tag=limits")


@pytest.fixture(scope="module")
def engines(make_node):
    with closing(make_node()) as node, Computer(has_ids=False) as computer, docker.APIClient(node.host) as with_cgroups:
        node.ctl(*FROM_HOST)
        try:
            computer.ctl("up")
            computer.ctl(*FROM_HOST)
            host = computer.run("sh", "-c", 'eval "$(ctl env)"; printf %s "${DOCKER_HOST:?}"').stdout
            with docker.APIClient(host) as emulated:
                yield with_cgroups, emulated
        finally:
            computer.run("ctl", "down", "--purge", check=False)


class RootsComputer(Computer):
    @property
    def as_user(self):
        words = [word for word in super().as_user if not word.startswith(("--reuid", "--regid"))]
        return [*words, f"KNARR_STATE_DIR={self.directory}/state"]


@pytest.fixture(scope="module")
def clusters():
    with ExitStack() as stack:
        computers = [stack.enter_context(RootsComputer()), stack.enter_context(Computer(has_ids=False))]
        for computer in computers:
            stack.callback(computer.run, "ctl", "down", "--purge", check=False)
            computer.ctl("up")
            computer.ctl(*FROM_HOST)
        yield computers


def pod_outcome(computer, name, limit_mib, *argv):
    container = {"name": "tree", "image": "limits", "imagePullPolicy": "Never", "command": ["python3", "-c", *argv]}
    container["resources"] = {"limits": {"memory": f"{limit_mib}Mi", "cpu": "2"}}
    spec = {"restartPolicy": "Never", "containers": [container]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    computer.run("ctl", "apply", "-f", "-", input=json.dumps(pod))
    path = "-ojsonpath={.status.containerStatuses[0].state.terminated}"
    end = json.loads(until(lambda: computer.ctl("get", "pod", name, path).strip(), "the pod's end", 120))
    return end["exitCode"], end["reason"], computer.ctl("logs", name)


def outcome(api, limit_mib, *argv):
    limits = api.create_host_config(mem_limit=f"{limit_mib}m", memswap_limit=f"{limit_mib}m", network_mode="none")
    container = api.create_container("limits", ["python3", "-c", *argv], host_config=limits)["Id"]
    try:
        api.start(container)
        code = api.wait(container)["StatusCode"]
        return code, api.logs(container).decode(), api.inspect_container(container)["State"]["OOMKilled"]
    finally:
        api.remove_container(container, force=True)


def generate_tree(seed):
    """Return processes of which only the last one exceeds the limit, and whose two highest scores are far apart."""
    rng = random.Random(seed)
    while True:
        rows = [
            (rng.randint(45, 110), rng.choice((0, 0, 200, 600)), rng.random() < 0.3) for _ in range(rng.randint(2, 4))
        ]
        limit_mib = sum(size for size, _, _ in rows) + 30
        scores = sorted(size + adjustment * limit_mib / 1000 for size, adjustment, _ in rows)
        if scores[-1] - scores[-2] > 10 and scores[-1] > 60:
            return [*rows, (40, 0, False)], limit_mib


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 40))])
def test_the_same_process_is_killed(engines, seed):
    rows, limit_mib = generate_tree(seed)
    expected, actual = (outcome(api, limit_mib, TREE, json.dumps(rows)) for api in engines)
    assert expected[1].endswith(f"alive {len(rows) - 1}\n")
    assert (expected[0], expected[2]) == (0, True)  # the kill is reported although the main process succeeded
    assert actual == expected


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_a_pods_container_dies_as_a_whole_only_on_cgroup_v2(clusters, seed):
    rows, limit_mib = generate_tree(seed)
    expected, actual = (pod_outcome(host, f"tree-{seed}", limit_mib, TREE, json.dumps(rows)) for host in clusters)
    assert (expected == (137, "OOMKilled", "")) == Path("/sys/fs/cgroup/cgroup.controllers").exists()
    assert actual == expected


def test_a_child_that_shares_its_parents_memory_counts_once(engines):
    assert [outcome(api, 256, SPAWN) for api in engines] == [(0, "finished 0\n", False)] * 2


def test_a_process_whose_main_thread_has_exited_is_killed(engines):
    assert [outcome(api, 64, NO_MAIN_THREAD) for api in engines] == [(137, "", True)] * 2


@pytest.mark.fails_with_ptrace("neither engine has cgroups")
def test_info_warns_that_limits_are_approximate(engines):
    assert ["approximate" in str(api.info()["Warnings"]) for api in engines] == [False, True]
