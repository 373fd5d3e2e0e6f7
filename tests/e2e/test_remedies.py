"""Runs the commands that ``ctl doctor`` and the test kit print, and checks that each one solves its problem.

The tests share one cluster, on a host that consists of a network and a mount namespace. Remedies that would change the
real host, such as most sysctls, are not run.
"""

import json
import re
import subprocess
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from support.rootless_host import Computer
from support.waiting import until

from knarr.ctl.local.host import processes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.layout import Layout
from knarr.installation.portable import has_exited

pytestmark = [pytest.mark.root, pytest.mark.needs("nft", "ip"), pytest.mark.timeout(600)]

LISTEN = "import socket, sys; s = socket.create_server(('127.0.0.1', int(sys.argv[1]))); print(); sys.stdin.read()"


class Host:
    """Root's shell on a test host. No variable selects the cluster, so a remedy must do that itself."""

    def __init__(self, computer):
        self.computer = computer
        self.home = computer.directory / "root"
        self.home.mkdir()
        self.layout = Layout(self.home / "state")
        self.ctl = f"ctl --state-dir {self.layout.state_dir}"
        user = computer.as_user
        self._prefix = [
            *user[: user.index("setpriv")],
            *user[user.index("env") :],
            f"HOME={self.home}",
            "KNARR_WARM=no",
        ]
        self.run("mount -t tmpfs empty /var/lib")  # a faulty remedy must not reach the real default cluster

    def run(self, script, check=True):
        argv = [*self._prefix, "sh", "-ec", f"cd; {script}"]
        result = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert result.returncode == 0 or not check, f"{script}\n{result.stdout}{result.stderr}"
        return result

    def commands(self, setup="true", ctl=""):
        """Return the command that each failing check of ``ctl doctor`` suggests, after the shell has run ``setup``."""
        result = self.run(f"{setup}; {ctl or self.ctl} doctor -o json", check=False)
        assert result.stdout, result.stderr
        problems = [item for item in json.loads(result.stdout)["findings"] if item["level"] != "ok"]
        return {item["check"]: item["remedy"].rpartition("run: ")[2] for item in problems}

    def repair(self, *checks):
        """Assert that the checks fail, and that they pass after their commands have run."""
        commands = self.commands()
        for command in dict.fromkeys(commands[check] for check in checks):
            self.run(command)
        assert self.commands().keys().isdisjoint(checks)

    def find(self, name):
        [component] = [item for item in components(LocalCluster.load(self.layout)) if item.name == name]
        return processes.find(component, self.layout)

    def kill(self, name):
        self.run(f"kill -KILL {self.find(name).pid}")
        until(lambda: not self.find(name))

    @contextmanager
    def listening(self, port):
        argv = [*self._prefix, sys.executable, "-uc", LISTEN, str(port)]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
            assert server.stdout.readline()
            yield


@pytest.fixture(scope="module")
def host():
    with Computer() as computer:
        yield Host(computer)


@pytest.fixture(scope="module")
def cluster(host):
    """The host with a running cluster, whose HTTP API could not start until the remedy for that was applied."""
    try:
        with host.listening(6443):
            host.run(f"{host.ctl} up --no-restart")
            assert not host.layout.kubeconfig.exists()
            host.repair("network-ports")
        yield host
    finally:
        host.run(f"{host.ctl} down --purge")


def shorten_validity(certificate, ca_key):
    old = x509.load_pem_x509_certificate(certificate.read_bytes())
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, extensions=list(old.extensions))
    builder = builder.not_valid_before(old.not_valid_before_utc).not_valid_after(datetime.now(UTC) + timedelta(days=2))
    key = serialization.load_pem_private_key(ca_key.read_bytes(), None)
    certificate.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))


def test_doctor_turns_on_an_http_api_whose_port_was_taken(cluster):
    assert "default" in cluster.run(f"KUBECONFIG={cluster.layout.kubeconfig} ctl get namespaces").stdout


@pytest.mark.long
def test_another_user_needs_no_remedy_for_a_port_offset_of_a_thousand(cluster):
    offset = LocalCluster.load(cluster.layout).settings.port_offset + 1000
    try:
        assert "HTTP API is off" not in cluster.computer.run("ctl", "up", f"--port-offset={offset}").stderr
        assert (cluster.computer.home / ".kube/config").exists()
    finally:
        cluster.computer.ctl("down", "--purge")


def test_doctor_repairs_a_stopped_component_an_exposed_key_and_an_expiring_certificate(cluster):
    cluster.kill("scheduler")
    (cluster.layout.pki / "ca.key").chmod(0o644)
    shorten_validity(cluster.layout.admin_tls().cert, cluster.layout.pki / "ca.key")
    cluster.repair("cluster-components", "cluster-keys", "cluster-certificates")


def test_doctor_repairs_a_hanging_component(cluster):
    cluster.run(f"kill -STOP {cluster.find('scheduler').pid}")
    cluster.repair("cluster-components")


def test_doctor_moves_a_running_cluster_that_has_lost_a_port(cluster):
    cluster.kill("scheduler")
    with cluster.listening(LocalCluster.load(cluster.layout).settings.port("scheduler")):
        cluster.repair("network-ports")


def test_doctor_opens_a_firewall_and_repairs_a_dead_redirect(cluster):
    cluster.kill("registry")
    cluster.kill("proxy")  # it would open the firewall by itself
    cluster.run("nft 'add table inet own; add chain inet own input { type filter hook input priority 0; }'")
    try:
        cluster.run("nft add rule inet own input iifname eth0 drop")
        cluster.repair("network-firewall")
    finally:
        cluster.run("nft delete table inet own")
    cluster.run(cluster.commands()["network-redirects"].split("'")[1])
    assert "network-redirects" not in cluster.commands()


def test_doctor_replaces_a_cluster_whose_ranges_overlap_a_network(cluster):
    cluster.run("ip route add 10.96.4.0/24 dev eth0")
    cluster.repair("network-ranges")
    cluster.run(f"{cluster.ctl} up --no-restart")  # the other tests rely on this setting


def test_doctor_repairs_the_proxy_variables_and_a_noexec_mount(host):
    host.run("mkdir 'my disk'; mount -t tmpfs -o noexec disk 'my disk'")
    setup = "export https_proxy=http://127.0.0.1:9 no_proxy=corp"
    ctl = "ctl --state-dir 'my disk/state'"
    commands = host.commands(setup, ctl)
    repaired = f"{setup}; {commands['network-proxy']}; {commands['disk-options']}"
    assert host.commands(repaired, ctl).keys().isdisjoint({"network-proxy", "disk-options"})


def test_kit_creates_a_missing_snapshot_and_replaces_a_damaged_one(host):
    use = "ctl test-cluster --no-containers --snapshot 'my snapshot' -- true"

    def follow_advice(problem):
        message = host.run(use, check=False).stderr
        assert problem in message
        host.run(message.rpartition("with: ")[2].replace("COMMAND", "true"))

    follow_advice("there is no snapshot")
    (host.home / "my snapshot/backup.tar").write_text("damaged")
    follow_advice("is damaged")
    host.run(use)


def test_kit_suggests_a_cluster_without_containers_to_a_user_without_privileges(host):
    restricted = "KNARR_ISOLATION=namespaces setpriv --bounding-set=-sys_admin,-net_admin"
    message = host.run(f"{restricted} ctl test-cluster -- true", check=False).stderr
    [command] = re.findall(r"'(ctl test-cluster [^']*)'", message)
    host.run(f"{restricted} {command} -- ctl get nodes")


def test_kit_reaches_and_removes_a_kept_cluster_from_a_shell_that_selects_another(host):
    test = "def test_fails(knarr_env):\n    knarr_env.ctl('create', 'configmap', 'evidence')\n    assert False\n"
    (host.home / "test_app.py").write_text(test)
    setup = f"export KNARR_STATE_DIR={host.layout.state_dir} DOCKER_CONTEXT=other"
    output = host.run(f"{setup}; pytest --knarr-no-containers --knarr-keep-failed test_app.py", check=False).stdout
    [(export, remove)] = re.findall(r"kept the cluster of .*\n(.*)\n(.*)\n", output)
    try:
        assert "evidence" in host.run(f'{setup}; {export}; [ -z "$DOCKER_CONTEXT" ]; ctl get configmaps').stdout
    finally:
        host.run(f"PATH=/usr/bin:/bin; {remove}")
    assert not Path(remove.split()[-1]).exists()


KILL_KEEPER = """
import contextlib, os, knarr
from knarr.linux import procfs
cluster = knarr.TemporaryCluster(containers=False)
cluster.start()
print(cluster.keep().splitlines()[-1])
for pid in procfs.pids():
    with contextlib.suppress(OSError):
        if str(cluster.state_dir) in procfs.command(pid):
            print(pid)
os.kill(cluster._keeper._pid, 9)
"""


def test_kit_removes_the_leftovers_of_a_killed_keeper(host):
    (host.home / "kill_keeper.py").write_text(KILL_KEEPER)
    remove, *pids = host.run("python kill_keeper.py").stdout.splitlines()
    [command] = re.findall(r"To finish, run: (.*)", host.run(remove, check=False).stderr)
    host.run(command)
    assert pids and not Path(remove.split()[-1]).exists()
    until(lambda: all(has_exited(int(pid)) for pid in pids))
