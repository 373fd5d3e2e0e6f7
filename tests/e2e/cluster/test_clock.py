"""A control plane and a worker keep working while their clock moves through three years, and back.

libfaketime moves the clock of everything that ``ctl`` starts. Go programs do not use it, so kubectl can verify the API
server's certificate only in the last test, which ends at the real time. The tests build on each other.
"""

import json
import time
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from support.abilities import require_root
from support.machines import Machine, Machines
from support.waiting import until
from support.web_pods import start_web

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
SETTINGS = (
    *("FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"),
    "NO_FAKE_STAT=1",
)
DAY_S = 86400
START = -1100
"""The cluster's first day, counted from today."""
TOKEN = "/var/run/secrets/kubernetes.io/serviceaccount/token"
SERVED = """
import socket, ssl, sys
for host, port, ca, cert, key in (word.split(",") for word in sys.argv[1:]):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.load_cert_chain(cert, key)
    context.wrap_socket(socket.create_connection((host, port)), server_hostname=host).close()
"""
"""Fails unless each server presents a certificate that is valid by the fake clock."""
SLEEP = "import select, time; time.sleep = lambda seconds: select.select([], [], [], seconds) and None"
"""libfaketime 0.9.10 makes time.sleep fail: it applies the offset to deadlines on the monotonic clock, too."""

pytestmark = [pytest.mark.timeout(900), pytest.mark.skipif(FAKETIME is None, reason="needs faketime: 'make judges'")]


class Site:
    """The two hosts, and their clock."""

    def __init__(self, clock: Path, plane: Machine, worker: Machine) -> None:
        self.clock = clock
        self.plane = plane
        self.worker = worker
        self.days = START

    def set_clock(self, days: int) -> None:
        self.days = days
        write_clock(self.clock, days)

    def kubectl(self, *words: str) -> str:
        """The output of kubectl with the user's own kubeconfig; empty if it fails."""
        unverified = ["--insecure-skip-tls-verify"] if self.days else []
        result = self.plane.run("kubectl", "--request-timeout=20s", *unverified, *words, check=False)
        print(result.stderr, end="")  # shown if a test fails
        return result.stdout if result.returncode == 0 else ""

    def serves_valid_certificates(self) -> bool:
        def login(directory: str, ca: str, name: str) -> str:
            files = (f"{ca}.crt", f"{name}.crt", f"{name}.key")
            return ",".join(str(self.plane.state_dir / directory / file) for file in files)

        admin = login("pki", "ca", "admin")
        store = login("pki", "store-ca", "store-client")
        servers = [f"{self.plane.address},{port},{admin}" for port in (6443, 7443, 10250)]
        servers += [f"127.0.0.1,{port},{store}" for port in (2379, 2380)]
        servers += [f"127.0.0.1,2376,{login('docker-pki', 'ca', 'client')}", f"{self.worker.address},10250,{admin}"]
        return self.plane.run("python", "-c", SERVED, *servers, check=False).returncode == 0

    def has_fresh_token(self, pod: str) -> bool:
        """Whether exec works, and the pod has a token of today with which it can authenticate."""
        if not (token := self.kubectl("exec", pod, "--", "busybox", "cat", TOKEN)):
            return False
        claims = json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))
        assert claims["exp"] - claims["iat"] == 365 * DAY_S
        if abs(claims["iat"] - time.time() - self.days * DAY_S) > 3600:
            return False
        as_pod = ("--kubeconfig=/dev/null", "--server=https://127.0.0.1:6443", "--insecure-skip-tls-verify")
        return "system:serviceaccount:default:default" in self.kubectl(*as_pod, f"--token={token}", "auth", "whoami")

    def wait_until_all_works(self) -> None:
        until(self.serves_valid_certificates, timeout_s=120)
        until(lambda: bool(self.kubectl("get", "nodes")))
        pods = until(lambda: self.kubectl("get", "pods", "-o", "name").split())
        assert len(pods) == 2
        for pod in pods:
            until(lambda: self.has_fresh_token(pod), timeout_s=120)  # noqa: B023
            assert self.kubectl("logs", pod, "--limit-bytes=5") == "ready"


def write_clock(file: Path, days: int) -> None:
    file.with_suffix(".new").write_text(f"{days:+d}d")
    file.with_suffix(".new").replace(file)


def kill(host: Machine, component: str, signal: str = "KILL") -> None:
    pid = json.loads((host.state_dir / "run" / f"{component}.pid").read_text())["pid"]
    host.run("kill", f"-{signal}", str(pid))


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    require_root()
    clock = tmp_path_factory.mktemp("clock") / "offset"
    write_clock(clock, START)
    clock.with_name("sitecustomize.py").write_text(SLEEP)
    variables = [f"LD_PRELOAD={FAKETIME}", f"FAKETIME_TIMESTAMP_FILE={clock}", f"PYTHONPATH={clock.parent}", *SETTINGS]
    with Machines(2) as (plane, worker):
        for host in (plane, worker):
            host.run("mount", "-t", "tmpfs", "-o", "ro", "shm", "/dev/shm")  # libfaketime would leave files there
            host.run = partial(host.run, "env", *variables)  # type: ignore[method-assign]
        plane.ctl("up", "--kubeconfig", "--docker-tcp=127.0.0.1:2376", "--audit-log")
        worker.ctl(*plane.ctl("token", "create").split()[1:])
        start_web(plane.state_dir, plane.ctl, page="ready; echo page")
        yield Site(clock, plane, worker)


def test_certificates_are_renewed_before_they_expire(site: Site) -> None:
    for user in ("ann", "bob"):
        site.plane.ctl("config", "add-user", user)
    site.plane.ctl("certificate", "revoke", "bob")
    files = [*site.plane.state_dir.glob("*pki/*.crt"), *site.worker.state_dir.glob("pki/*.crt")]
    before = {file: file.read_bytes() for file in files}

    site.set_clock(START + 340)

    unchanged = {"ca.crt", "store-ca.crt", "user-bob.crt"}
    until(lambda: {file.name for file in files if file.read_bytes() == before[file]} == unchanged, timeout_s=120)


def test_the_cluster_recovers_from_a_jump_past_the_expiry(site: Site) -> None:
    site.set_clock(START + 730)
    site.wait_until_all_works()
    until(lambda: "ann" in site.kubectl("--context=ann", "auth", "whoami"), "the renewal of ann's certificate")
    assert not site.kubectl("--context=bob", "auth", "whoami")


def test_a_worker_recovers_after_its_kubelet_was_suspended_past_the_expiry(site: Site) -> None:
    kill(site.worker, "kubelet", "STOP")
    admin = site.plane.state_dir / "pki" / "admin.crt"
    before = admin.read_bytes()
    site.set_clock(30)
    until(lambda: admin.read_bytes() != before)
    kill(site.worker, "kubelet")
    kill(site.plane, "apiserver")  # all other clients have to connect again, with their new files
    site.wait_until_all_works()


def test_the_cluster_recovers_when_the_clock_is_set_back(site: Site) -> None:
    site.set_clock(0)
    site.wait_until_all_works()
    for host in (site.plane, site.worker):
        until(lambda: host.run("ctl", "status", check=False).returncode == 0)  # noqa: B023


def test_a_renewal_that_fails_is_reported(site: Site) -> None:
    key = site.plane.state_dir / "pki" / "ca.key"
    key.rename(key.with_suffix(".away"))
    site.set_clock(350)
    until(lambda: "ca.key or ca.crt is missing" in site.plane.run("ctl", "status", check=False).stdout)
    assert "the certificate served at 127.0.0.1:7443 expires on" in site.plane.run("ctl", "status", check=False).stdout
    assert "certificates cannot be renewed" in site.plane.run("ctl", "doctor", check=False).stdout


def test_the_audit_log_is_private_and_names_the_user(site: Site) -> None:
    log = site.plane.state_dir / "logs" / "audit.log"
    assert log.stat().st_mode & 0o777 == 0o600
    events = map(json.loads, log.read_text().splitlines()[:-1])
    assert ("kubernetes-admin", "exec") in {
        (event["user"]["username"], event["objectRef"].get("subresource")) for event in events
    }


def test_down_removes_the_rules_and_routes_that_outlive_the_proxy(site: Site) -> None:
    def kernel() -> str:
        return site.plane.run("sh", "-c", "nft list tables; ip route").stdout

    assert "knarr_pods_" in kernel() and "proto 76" in kernel()
    site.plane.ctl("down")
    assert "knarr" not in kernel() and "proto 76" not in kernel()
