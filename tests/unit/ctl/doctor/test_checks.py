"""Each finding, from fake facts. A check that reads any other fact fails."""

import json
import re
import subprocess
from contextlib import ExitStack
from ipaddress import IPv4Network, ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.containers.gpus import NVIDIA, Gpu, HostGpus, Problem
from knarr.control.kubelet.config import settings as housekeeping
from knarr.cri_runtime.engine.networks.definition import Network
from knarr.ctl.local.doctor import (
    cgroups,
    clock,
    cluster,
    disk,
    environment,
    gpus,
    host_platform,
    kernel,
    limits,
    network,
    other_tools,
    report,
)
from knarr.ctl.local.doctor.checks import CHECKS, QUICK, REPORTED
from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.ctl.local.doctor.facts import Facts, container_check
from knarr.ctl.local.doctor.facts.cluster import Certificate
from knarr.ctl.local.doctor.facts.disk import Disk, _supports_xattrs
from knarr.ctl.local.doctor.facts.host_platform import CONTAINER, PI, WSL
from knarr.ctl.local.doctor.facts.kernel import Cgroups
from knarr.ctl.local.doctor.facts.parsing import mount_of, parse_config, parse_mounts
from knarr.ctl.local.doctor.finding import Check, Finding, Level, Result, cannot_import, ok, run_checks
from knarr.ctl.local.host.port_conflicts import Conflict, forwarding_conflict
from knarr.ctl.local.state.errors import AddressTaken, LocalClusterError
from knarr.ctl.local.state.isolation import WITH_PTRACE, WITHOUT_PTRACE
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.linux.firewall.plan import Obstacle
from knarr.linux.host_profiles import HostProfile
from knarr.linux.resolver import PodResolvConf, for_pods

OK, NOTE, WARNING, ERROR = Level
OPTIONS = (*kernel.FEATURES, "NFT_SOCKET")
GIB = 1 << 30
ALL_MODULES = frozenset(module for module, _ in kernel.FEATURES.values())
DISK = {
    "path": Path("/var"),
    "mounted_on": "/var",
    "filesystem": "ext4",
    "options": frozenset({"rw"}),
    "free_bytes": 50 * GIB,
    "total_bytes": 100 * GIB,
    "free_inodes": 900,
    "total_inodes": 1000,
}
MODULES = {"has_modules": True, "modules_loaded": frozenset(), "release": "6.1.0"}
NO_MODULES = {**MODULES, "modules_on_disk": frozenset()}
INOTIFY = {"inotify_instances_max": 1024, "inotify_watches_max": 500_000, "inotify_instances_used": 10}
FILES = {"open_files_max": 1 << 20, "files_used": 1000, "files_max": 1 << 20}
SETTINGS = Settings("vm", "192.0.2.7")
RANGES = "10.244.0.0/16,10.96.0.0/16,10.98.0.0/24"
TAKEN = AddressTaken("apiserver", "127.0.0.1:7443", "python3 (pid 7)")
DROPS = Obstacle("pods do not reach the world", "chain FORWARD of table ip filter", "Run: nft insert rule x")
AS_MODULES = dict.fromkeys(OPTIONS, "m")
NO_MEMORY = Cgroups("v2", frozenset({"cpu", "pids"}))
UNLIMITED = {"user": 7, "has_cgroup": False}
APPARMOR = "kernel.apparmor_restrict_unprivileged_userns"
REFUSED = {"user": 7, "refusal": (container_check.USER, "Operation not permitted")}
NO_CALL = {"system_call_failure": "pidfd_open: no"}
PYTHONS = [Path("/home/ann/venv/bin/python"), Path("/usr/bin/python3")]
SELINUX = {"enforces_selinux": True, "interpreter_paths": PYTHONS, "starts_at_boot": False}
MYSQL = HostProfile("mysqld", "/usr/{,s}bin/mysqld", "/etc/apparmor.d/usr.sbin.mysqld")
MAN = HostProfile("/usr/bin/man", "/usr/bin/man")
SNAP = HostProfile("confine", "/snap/snapd/1/snap-confine")
SHORT = Certificate("store", 0, 40 * 86400)


def facts_with(**facts: Any) -> Any:
    user = {"ctl": "ctl", "user": 0, "places": [], "has_root_shell": True, "interpreter": "/v/python"}
    new_cluster = {"has_been_up": False, "http_api_command": "", "unreserved_networks": range(10)}
    namespaces = {"pod_isolation": WITHOUT_PTRACE, "proxied_ports": []}
    return SimpleNamespace(**user | new_cluster | namespaces | facts)


def disk_with(**changes: Any) -> Any:
    return {"disk": Disk(**{**DISK, **changes}), "layout": Layout(Path("/var/lib/knarr"))}


@pytest.mark.parametrize(
    ("check", "facts", "level", "text", "remedy"),
    [
        (kernel.version, {"release": "6.8.0-45-generic", "machine": "x86_64"}, OK, "6.8.0", ""),
        (host_platform.apparmor, {"user": 7, "apparmor_profiles": [SNAP]}, OK, "no AppArmor profile", ""),
        (host_platform.apparmor, {"apparmor_profiles": [MAN]}, OK, "unprivileged containers", ""),
        (host_platform.apparmor, {"user": 7, "apparmor_profiles": [MAN]}, NOTE, "/usr/bin/man", "apparmor/.remove"),
        (host_platform.apparmor, {"user": 7, "apparmor_profiles": [MYSQL]}, WARNING, "profile mysqld", MYSQL.file),
        (host_platform.apparmor, {"apparmor_profiles": [MYSQL]}, NOTE, "in privileged containers", MYSQL.file),
        (kernel.version, {"release": "5.10.0", "machine": "aarch64"}, OK, "aarch64", ""),
        (kernel.version, {"release": "5.4.0-150", "machine": "x86_64"}, ERROR, "older than 5.10", "reboot"),
        (kernel.version, {"release": "6.8.0", "machine": "riscv64"}, ERROR, "riscv64", "x86_64 or aarch64"),
        (kernel.overlay, {"filesystems": {"ext4", "overlay"}}, OK, "overlayfs", ""),
        (kernel.overlay, {"filesystems": {"ext4"}, "modules_on_disk": {"overlay"}}, OK, "overlayfs", ""),
        (kernel.overlay, {"filesystems": {"ext4"}, **NO_MODULES}, ERROR, "no overlayfs", "reboot"),
        (kernel.namespaces, {"namespaces": kernel.NAMESPACES[1:]}, ERROR, "mnt", "upgrade"),
        (kernel.namespaces, {"namespaces": kernel.NAMESPACES}, WARNING, "hostUsers", "upgrade"),
        (
            kernel.namespaces,
            {"namespaces": {*kernel.NAMESPACES, "user"}, "user_namespaces_max": 0},
            WARNING,
            "disabled",
            "sysctl -w user.max_user_namespaces=15000",
        ),
        (kernel.seccomp, {"has_seccomp": False}, ERROR, "CONFIG_SECCOMP_FILTER", "upgrade"),
        (kernel.features, {"kernel_config": dict.fromkeys(OPTIONS, "y")}, OK, "nftables", ""),
        (
            kernel.features,
            {"kernel_config": dict.fromkeys(OPTIONS, "m"), **MODULES, "modules_on_disk": ALL_MODULES | {"nft_socket"}},
            OK,
            "nftables",
            "",
        ),
        (
            kernel.features,
            {"kernel_config": dict.fromkeys(OPTIONS, "y") | {"VETH": "m"}, **NO_MODULES},
            ERROR,
            "no veth",
            "reboot",
        ),
        (kernel.features, {"kernel_config": dict.fromkeys(kernel.FEATURES, "y")}, NOTE, "nft_socket", "firewall"),
        (kernel.modules, NO_MODULES, WARNING, "6.1.0", "reboot"),
        (kernel.modules, {"has_modules": False, "modules_on_disk": frozenset()}, OK, "no modules", ""),
        (cgroups.version, {"cgroups": Cgroups("")}, ERROR, "no control groups", "mount -t cgroup2 none /sys/fs/cgroup"),
        (cgroups.version, {"cgroups": Cgroups("v2", top="/c", is_read_only=True)}, ERROR, "/c is read-only", "remount"),
        (cgroups.version, {"cgroups": Cgroups("v1 and v2")}, OK, "v1 and v2", ""),
        (cgroups.controllers, {"cgroups": Cgroups("v2", frozenset({"cpu", "pids"}))}, WARNING, "memory", "update-grub"),
        (
            cgroups.controllers,
            {"cgroups": Cgroups("v2", frozenset({"memory", "pids"}), is_root=False)},
            WARNING,
            "no cpu controller",
            "Delegate=yes",
        ),
        (kernel.version, {"release": "4.4.0-19041-Microsoft"}, ERROR, "WSL 1", "wsl --set-version"),
        (kernel.version, {"release": "6.6.0", "machine": "aarch64 with 32-bit programs"}, ERROR, "32-bit", "64-bit"),
        (
            kernel.features,
            {"kernel_config": dict.fromkeys(OPTIONS, "y"), **NO_MODULES, "user": 7},
            ERROR,
            "no inet_diag",
            "reboot",
        ),
        (kernel.modules, NO_MODULES | {"places": [CONTAINER]}, OK, "host", ""),
        (kernel.features, {"kernel_config": AS_MODULES, **NO_MODULES, "places": [CONTAINER]}, OK, "nftables", ""),
        (
            kernel.features,
            {
                "kernel_config": dict.fromkeys(OPTIONS, "y") | {"NFT_FIB_INET": "n"},
                **NO_MODULES,
                "places": [WSL],
            },
            ERROR,
            "nft_fib_inet",
            "wsl --update",
        ),
        (cgroups.controllers, {"cgroups": NO_MEMORY, "places": [PI]}, WARNING, "memory", "/boot/firmware/cmdline.txt"),
        (cgroups.version, UNLIMITED | {"cgroups": NO_MEMORY, "places": [PI]}, NOTE, "no control group", "cmdline.txt"),
        (cgroups.version, UNLIMITED | {"cgroups": Cgroups("v1 and v2"), "places": [WSL]}, NOTE, "CPU", "wsl.conf"),
        (cgroups.version, UNLIMITED | {"cgroups": Cgroups("v1")}, NOTE, "no control group", "cgroup v2"),
        (
            cgroups.controllers,
            {"user": 7, "has_cgroup": True, "cgroups": Cgroups("v2"), "delegated": {"memory", "pids"}},
            WARNING,
            "no cpu controller",
            "user@.service",
        ),
        (cgroups.session, {"user": 7, "has_cgroup": True, "lingers": False}, NOTE, "log out", "enable-linger"),
        (
            host_platform.privileges,
            REFUSED | {"blocking_sysctls": [APPARMOR]},
            ERROR,
            "AppArmor",
            f"sysctl -w {APPARMOR}=0",
        ),
        (
            host_platform.privileges,
            REFUSED | {"blocking_sysctls": ["user.max_user_namespaces"]},
            ERROR,
            "disabled",
            "namespaces=15000",
        ),
        (
            host_platform.privileges,
            REFUSED | {"blocking_sysctls": [], "places": [CONTAINER]},
            ERROR,
            "user",
            "seccomp=unconfined",
        ),
        (disk.upper_layer, disk_with(filesystem="overlay") | {"places": [CONTAINER]}, ERROR, "", "-v knarr:/var/lib"),
        (
            network.port_forwarding,
            {"user": 7, "has_live_namespaces": True, "forwarded": None},
            ERROR,
            "has exited",
            "ctl up",
        ),
        (host_platform.privileges, REFUSED | {"blocking_sysctls": [APPARMOR]}, ERROR, "", "doctor --apparmor-profile"),
        (cgroups.session, {"places": [WSL], "ends_with_session": False}, NOTE, "last terminal", "instanceIdleTimeout"),
        (host_platform.selinux, SELINUX, NOTE, "execute /home/ann/venv/bin/python", "/opt"),
        (host_platform.selinux, SELINUX | {"starts_at_boot": True}, WARNING, "'ctl up --boot' fails", "/opt"),
        (host_platform.selinux, SELINUX | {"user": 7}, OK, "enforcing", ""),
        (host_platform.selinux, SELINUX | {"interpreter_paths": [Path("/homer/python")]}, OK, "enforcing", ""),
        (host_platform.selinux, SELINUX | {"enforces_selinux": False}, OK, "not enforcing", ""),
        (cgroups.session, {"ends_with_session": True}, WARNING, "KillUserProcesses", "ctl up --boot"),
        (limits.inotify, INOTIFY, OK, "10 of 1024", ""),
        (limits.inotify, INOTIFY | {"inotify_instances_max": 128}, NOTE, "128 inotify", "max_user_instances=1024"),
        (limits.inotify, INOTIFY | {"inotify_instances_used": 1000}, WARNING, "1000 of 1024", "instances=4096"),
        (limits.inotify, INOTIFY | {"inotify_watches_max": 8192}, NOTE, "8192 inotify watches", "max_user_watches"),
        (limits.open_files, FILES | {"open_files_max": 4096}, WARNING, "4096", "ulimit -n 65536"),
        (limits.open_files, FILES | {"open_files_max": 256}, ERROR, "256", "ulimit -n 65536"),
        (limits.open_files, FILES | {"files_used": 1 << 20}, WARNING, "on this host", "fs.file-max=2097152"),
        (limits.open_files, FILES | {"open_files_max": 256, "has_root_shell": False}, ERROR, "256", "sudo prlimit"),
        (other_tools.engines, {"programs": {"podman"}, "ctl": "ctl --state-dir /s"}, NOTE, "podman", "/s image load"),
        (
            network.ports,
            {"ports_taken": [], "settings": SETTINGS, "http_api_command": "ctl down && ctl up"},
            WARNING,
            "kubectl cannot reach the cluster, because port 6443",
            "ctl down && ctl up",
        ),
        (limits.pids, {"threads_used": 30_000, "threads_max": 32_768}, WARNING, "30000 of 32768", "pid_max=131072"),
        (limits.connections, {"conntrack_used": 0, "conntrack_max": 0}, OK, "no connections", ""),
        (limits.connections, {"conntrack_used": 99, "conntrack_max": 100}, WARNING, "dropped", "conntrack_max=400"),
        (disk.space, disk_with(), OK, "50.0 GiB", ""),
        (disk.space, disk_with(free_bytes=GIB // 2), ERROR, "0.5 GiB", "ctl --state-dir DIR up"),
        (disk.space, disk_with(free_bytes=2 * GIB), NOTE, "2.0 GiB", "ctl image prune -a"),
        (disk.inodes, disk_with(free_inodes=20), ERROR, "20 inodes", "ctl --state-dir DIR up"),
        (disk.inodes, disk_with(free_inodes=0, total_inodes=0), OK, "not limited", ""),
        (disk.upper_layer, disk_with(), OK, "ext4", ""),
        (disk.upper_layer, disk_with(filesystem="tmpfs", has_xattrs=False), ERROR, "attributes", "--state-dir"),
        (disk.upper_layer, disk_with(filesystem="nfs4"), ERROR, "nfs4", "ctl --state-dir DIR up"),
        (disk.upper_layer, disk_with(filesystem="overlay"), ERROR, "overlay", "ctl --state-dir DIR up"),
        (disk.upper_layer, disk_with(filesystem="fuse.sshfs"), ERROR, "sshfs", "ctl --state-dir DIR up"),
        (disk.upper_layer, disk_with(filesystem="virtiofs"), ERROR, "shared directory (virtiofs)", "own disk"),
        (disk.upper_layer, disk_with(options=frozenset({"ro"})), ERROR, "read-only", "ctl --state-dir DIR up"),
        (disk.mount_options, disk_with(options=frozenset({"noexec"})), WARNING, "volumes", "remount,exec,dev /var"),
        (disk.mount_options, disk_with(options=frozenset({"nodev"})), NOTE, "device files", ""),
        (clock.time, {"certificates": [SHORT], "store_written_s": 0, "now_s": 1e6}, OK, "not behind", ""),
        (clock.time, {"certificates": [], "store_written_s": 0, "now_s": 1e6}, OK, "not behind", ""),
        (
            clock.time,
            {"certificates": [Certificate("ca", 10 * 86400, 2e9)], "store_written_s": 0, "now_s": 86400},
            ERROR,
            "9 days behind the cluster's certificates",
            "timedatectl set-ntp true",
        ),
        (
            clock.time,
            {"certificates": [], "store_written_s": 7200, "now_s": 3600},
            WARNING,
            "is about an hour behind",
            "timedatectl",
        ),
        (
            clock.check_synchronization,
            {"is_clock_synchronised": False},
            NOTE,
            "not synchronized",
            "timedatectl set-ntp true",
        ),
        (network.ports, {"ports_taken": []}, OK, "free", ""),
        (
            network.ports,
            {"ports_taken": [TAKEN], "port_offset_command": "ctl up --port-offset 300"},
            ERROR,
            "python3 (pid 7) is using port 7443, which the apiserver needs",
            "ctl up --port-offset 300",
        ),
        (
            network.ranges,
            {"settings": SETTINGS, "routes": {IPv4Network("0.0.0.0/0"): "eth0"}},
            OK,
            "no other network",
            "",
        ),
        (
            network.ranges,
            {"settings": SETTINGS, "routes": {IPv4Network("10.244.0.0/14"): "tun0"}},
            NOTE,
            "10.244.0.0/14 on tun0 overlaps the cluster's addresses (10.244.0.0/16)",
            "ctl up --network 4",
        ),
        (
            network.ranges,
            {"settings": SETTINGS, "routes": {IPv4Network("10.0.0.0/8"): "wg0"}},
            NOTE,
            "10.0.0.0/8 on wg0 overlaps the cluster's addresses (10.244.0.0/16, 10.96.0.0/16, 10.98.0.0/24)",
            "",
        ),
        (
            network.ranges,
            {"settings": SETTINGS, "routes": {IPv4Network("10.96.4.0/24"): "tun0"}},
            WARNING,
            "pods or services with these addresses are unreachable",
            "ctl up --network 1",
        ),
        (
            network.ranges,
            {
                "settings": Settings("b", "192.0.2.8", joined="192.0.2.7:7443"),
                "routes": {IPv4Network("10.96.4.0/24"): "x"},
            },
            WARNING,
            "pods or services with these addresses are unreachable",
            "change the addresses of the network on x",
        ),
        (network.firewall, {"obstacles": []}, OK, "no packet filter", ""),
        (network.firewall, {"obstacles": [DROPS]}, WARNING, "FORWARD", "nft insert rule x"),
        (network.name_servers, {"resolver": PodResolvConf("nameserver 192.0.2.1\n")}, OK, "192.0.2.1", ""),
        (
            network.name_servers,
            {"resolver": for_pods("nameserver 127.0.0.1\n", [])},
            WARNING,
            "only 127.0.0.1",
            "nameserver ADDRESS",
        ),
        (network.proxies, {"environment": {"NO_PROXY": ""}, "settings": SETTINGS}, OK, "no proxy", ""),
        (
            network.proxies,
            {"environment": {"https_proxy": "http://p", "NO_PROXY": f"localhost,{RANGES}"}, "settings": SETTINGS},
            OK,
            "bypass the proxy",
            "",
        ),
        (
            network.proxies,
            {"environment": {"HTTPS_PROXY": "http://me:secret@p", "no_proxy": "corp"}, "settings": SETTINGS},
            WARNING,
            "https_proxy also applies to the cluster's 10.244.0.0/16",
            f"export NO_PROXY='corp,localhost,127.0.0.1,.svc,.cluster.local,{RANGES}'",
        ),
        (other_tools.engines, {"programs": {"dockerd", "containerd"}}, NOTE, "Docker is also", "docker save IMAGE"),
        (other_tools.engines, {"programs": {"init"}}, OK, "no other", ""),
        (other_tools.clusters, {"programs": {"kubelet"}}, WARNING, "(kubelet is", "systemctl disable --now kubelet"),
        (other_tools.cni, {"cni_files": ["10-calico.conflist"]}, NOTE, "10-calico.conflist", "--cni-conf-dir"),
        (environment.python, {"python": (3, 15, 1)}, OK, "3.15.1", ""),
        (environment.system_calls, {"system_call_failure": ""}, OK, "pidfd_open", ""),
        (environment.system_calls, NO_CALL, ERROR, "pidfd_open: no", "ctypes"),
        (host_platform.isolation, {"uses_ptrace": False, "refusal": None}, OK, "with namespaces", ""),
        (host_platform.isolation, REFUSED | {"uses_ptrace": False}, NOTE, "without", "KNARR_ISOLATION=ptrace"),
        (host_platform.isolation, {"uses_ptrace": True, "ptrace_refusal": ""}, NOTE, "hostile images", ""),
        (host_platform.isolation, {"uses_ptrace": True, "ptrace_refusal": "no"}, ERROR, "forbids ptrace", "seccomp"),
        (environment.python, {"python": (3, 16, 0)}, NOTE, "newer", ""),
        (environment.dependencies, {"requirements": {"protobuf>=6.31": "6.31"}}, OK, "1 required", ""),
        (
            environment.dependencies,
            {"requirements": {"protobuf>=6.31,<8": "5.29.3"}, "install_command": "/v/python -m pip install"},
            ERROR,
            "protobuf>=6.31,<8 is needed, and 5.29.3 is installed",
            "/v/python -m pip install 'protobuf>=6.31,<8'",
        ),
        (cluster.components, {"components": {}}, OK, "no cluster", ""),
        (cluster.components, {"components": {"store": "Stopped", "proxy": "Stopped"}}, OK, "no cluster", ""),
        (cluster.components, {"components": {"store": "Healthy"}}, OK, "all running", ""),
        (cluster.components, {"components": {"cri_runtime": "Healthy", "store": "Stopped"}}, OK, "all running", ""),
        (
            cluster.components,
            {"components": {"store": "Healthy", "proxy": "Stopped"}, "logs": Path("/l")},
            ERROR,
            "the proxy is not running",
            "/l/proxy.log",
        ),
        (
            cluster.components,
            {"components": {"store": "Unhealthy"}, "logs": Path("/l")},
            ERROR,
            "the store is running but unhealthy",
            "ctl up",
        ),
        (cluster.local_ca, {"outdated_local_ca": ""}, OK, "up to date", ""),
        (cluster.local_ca, {"outdated_local_ca": "from knarr 0.3"}, WARNING, "from knarr 0.3", "ctl trust"),
        (cluster.keys, {"exposed_keys": []}, OK, "not accessible", ""),
        (cluster.keys, {"exposed_keys": [Path("/s/pki/ca.key")]}, WARNING, "/s/pki/ca.key", "ctl up"),
        (cluster.certificates, {"certificates": [SHORT], "now_s": 0}, OK, "30 days", ""),
        (cluster.certificates, {"certificates": [SHORT], "now_s": 35 * 86400}, WARNING, "in 5 days: store", "ctl up"),
        (cluster.certificates, {"certificates": [SHORT], "now_s": 41 * 86400}, ERROR, "have expired", "ctl up"),
    ],
)
def test_facts_lead_to_a_finding_with_its_remedy(check: Any, facts: Any, level: Level, text: str, remedy: str) -> None:
    [finding] = check(facts_with(**facts))
    assert finding.level is level and text in finding.text and remedy in finding.remedy
    assert bool(finding.remedy) == bool(remedy)
    assert "secret" not in finding.text + finding.remedy


@pytest.mark.parametrize(
    ("version", "requirement", "holds"),
    [
        ("6.31", "protobuf>=6.31", True),
        ("6.31.0", "protobuf>=6.31", True),
        ("6.4", "protobuf>=6.31", False),
        ("7.0.0rc1", "protobuf>=6.31,<7", False),
        ("1.78.0", "grpcio>=1.76,!=1.78.0", False),
        ("2", "x", True),
    ],
)
def test_versions_are_compared_by_number(version: str, requirement: str, holds: bool) -> None:
    assert environment.satisfies(version, requirement) is holds


def test_shifted_ports_and_ports_in_use_on_the_host_are_reported() -> None:
    ports = [
        {"machine": "0.0.0.0:20080", "cluster": "0.0.0.0:80", "problem": ""},
        {"machine": "127.0.0.1:8080", "cluster": "10.98.0.1:8080", "problem": "Address already in use"},
        {"machine": "127.98.0.1:8080", "cluster": "10.98.0.1:8080", "problem": ""},
    ]
    moved, taken, outbound = network.port_forwarding(
        facts_with(
            user=7,
            has_live_namespaces=True,
            forwarded={"program": "pasta", "ports": ports},
            forwarding_conflict=forwarding_conflict,
        )
    )
    assert (moved.level, taken.level, outbound.level) == (NOTE, WARNING, OK)
    assert "0.0.0.0:20080" in moved.text and "127.0.0.1:8080: Address already in use" in taken.text


def test_a_node_port_in_use_is_reported_and_an_unchecked_proxy_is_not_called_healthy() -> None:
    conflict = Conflict("service default/web: cannot listen on 0.0.0.0:30080: in use by nginx (pid 7)", "stop it")
    (taken,) = network.service_ports(facts_with(service_conflicts=[conflict]))
    assert taken.level is WARNING and "nginx (pid 7)" in taken.text
    (unchecked,) = network.service_ports(facts_with(service_conflicts=None))
    assert "no service proxy responds" in unchecked.text


@pytest.mark.root
def test_programs_in_other_network_namespaces_do_not_count(tmp_path: Path) -> None:
    with ExitStack() as stack:
        for name, prefix in (("node-here", []), ("node-elsewhere", ["unshare", "--net"])):
            (tmp_path / name).symlink_to("/bin/sh")
            command = [*prefix, tmp_path / name, "-c", "echo; read line"]
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            process.stdout.readline()
        assert Facts(Layout(tmp_path)).programs & {"node-here", "node-elsewhere"} == {"node-here"}


def test_the_eviction_thresholds_are_those_of_the_kubelet() -> None:
    assert disk.EVICTION_BYTES == housekeeping.SHARED_EVICTION_BYTES
    assert housekeeping.EVICTION_HARD["nodefs.available"] == f"{disk.EVICTION_SHARE:.0%}"
    assert housekeeping.EVICTION_HARD["nodefs.inodesFree"] == f"{disk.INODES_SHARE:.0%}"


def test_a_fact_that_cannot_be_read_is_reported_and_stops_nothing() -> None:
    def fails(err: Exception) -> Any:
        def check(facts: Any) -> Any:
            raise err

        return check

    checks = [
        Check("root", fails(PermissionError(13, "no", "/secret"))),
        Check("unseen", fails(FactUnavailable("there is no such file"))),
        Check("odd", fails(ValueError("the file is not UTF-8"))),
        Check("lab", fails(LocalClusterError("all networks are taken: stop one"))),
        Check("good", lambda facts: [ok("fine")]),
    ]
    results = run_checks(checks, facts_with(as_root="sudo /v/bin/ctl doctor"))
    assert [result.finding for result in results] == [
        Finding(NOTE, "not checked: requires root (/secret)", "sudo /v/bin/ctl doctor", is_skipped=True),
        Finding(NOTE, "not checked: there is no such file", is_skipped=True),
        Finding(NOTE, "not checked: the file is not UTF-8", is_skipped=True),
        Finding(ERROR, "all networks are taken: stop one"),
        Finding(OK, "fine"),
    ]
    assert not report.is_ready(results) and report.is_ready(results[:2])
    assert report.warnings(results) == "warning: all networks are taken: stop one\n"
    document = json.loads(report.as_json(results))
    assert document["ready"] is False and document["findings"][0]["remedy"] == "sudo /v/bin/ctl doctor"
    assert "\n  root: sudo /v/bin/ctl doctor\n" in report.as_text(results)
    verdict = "This host is not ready for a cluster: 1 error, no warnings, 3 checks skipped."
    assert report.verdict(results) == verdict


@pytest.mark.parametrize(
    ("message", "remedy"),
    [
        ("libstdc++.so.6: cannot open shared object file: No such file or directory", "apt-get install libstdc++6"),
        ("Error loading shared library libstdc++.so.6: No such file or directory (needed by x)", "apk add libstdc++"),
        ("libffi.so.8: cannot open shared object file: No such file or directory", "package that contains libffi.so.8"),
        ("libz-0a1b2c3d.so.1: cannot open shared object file: No such file or directory", "reinstall knarr"),
        ("No module named 'grpc'", "reinstall knarr"),
    ],
)
def test_a_missing_system_library_is_not_blamed_on_the_installation(message: str, remedy: str) -> None:
    assert remedy in cannot_import(ImportError(message)).remedy


def test_the_docs_explain_every_check() -> None:
    page = (Path(__file__).parents[4] / "docs/reference/doctor.md").read_text()
    documented = re.findall(r"^\| `([a-z-]+)`( \(also at startup\))? \|", page, re.MULTILINE)
    assert [name for name, _ in documented if "-" in name] == [check.name for check in CHECKS]
    assert [name for name, is_quick in documented if is_quick] == [check.name for check in QUICK]


def test_tables_of_the_kernel_are_read() -> None:
    mounts = parse_mounts(
        "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n"
        "23 22 8:2 / /my\\040disk rw,noexec - xfs /dev/sdb1 rw\n"
        "24 22 0:5 / /my\\040disk ro - tmpfs  rw\n"
    )
    assert mount_of("/my disk/x", mounts).filesystem == "xfs"
    assert mount_of("/my disk/x", reversed(mounts)).filesystem == "tmpfs"
    assert mount_of("/my disks", mounts).filesystem == "ext4"
    config = parse_config("CONFIG_VETH=m\n# CONFIG_DUMMY is not set\nCONFIG_HZ=250\n")
    assert config == {"VETH": "m", "HZ": "250"}


@pytest.mark.root
def test_the_facts_of_this_host_are_collected(tmp_path: Path) -> None:
    """Clusters start on this host, so no check may report an error."""
    facts = Facts(Layout(tmp_path / "none"))
    unreadable = [result for result in run_checks(CHECKS, facts) if "not checked" in result.finding.text]
    assert not unreadable
    failed = [result for result in run_checks(CHECKS, facts) if result.finding.level is ERROR]
    assert [result.check for result in failed if result.check != "network-ports"] == []
    assert facts.disk.path == tmp_path and facts.threads_used > 0 and facts.now_s > facts.store_written_s == 0.0


@pytest.mark.parametrize("installed", [[], ["pasta"]])
def test_passt_is_recommended_only_if_it_is_not_installed(installed):
    forwarded = {"program": "", "ports": []}
    host = SimpleNamespace(
        user=7, has_live_namespaces=True, forwarded=forwarded, uplink_programs=installed, logs=Path()
    )
    [finding] = network.port_forwarding(host)
    assert ("outside.log" if installed else "install passt") in finding.remedy
    assert ("install" in finding.remedy) != bool(installed)


def test_a_terminal_shows_only_the_findings_that_need_attention():
    findings = [Finding(ERROR, "broken"), Finding(OK, "fine"), Finding(NOTE, "odd"), Finding(NOTE, "slow", "tune it")]
    results = [Result("disk", finding) for finding in findings]
    assert report.as_list(results, is_verbose=False).splitlines() == [
        *("note: disk: slow", "  What to do: tune it", "", "error: disk: broken"),
        "This host is not ready for a cluster: 1 error, no warnings.",
        "To see all 4 results, add --verbose.",
    ]
    assert all(finding.text in report.as_list(results, is_verbose=True) for finding in findings)


@pytest.mark.parametrize(
    ("routes", "level", "text"),
    [
        ({"172.18.0.0/16": "br-abc", "172.19.0.0/16": "tun0"}, OK, "no Docker network"),
        ({"172.18.4.20/32": "wlan0", "172.18.4.0/22": "wlan0"}, WARNING, "172.18.4.0/22 on wlan0"),
        ({"fd00::/48": "wg0"}, WARNING, "shop (fd00::/64)"),
    ],
)
def test_docker_networks_are_compared_with_the_routes_of_other_devices(routes: dict, level: Level, text: str) -> None:
    shop = Network("abc", "shop", pools=[{"Subnet": "172.18.0.0/16"}, {"Subnet": "fd00::/64"}])
    parsed = [(ip_network(subnet), device) for subnet, device in routes.items()]
    [finding] = network.docker_networks(facts_with(docker_networks=[shop], all_routes=parsed))
    assert finding.level is level and text in finding.text


def test_the_kernel_is_asked_whether_a_file_system_has_extended_attributes() -> None:
    assert not _supports_xattrs(Path("/proc"), "user")
    assert _supports_xattrs(Path("/dev/shm"), "security")


@pytest.mark.parametrize(
    ("has_ptrace", "disk", "level"),
    [
        (False, {"filesystem": "overlay"}, ERROR),
        (True, {"filesystem": "overlay"}, NOTE),
        (True, {"options": {"ro"}}, ERROR),
    ],
)
def test_what_only_namespaces_need_is_a_note_with_its_remedy_if_pods_use_ptrace(has_ptrace, disk, level) -> None:
    (check,) = (check for check in REPORTED if check.name == "disk-overlay")
    (found,) = check.run(facts_with(pod_isolation=WITH_PTRACE if has_ptrace else WITHOUT_PTRACE, **disk_with(**disk)))
    assert found.level is level and "another disk" in found.remedy


@pytest.mark.parametrize(
    ("may_administer", "isolation", "is_advised"),
    [(False, WITH_PTRACE, False), (True, WITH_PTRACE, True), (False, WITHOUT_PTRACE, True)],
)
def test_privileges_are_advised_to_those_who_can_have_them_or_need_them(may_administer, isolation, is_advised) -> None:
    (check,) = (check for check in REPORTED if check.name == "place-rights")
    refused = REFUSED | {"places": [CONTAINER], "blocking_sysctls": []}
    (found,) = check.run(facts_with(**refused, pod_isolation=isolation, may_administer=may_administer))
    assert ("--privileged" in found.remedy, "cannot start" in found.text) == (is_advised, isolation is WITHOUT_PTRACE)


def test_a_terminal_shows_the_gpus_and_what_their_driver_lacks() -> None:
    def shown(host: HostGpus) -> str:
        return report.as_list(run_checks([Check("gpu", gpus.devices)], facts_with(gpus=host)), is_verbose=False)

    host = HostGpus([Gpu(0, "GPU-5", "RTX", NVIDIA, "/dev/nvidia5")], [Problem(NVIDIA, "No uvm.", "Load it.")])
    expected = ["ok: gpu: GPU 0: RTX (nvidia.com/gpu=GPU-5)", "warning: gpu: No uvm.", "  What to do: Load it."]
    assert shown(host).splitlines()[:3] == expected
    assert "gpu" not in shown(HostGpus())
