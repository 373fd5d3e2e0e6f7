"""A cluster on external backends: Debian's etcd (three members, TLS) as its store, and containerd as its runtime."""

import asyncio
import importlib.util
import json
import os
import re
import shutil
import ssl
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support import preloaded
from support.reservations import free_port
from support.waiting import until

from knarr.ctl.client.context import KUBECONFIG_VARIABLE
from knarr.ctl.lab.cluster import Cluster
from knarr.ctl.local.external_etcd.connection import health
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import ETCD, ETCD_CA
from knarr.ctl.local.state.pki import ensure_pki
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import RuntimeServiceStub
from knarr.raftstore.client import Client

_spec = importlib.util.spec_from_file_location(
    "containerd_fixture", Path(__file__).parents[2] / "contract/cri/containerd_fixture.py"
)
assert _spec is not None and _spec.loader is not None
tools: Any = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(tools)

DOCKERFILE = """
FROM busybox:host
COPY index.html /www/
ENTRYPOINT ["busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
"""

pytestmark = pytest.mark.timeout(400)
RELAXED_TIMEOUTS = ("--heartbeat-interval=300", "--election-timeout=3000")


class Etcd:
    """Three members, each with a directory, on loopback."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.pki = directory / "pki"
        ensure_pki(self.pki, Settings("etcd", "127.0.0.1"))
        self.peers = {name: f"https://127.0.0.1:{free_port()}" for name in ("m1", "m2", "m3")}
        self.clients = {name: f"https://127.0.0.1:{free_port()}" for name in self.peers}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def urls(self) -> str:
        return ",".join(self.clients.values())

    @property
    def flags(self) -> list[str]:
        """The flags of ``ctl up`` that select this etcd cluster."""
        files = {"ca": "ca.crt", "certificate": "apiserver-client.crt", "key": "apiserver-client.key"}
        return [
            f"--store-endpoints={self.urls}",
            *(f"--store-{name}={self.pki / file}" for name, file in files.items()),
        ]

    def start(self, *names: str) -> None:
        cluster = ",".join(f"{name}={url}" for name, url in self.peers.items())
        files = {"cert": "apiserver.crt", "key": "apiserver.key", "trusted-ca": "ca.crt"}
        tls = [f"--{peer}{name}-file={self.pki / file}" for peer in ("", "peer-") for name, file in files.items()]
        for name in names:
            client = self.clients[name]
            peer = self.peers[name]
            listen = [f"--listen-client-urls={client}", f"--listen-peer-urls={peer}", f"--initial-cluster={cluster}"]
            flags = [f"--advertise-client-urls={client}", f"--initial-advertise-peer-urls={peer}", "--client-cert-auth"]
            with (self.directory / f"{name}.log").open("ab") as log:
                command = [
                    "/usr/bin/etcd",
                    f"--name={name}",
                    f"--data-dir={self.directory / name}",
                    "--log-level=error",
                ]
                self.processes[name] = subprocess.Popen(
                    [*command, *listen, *flags, *tls, *RELAXED_TIMEOUTS], stdout=log, stderr=log
                )

    def is_healthy(self, name: str) -> bool:
        """Whether a member has a leader. Raises OSError if it has none, or does not listen yet."""
        context = ssl.create_default_context(cafile=self.pki / "ca.crt")
        context.load_cert_chain(self.pki / "admin.crt", self.pki / "admin.key")
        with urllib.request.urlopen(f"{self.clients[name]}/health", timeout=10, context=context) as response:
            return json.load(response)["health"] == "true"

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
            self.processes.pop(name).wait()


@pytest.fixture(scope="module")
def etcd() -> Iterator[Etcd]:
    if not Path("/usr/bin/etcd").exists():
        pytest.skip("Debian's etcd is not installed (etcd-server)")
    instance = Etcd(Path(tempfile.mkdtemp(prefix="etcd-", dir="/tmp")))
    try:
        instance.start(*instance.peers)
        yield instance
    finally:
        instance.kill(*instance.processes)
        shutil.rmtree(instance.directory)


class OnEngines(Cluster):
    """A cluster that ``ctl up`` starts with additional flags."""

    flags: list[str]

    def up(self) -> str:
        return self.ctl("up", f"--port-offset={self.port_offset}", "--no-restart", *self.flags)

    def run(self, *words: str, stdin: str | None = None, timeout_s: float = 300, machine: str = "") -> Any:
        """Fork a process that has imported ``ctl``."""
        environment = {**os.environ, "KNARR_STATE_DIR": str(self.state_dir), KUBECONFIG_VARIABLE: "no"}
        return preloaded.run(["knarr.ctl", *words], stdin, environment, timeout=timeout_s)


class Containerd:
    """A containerd without a pod network, running one pod that belongs to another client."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.socket = directory / "c.sock"
        (directory / "cni").mkdir(parents=True)
        (directory / "config.toml").write_text(tools.CONFIG.format(dir=directory, pause=tools.PAUSE_IMAGE))
        self.start()
        tools.import_images(directory, ("sleep",))
        self.foreign = self._run_pod()

    @property
    def flags(self) -> list[str]:
        return [f"--runtime-endpoint=unix://{self.socket}"]

    def start(self) -> None:
        with (self.directory / "log").open("ab") as log:
            command = ["containerd", "--config", str(self.directory / "config.toml")]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        tools.wait_for_socket(self.socket, self.process)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def call(self, name: str, request: Any) -> Any:
        """Call a CRI method."""
        with grpc.insecure_channel(
            f"unix://{self.socket}", options=[("grpc.default_authority", "localhost")]
        ) as channel:
            return getattr(RuntimeServiceStub(channel), name)(request, timeout=60)

    def _run_pod(self) -> str:
        """Run a pod sandbox, as 'crictl runp' does."""
        config = cri.PodSandboxConfig(metadata={"name": "theirs", "uid": "theirs", "namespace": "default"})
        config.linux.security_context.namespace_options.network = cri.NODE
        return str(self.call("RunPodSandbox", cri.RunPodSandboxRequest(config=config)).pod_sandbox_id)

    def pods(self) -> dict[str, str]:
        """The names of all pods that run, by id."""
        sandboxes = self.call("ListPodSandbox", cri.ListPodSandboxRequest()).items
        return {sandbox.id: sandbox.metadata.name for sandbox in sandboxes if sandbox.state == cri.SANDBOX_READY}


def iptables(*args: str) -> bool:
    """Whether a command succeeds."""
    return subprocess.run(["iptables", "-w", *args], capture_output=True, check=False).returncode == 0


def remove_chains() -> None:
    """Remove what CNI's plugin ``firewall`` leaves."""
    iptables("-D", "FORWARD", "-m", "comment", "--comment", "CNI firewall plugin rules", "-j", "CNI-FORWARD")
    for chain in ("CNI-FORWARD", "CNI-ADMIN"):
        iptables("-F", chain)
        iptables("-X", chain)


@pytest.fixture(scope="module")
def containerd() -> Iterator[Containerd]:
    if missing := tools.missing():
        pytest.skip(f"containerd cannot run here, for want of {missing}")
    directory = Path(tempfile.mkdtemp(prefix="cd-", dir="/tmp"))
    cgroups = tools.cgroups_named("k8s.io")
    had_chains = iptables("-S", "CNI-FORWARD")
    instance = Containerd(directory)
    try:
        yield instance
    finally:
        tools.stop(directory, instance.process)
        tools.remove_cgroups(tools.cgroups_named("k8s.io") - cgroups)
        if not had_chains:
            remove_chains()
        shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(scope="module")
def grown(etcd: Etcd, containerd: Containerd) -> Iterator[OnEngines]:
    for name in etcd.peers:  # the first election takes seconds, and 'ctl up' refuses an etcd without a leader
        until(lambda name=name: etcd.is_healthy(name), f"{name} to have a leader", retry_on=OSError)
    instance = OnEngines()
    instance.flags = [*etcd.flags, *containerd.flags]
    with instance:
        yield instance


def refused(cluster: Cluster, *words: str, state_dir: Path | None = None) -> str:
    """The message of ``ctl`` when it refuses."""
    chosen = [f"--state-dir={state_dir}"] if state_dir else []
    result = cluster.run(*chosen, *words)
    assert result.returncode == 1, result.stdout
    return result.stderr


def fetch(url: str) -> bytes | None:
    """Return a server's response, or None if it does not respond yet."""
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return bytes(response.read())
    except OSError:
        return None


def count_keys(etcd: Etcd, cluster: Cluster, prefix: str = "/registry/") -> int:
    """Return the number of keys with this prefix."""

    async def count() -> int:
        async with Client(etcd.urls.split(","), cluster.layout.tls(ETCD)) as client:
            return int((await client.range(prefix.encode(), prefix.encode() + b"\xff", count_only=True)).count)

    return asyncio.run(count())


def test_objects_are_in_etcd_with_their_history(grown: OnEngines, etcd: Etcd) -> None:
    status = grown.ctl("status")
    assert re.search(r"^store +Healthy .*etcd 3\.", status, re.M) and "raftstore" not in status
    assert not (grown.state_dir / "store").exists()
    before = count_keys(etcd, grown)
    grown.ctl("create", "configmap", "one", "--from-literal=a=1")
    grown.ctl("label", "configmap", "one", "x=y")
    assert count_keys(etcd, grown) > before
    assert "metadata.labels.x: y" in grown.ctl("history", "configmap/one")

    async def compact() -> None:
        async with Client(etcd.urls.split(","), grown.layout.tls(ETCD)) as client:
            await client.compact((await client.range(b"x")).header.revision)

    asyncio.run(compact())  # as etcd does by itself with --auto-compaction-retention
    assert "metadata.labels.x: y" not in grown.ctl("history", "configmap/one")
    assert 'a: "1"' in grown.ctl("get", "configmap", "one", "-o", "yaml")


def test_new_certificates_for_etcd_are_used_at_once(grown: OnEngines, etcd: Etcd) -> None:
    def pids() -> dict[str, str]:
        rows = [line.split() for line in grown.ctl("status").splitlines() if line.startswith(("apiserver", "kubelet"))]
        return {row[0]: row[2] for row in rows}

    before = pids()
    files = [flag.replace("apiserver-client", "admin") for flag in etcd.flags[2:]]
    grown.ctl("up", *files)
    assert (grown.layout.pki / "etcd.crt").read_bytes() == (etcd.pki / "admin.crt").read_bytes()
    after = pids()
    assert after["apiserver"] != before["apiserver"] and after["kubelet"] == before["kubelet"]


def test_a_cluster_cannot_take_over_the_objects_of_another(grown: OnEngines, etcd: Etcd, tmp_path: Path) -> None:
    other = tmp_path / "b"
    assert "another knarr cluster" in refused(grown, "up", "--port-offset=1", *etcd.flags, state_dir=other)
    alone = etcd.flags[:2]
    assert "refuses the certificate: specify --store-certificate" in refused(grown, "up", *alone, state_dir=other)
    ca = tmp_path / "ca.crt"
    shutil.copy(grown.layout.pki / "ca.crt", ca)
    assert "that is signed by --store-ca" in refused(grown, "up", alone[0], f"--store-ca={ca}", state_dir=other)
    assert not other.exists()
    assert "has none of this cluster's objects" in refused(grown, "up", "--store-prefix=/elsewhere")


def test_a_backup_is_restored_to_another_prefix_or_store(grown: OnEngines, etcd: Etcd, tmp_path: Path) -> None:
    file = tmp_path / "backup.tar"
    other = tmp_path / "b"
    grown.ctl("backup", "create", str(file))
    restore = ("backup", "restore", str(file))
    assert "has objects of" in refused(grown, *restore, *etcd.flags, state_dir=other)
    assert not other.exists()
    grown.ctl(f"--state-dir={other}", *restore, *etcd.flags, "--store-prefix=/b")
    shutil.rmtree(other)  # as if it had been killed after it wrote the objects
    assert "has objects of" in refused(grown, *restore, *etcd.flags, "--store-prefix=/b", state_dir=tmp_path / "d")
    grown.ctl(f"--state-dir={other}", *restore, *etcd.flags, "--store-prefix=/b")
    assert count_keys(etcd, grown, "/b/registry/configmaps/default/one") == 1
    assert "del --prefix /b/registry/' removes them" in grown.ctl(f"--state-dir={other}", "down", "--purge")
    assert count_keys(etcd, grown, "/b/registry/configmaps/default/one") == 1
    own = tmp_path / "c"
    grown.ctl(f"--state-dir={own}", *restore)  # from etcd to the built-in store
    assert (own / "store").exists() and not (own / "pki" / f"{ETCD_CA}.crt").exists()
    grown.ctl(f"--state-dir={own}", "down", "--purge")


def test_the_steps_of_the_demo_work_on_containerd(grown: OnEngines, containerd: Containerd, tmp_path: Path) -> None:
    assert re.search(r"^runtime +Healthy .*containerd", grown.ctl("status"), re.M)
    grown.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    (tmp_path / "index.html").write_text("hello")
    grown.ctl("image", "build", "-t", "web:v1", str(tmp_path))
    grown.ctl("run", "web", "--image=web:v1", "--port=8080", "--replicas=2")
    grown.ctl("expose", "rc", "web", "--type=LoadBalancer", "--name=web")
    until(lambda: len(grown.get("pods")["items"]) == 2, "both pods")
    first = grown.get("pods")["items"][0]
    grown.ctl("wait", "--for=condition=Ready", "pods", "--all", "--timeout=120s")
    grown.ctl("wait", "service/web", "--for=jsonpath={.status.loadBalancer.ingress[0].ip}")
    address = grown.get("service", "web")["status"]["loadBalancer"]["ingress"][0]["ip"]
    assert until(lambda: fetch(f"http://{address}:8080/"), "the service has its pods") == b"hello"
    name = first["metadata"]["name"]
    assert grown.ctl("exec", name, "--", "busybox", "cat", "/www/index.html") == "hello"
    assert name in grown.ctl("cri", "pods") and "theirs" in grown.ctl("cri", "pods")
    grown.ctl("delete", "pod", name)
    grown.ctl("wait", "--for=condition=Ready", "pods", "--all", "--timeout=120s")
    assert name not in containerd.pods().values() and containerd.foreign in containerd.pods()


def test_pods_outlive_containerd_and_status_reports_it_as_unhealthy(grown: OnEngines, containerd: Containerd) -> None:
    before = containerd.pods()
    containerd.kill()
    assert re.search(r"^runtime +Unhealthy .*start it", grown.run("status").stdout, re.M)
    assert "no runtime responds at" in refused(grown, "up")
    containerd.start()
    until(lambda: grown.run("status").returncode == 0, "all healthy again")
    assert containerd.pods() == before


@pytest.mark.long
def test_the_cluster_works_while_etcd_has_quorum(grown: OnEngines, etcd: Etcd) -> None:
    def creates(name: str) -> bool:
        result = grown.run("create", "configmap", name)
        return (
            result.returncode == 0 or "AlreadyExists" in result.stderr
        )  # an attempt that timed out may have succeeded

    etcd.kill("m1")
    until(lambda: creates("two"), "a write without one member")
    assert f"no response from {etcd.clients['m1']}" in grown.ctl("status")
    etcd.kill("m2")
    settings = read_settings(grown.layout)
    until(lambda: None if asyncio.run(health(LocalCluster(grown.layout, settings)))[0] else True, "etcd has no leader")
    assert "has no leader: more than half of its members must run" in refused(grown, "up")
    etcd.start("m1", "m2")
    until(lambda: creates("three"), "a write after that")


def test_down_keeps_the_pods_of_other_clients(grown: OnEngines, containerd: Containerd) -> None:
    assert "cannot be changed: choose another --state-dir" in refused(
        grown, "up", f"--runtime-endpoint={containerd.directory}/other.sock"
    )
    output = grown.ctl("down", "--timeout=1")
    assert "from unix://" in output and "killed container web of pod default/web-" in output  # it ignores SIGTERM
    assert list(containerd.pods()) == [containerd.foreign]
    assert not list((containerd.directory / "cni").iterdir())
    tables = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=True).stdout
    assert read_settings(grown.layout).service_cidr.partition("/")[0].replace(".", "_") not in tables
