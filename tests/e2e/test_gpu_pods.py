"""Pods with the GPUs of a stub driver, and ``make test-gpu`` with a stub that computes its kernel on the CPU."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.rootless_host import PROJECT, Computer, RootComputer
from support.stub_driver import PRODUCT, StubDriver, uuid_of
from support.waiting import until

from knarr.ctl.local.state.layout import Layout

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox", "cc")]

GPU = "nvidia.com/gpu"
CUDA = r"""
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
int cuInit(unsigned flags) { return access("/dev/nvidia-uvm", R_OK | W_OK) ? 999 : 0; }
int cuDeviceGet(int *device, int index) { return access("/dev/nvidia5", R_OK | W_OK) ? 101 : (*device = 0); }
int cuDeviceGetName(char *name, int size, int device) { return strncpy(name, "a stub", size), 0; }
int cuDevicePrimaryCtxRetain(void **context, int device) { return 0; }
int cuCtxSetCurrent(void *context) { return 0; }
int cuCtxSynchronize(void) { return 0; }
int cuModuleLoadData(void **module, char *ptx) { return *module = strdup(ptx), 0; }
int cuModuleGetFunction(void **function, char *module, char *name) { return strstr(module, name) ? 0 : 500; }
int cuMemAlloc_v2(void **address, size_t size) { return *address = malloc(size), 0; }
int cuMemcpyDtoH_v2(void *target, void *source, size_t size) { return memcpy(target, source, size), 0; }
int cuLaunchKernel(void *function, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by, unsigned bz,
                   unsigned shared, void *stream, void **parameters, void **extra) {
    unsigned *output = *(unsigned **)parameters[0], factor = 1, increment = 0;
    for (unsigned left = *(unsigned *)parameters[1]; left; left--)
        factor *= 1664525, increment = increment * 1664525 + 1013904223;
    for (unsigned index = 0; index < gx * bx; index++) output[index] = index * factor + increment;
    return 0;
}
"""


@pytest.fixture
def host(request: pytest.FixtureRequest) -> Iterator[Computer]:
    kind = RootComputer if request.param == "root" else Computer
    with kind(has_ids=False, isolation="ptrace" if request.param == "ptrace" else "") as computer:
        yield computer
        computer.ctl("down", "--purge")


def create_pod(host: Computer, name: str, gpus: int = 1, **spec: Any) -> None:
    container = {"name": "main", "image": "cuda:1", "command": ["sleep", "600"], "resources": {"limits": {GPU: gpus}}}
    spec |= {"containers": [container], "terminationGracePeriodSeconds": 0}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    host.run("ctl", "create", "-f", "-", input=json.dumps(pod))


def gpus_of(host: Computer, name: str) -> list[str]:
    wait = host.run("ctl", "wait", f"pod/{name}", "--for=condition=Ready", "--timeout=60s", check=False)
    assert wait.returncode == 0, host.run("ctl", "why", f"pod/{name}", check=False).stdout
    output = host.ctl("exec", name, "--", "sh", "-c", "nvidia-smi || true")
    return [uuid for uuid in map(uuid_of, (0, 1)) if uuid in output]


def offers(host: Computer) -> list[tuple[str | None, str | None]]:
    nodes = json.loads(host.ctl("get", "nodes", "-o", "json"))["items"]
    return [
        (node["status"]["allocatable"].get(GPU), node["metadata"]["labels"].get(f"{GPU}.present")) for node in nodes
    ]


def start(host: Computer, *flags: str) -> None:
    StubDriver(host.directory / "driver").install(host.pid)
    host.ctl("up", *flags)
    host.ctl("image", "from-host", "busybox", "bash", "--tag=base")
    dockerfile = "FROM base\nENV NVIDIA_VISIBLE_DEVICES=all\n"
    host.run("ctl", "image", "build", "--tag=cuda:1", "-", input=dockerfile)


@pytest.mark.parametrize(
    "host", [*(pytest.param(name, marks=pytest.mark.long) for name in ("root", "single-id")), "ptrace"], indirect=True
)
def test_each_pod_has_its_own_gpu_also_after_a_restart_of_the_kubelet(host: Computer) -> None:
    start(host)
    assert offers(host) == [("2", "true")]
    assert f"GPU 1: {PRODUCT}" in host.run("ctl", "doctor", check=False).stdout
    create_pod(host, "first", runtimeClassName="nvidia")
    assert gpus_of(host, "first") == [uuid_of(0)]

    pid_file = Layout(host.home / ".local/share/knarr").pid_file("kubelet")
    os.kill(json.loads(pid_file.read_text())["pid"], signal.SIGKILL)
    create_pod(host, "second")
    create_pod(host, "none", gpus=0)
    assert [gpus_of(host, name) for name in ("second", "first", "none")] == [[uuid_of(1)], [uuid_of(0)], []]

    create_pod(host, "third")
    until(
        lambda: "in use by default/first and default/second" in host.run("ctl", "why", "pod/third", check=False).stdout
    )
    host.ctl("delete", "pod/second")
    assert gpus_of(host, "third") == [uuid_of(1)]


@pytest.mark.long
@pytest.mark.parametrize("host", ["root", "ptrace"], indirect=True)
def test_one_of_two_nodes_offers_the_shares_of_the_gpus(host: Computer) -> None:
    start(host, "--nodes=2", "--gpu-shares=2")
    assert offers(host) == [("4", "true"), (None, None)]
    for name in "abc":
        create_pod(host, name)
    assert sorted(gpus_of(host, name) for name in "abc") == [[uuid_of(0)], [uuid_of(0)], [uuid_of(1)]]
    assert "--gpu-shares=0 would change" in host.run("ctl", "up", "--gpu-shares=0", check=False).stderr
    host.ctl("down")
    host.ctl("up", "--gpu-shares=0")
    until(lambda: offers(host) == [("0", None), (None, None)])


@pytest.mark.long
@pytest.mark.parametrize("host", ["root", "single-id"], indirect=True)
def test_make_test_gpu(host: Computer) -> None:
    command = "env", f"--chdir={PROJECT}", sys.executable, "-m", "tests.gpu", "--seconds=0.2"
    if not Path("/dev/nvidiactl").exists():
        result = host.run(*command, check=False)
        assert (result.returncode, "no usable NVIDIA GPU" in result.stdout) == (2, True)
    driver = StubDriver(host.directory / "driver")
    compiler = [
        "cc",
        "-shared",
        "-fPIC",
        "-Wl,-soname,libcuda.so.1",
        "-x",
        "c",
        "-",
        "-o",
        driver.directory / "libcuda",
    ]
    subprocess.run(compiler, input=CUDA, text=True, check=True)
    driver.install(host.pid, "rented")
    output = host.run(*command).stdout
    for place in ("a container", "a pod"):
        for isolation in ("namespaces", "ptrace"):
            assert f"passed  kernel in {place} with {isolation}" in output
