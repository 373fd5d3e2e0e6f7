"""Kubernetes' kubelet on a runtime of its own, and the images that the cases need.

That kubelet writes to /var/lib/kubelet and /var/log, and sets sysctls of the whole host, ``kernel.panic`` among them.
It therefore runs in a mount namespace in which these paths are covered.
"""

import asyncio
import json
import shutil
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

from knarr.control.kubelet.cri import cgroups
from support import kubelet_runtimes
from support.kubelet_images import write_image
from support.pod_twin import cases
from support.reservations import NetworkNumber, free_port

NODE = "reference-node"
CLUSTER_DNS = "10.96.0.10"
CGROUP_ROOT = f"{kubelet_runtimes.CGROUP_ROOT}_reference"
KEEPER = """
mount -t tmpfs reference /var/lib
mount -t tmpfs reference /var/log
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=/var/lib/$(basename "${setting%=*}")
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
echo ready
read -r _
"""
APPLETS = "sh awk cat chmod false find grep hostname httpd id sed sleep sort stat test tr true"


def write_images(directory):
    """Write the archives of the cases' images, and return their paths."""
    files = {
        "report": (Path(__file__).parent / "report.sh").read_bytes(),
        "www/index.html": b"served\n",
        "etc/passwd": b"root:x:0:0::/:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n",
        "etc/group": b"root:x:0:\napp:x:1000:\nextra:x:50:app\n",
    }
    programs = dict.fromkeys(APPLETS.split(), shutil.which("busybox"))
    users = {cases.IMAGE: "", cases.SECOND_IMAGE: "", cases.NAMED_USER_IMAGE: "app", cases.NUMBERED_USER_IMAGE: "1001"}
    archives = []
    for name, user in users.items():
        config = {"Entrypoint": ["/report"], "Env": ["PATH=/bin", "FROM_IMAGE=yes"], "User": user}
        marker = {"second": b""} if name == cases.SECOND_IMAGE else {}
        archives.append(directory / f"image{len(archives)}.tar")
        write_image(archives[-1], name, programs, files | marker, config)
    return archives


class ReferenceKubelet:
    """The process of Kubernetes' kubelet."""

    def __init__(self, command, log, url):
        self._command = command
        self._log = log
        self.url = url

    def start(self):
        self._process = kubelet_runtimes.spawn(self._command, self._log)

    def check(self):
        assert self._process.poll() is None, f"Kubernetes' kubelet exited: {self._log.read_text()[-2000:]}"

    async def stop(self):
        self.check()
        self._process.kill()
        await asyncio.to_thread(self._process.wait)


@asynccontextmanager
async def reference_node(directory, server, images, resolv_conf):
    """Run the node ``NODE`` of the API server at the URL ``server``. Yields its ``ReferenceKubelet``."""
    directory.mkdir()
    async with AsyncExitStack() as stack:
        number = NetworkNumber()
        stack.callback(number.close)
        for hierarchy in cgroups.hierarchies():
            (hierarchy / CGROUP_ROOT.lstrip("/")).mkdir(exist_ok=True)
        stack.callback(cgroups.remove, CGROUP_ROOT, cgroups.hierarchies())
        enter = stack.enter_context(_mount_namespace())
        runtime = kubelet_runtimes.cri_runtime(directory, f"10.251.{number.value}.0/24", bridge_prefix="kr")
        runtime.command[:0] = enter
        await stack.enter_async_context(kubelet_runtimes.running(runtime, images))
        address, port = f"10.251.{number.value}.1", free_port()
        flags = _flags(directory, server, _configuration(runtime.endpoint, directory, port, resolv_conf))
        command = [*enter, shutil.which("kubelet"), *flags, f"--node-ip={address}"]
        kubelet = ReferenceKubelet(command, directory / "kubelet.log", f"https://127.0.0.1:{port}")
        kubelet.start()
        stack.push_async_callback(kubelet.stop)
        yield kubelet


@contextmanager
def _mount_namespace():
    """Yield the prefix of a command that runs in the kubelet's mount namespace."""
    command = ["unshare", "--mount", "--propagation=private", "sh", "-ec", KEEPER]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
        assert keeper.stdout.readline() == b"ready\n"
        yield ["nsenter", f"--target={keeper.pid}", "--mount"]


def _configuration(endpoint, directory, port, resolv_conf):
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": endpoint,
        "address": "127.0.0.1",
        "port": port,
        "healthzPort": 0,
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "enableDebugFlagsHandler": False,
        "clusterDNS": [CLUSTER_DNS],
        "clusterDomain": "cluster.local",
        "resolvConf": str(resolv_conf),
        "podLogsDir": str(directory / "logs"),
        "cgroupRoot": CGROUP_ROOT,
        "enforceNodeAllocatable": [],
        "evictionHard": {"memory.available": "1Ki"},
        "imageGCHighThresholdPercent": 100,
        "failSwapOn": False,
        "failCgroupV1": False,
        "makeIPTablesUtilChains": False,
        "protectKernelDefaults": True,  # exit instead of changing a sysctl
        "eventRecordQPS": 500,  # with 0, its client would use the default of 5, and events would arrive late
        "eventBurst": 500,
        "kubeAPIQPS": 500,
        "kubeAPIBurst": 500,
    }


def _flags(directory, server, configuration):
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": {"server": server}}],
        "contexts": [{"name": "test", "context": {"cluster": "test"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").write_text(json.dumps(kubeconfig))
    (directory / "kubelet.json").write_text(json.dumps(configuration))
    return [
        f"--kubeconfig={directory}/kubeconfig",
        f"--config={directory}/kubelet.json",
        f"--root-dir={directory}/kubelet",
        f"--hostname-override={NODE}",
    ]
