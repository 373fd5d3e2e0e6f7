"""Generated Services behave as they do with the real kube-proxy, and have the same DNS records as with CoreDNS.

``known_differences.yaml`` lists the exceptions. To compare other Services, and see the counts, run::

    KNARR_TEST_SEEDS=500:510 pytest -s -m long tests/e2e/proxy/test_references.py
"""

import itertools
import json
import os
import socket
import subprocess
import sys
from collections import ChainMap
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from support.envtest import ControlPlane
from support.known_differences import unexpected
from support.seeds import chosen_seeds
from support.traffic_twin import connections, names, objects
from support.traffic_twin.connections import Probe, responding
from support.traffic_twin.objects import CLIENT, LOCAL_PODS, NODES, OPEN_PORTS, REMOTE_PODS, STARTING_POD, ZONE, Case
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

KNOWN = Path(__file__).with_name("known_differences.yaml")
SEEDS = chosen_seeds(range(2, 8))
SAMPLES = [pytest.param([1], id="sample"), pytest.param(SEEDS, id="many", marks=pytest.mark.long)]
SERVICES = "/api/v1/namespaces/default/services"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
KNARR_DNS, COREDNS, UPSTREAM = "10.0.0.10", "127.0.0.2", "127.0.0.3"
KNARR_PROXY = (sys.executable, "-m", "knarr.proxy", "--node-name=a", "--service-cidr=10.0.0.0/24", "--kernel-path")
KUBE_PROXY = (
    *("kube-proxy", "--proxy-mode=iptables", "--hostname-override=a", "--cluster-cidr=10.244.0.0/16"),
    # With these flags, it changes no setting outside its network namespace.
    *("--conntrack-max-per-core=0", "--oom-score-adj=0"),
)


class Cluster:
    """An API server with two nodes, in the network namespace of node ``a``."""

    def __init__(self, ns: Any, plane: ControlPlane) -> None:
        self._ns = ns
        self._plane = plane
        self._markers = itertools.count()
        self._created: list[str] = []
        self.kubeconfig = plane.write_kubeconfig()
        for number, (name, address) in enumerate(NODES.items()):
            node = {
                "metadata": {"name": name, "labels": {"topology.kubernetes.io/zone": name}},
                "spec": {"podCIDR": f"10.244.{number}.0/24"},
                "status": {"addresses": [{"type": "InternalIP", "address": address}]},
            }
            self.call("POST", "/api/v1/nodes", node)

    def call(self, *request: Any) -> Any:
        return self._ns.call(self._plane.call, *request)

    def _create(self, path: str, obj: dict[str, Any]) -> Any:
        self._created.append(f"{path}/{obj['metadata']['name']}")
        return self.call("POST", path, obj)

    def replace_services(self, cases: list[Case]) -> Case:
        """Replace the Services of the last call with ``cases`` and a new marker, and return the marker."""
        while self._created:
            self.call("DELETE", self._created.pop())
        marker = objects.marker(next(self._markers))
        for case in (*cases, marker):
            service = self._create(SERVICES, {"metadata": {"name": case.name}, "spec": case.spec})
            if case.load_balancer:
                service["status"] = {"loadBalancer": {"ingress": [{"ip": case.load_balancer}]}}
                self.call("PUT", f"{SERVICES}/{case.name}/status", service)
            for at, item in enumerate(case.slices):
                metadata = {"name": f"{case.name}-{at}", "labels": {"kubernetes.io/service-name": case.name}}
                self._create(SLICES, {"metadata": metadata, **item})
        return marker

    @contextmanager
    def running(self, *command: str) -> Iterator[None]:
        with self._ns.call(subprocess.Popen, command) as process:
            try:
                yield
                assert process.poll() is None
            finally:
                process.terminate()


@pytest.fixture
def cluster(ns: Any, tmp_path: Path) -> Iterator[Cluster]:
    variables = os.environ | {"XDG_CACHE_HOME": str(tmp_path)}
    assets = subprocess.check_output([sys.executable, "-m", "knarr.ctl", "envtest"], env=variables, text=True)
    with ExitStack() as stack:
        yield Cluster(ns, ns.call(stack.enter_context, ControlPlane(Path(assets.strip()))))


@pytest.fixture
def clients(ns: Any) -> Iterator[dict[str, Any]]:
    """Build the nodes and pods, start their servers, and yield the network namespace of each kind of client."""
    with ExitStack() as stack:
        pod, backends, remote = (stack.enter_context(closing(type(ns)())) for _ in range(3))
        ns.connect_to(pod, "pod", f"{CLIENT}/24")
        ns.connect_to(backends, "backends", f"{STARTING_POD}/24")
        ns.connect_to(remote, "lan", f"{NODES['b']}/24")
        setups = {
            ns: [
                "route flush table local 10.244.0.0/24",
                "link add knarr0 up type bridge",
                "address add 10.244.0.1/24 dev knarr0",
                "link set backends master knarr0",
                "link set pod master knarr0",
                "link set pod type bridge_slave hairpin on",
                f"address add {NODES['a']}/24 dev lan",
                f"route add default via {NODES['b']}",
            ],
            pod: ["route add default via 10.244.0.1"],
            backends: ["route add default via 10.244.0.1", *(f"address add {ip} dev eth0" for ip in LOCAL_PODS)],
            remote: [f"route add default via {NODES['a']}", *(f"address add {ip} dev lo" for ip in REMOTE_PODS)],
        }
        for namespace, commands in setups.items():
            for command in commands:
                namespace.run("ip", *command.split())
            # A rate limit on ICMP errors would turn refusals into timeouts.
            namespace.run("sysctl", "-qw", "net.ipv4.icmp_ratemask=0", f"net.ipv4.ip_forward={int(namespace is ns)}")
        servers = [
            listen(address, port)
            for namespace, addresses in ((pod, [CLIENT]), (backends, LOCAL_PODS), (remote, [*REMOTE_PODS, NODES["b"]]))
            for address, port in itertools.product(addresses, OPEN_PORTS)
            for listen in (namespace.listen, namespace.datagram_socket)
        ]
        with responding(servers, connections.tell_addresses):
            yield {"pod": pod, "host": ns, "outside": remote}


def check(comparison: str, total: int, differences: list[str]) -> None:
    problems = unexpected(comparison, differences, is_complete=False, file=KNOWN)
    counts = {"same": total - len(differences), "listed": len(differences) - len(problems), "new": len(problems)}
    print(*sorted(differences), f"{comparison}: {json.dumps(counts)}", sep="\n")
    assert not problems, "\n".join(problems)


def wait_until_served(clients: dict[str, Any], marker: Case) -> None:
    target = (marker.spec["clusterIP"], marker.spec["ports"][0]["port"])

    def is_served(client: str) -> bool:
        outcome = clients[client].call(connections.observe, Probe(client, "ClusterIP", "TCP", target))
        return outcome == f"{LOCAL_PODS[0]}:{OPEN_PORTS[0]}"

    until(lambda: is_served("pod") and is_served("host"), "the proxy to serve the last Service", max_delay_s=0.2)


def observe_services(cluster: Cluster, clients: dict[str, Any], seed: int) -> dict[Probe, str]:
    cases = objects.proxied_services(seed, 24)
    wait_until_served(clients, cluster.replace_services(cases))
    probes = [probe for case in cases for probe in connections.probes(case)]

    def observe_from(client: str) -> dict[Probe, str]:
        return clients[client].call(connections.observe_all, [probe for probe in probes if probe.client == client])

    with ThreadPoolExecutor() as threads:
        return dict(ChainMap(*threads.map(observe_from, clients)))


@pytest.mark.needs("kube-proxy", "iptables", "nft")
@pytest.mark.parametrize("seeds", SAMPLES)
def test_services_behave_as_with_kube_proxy(ns: Any, clients: dict[str, Any], cluster: Cluster, seeds: range) -> None:
    results = []
    for command in (KNARR_PROXY, KUBE_PROXY):
        ns.run("nft", "flush", "ruleset")
        with cluster.running(*command, f"--kubeconfig={cluster.kubeconfig}"):
            results.append({seed: observe_services(cluster, clients, seed) for seed in seeds})
    ours, theirs = results
    differences = [
        f"{probe.client} to {probe.role} {probe.protocol} (seed {seed} {' '.join(probe.traits)}): "
        f"knarr {outcome}; kube-proxy {theirs[seed][probe]}"
        for seed in seeds
        for probe, outcome in ours[seed].items()
        if outcome != theirs[seed][probe]
    ]
    check("services", sum(map(len, ours.values())), differences)


def test_refusals_and_retries_in_the_kernel_cause_events(clients: dict[str, Any], cluster: Cluster) -> None:
    cases = []
    for name, pods in {"closed": [STARTING_POD], "mixed": [STARTING_POD, LOCAL_PODS[0]]}.items():
        endpoints = [{"addresses": [address]} for address in pods]
        slices = [{"addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "", "port": OPEN_PORTS[0]}]}]
        cases.append(Case(name, {"clusterIP": f"10.0.0.{20 + len(pods)}", "ports": [{"port": 80}]}, slices))

    def are_reported(case: Case, reason: str) -> bool:
        clients["pod"].call(connections.observe, Probe("pod", "ClusterIP", "TCP", (case.spec["clusterIP"], 80)))
        events = cluster.call("GET", f"/api/v1/events?fieldSelector=involvedObject.name={case.name}")["items"]
        return reason in [event["reason"] for event in events]

    marker = cluster.replace_services(cases)
    with cluster.running(*KNARR_PROXY, f"--kubeconfig={cluster.kubeconfig}"):
        wait_until_served(clients, marker)
        until(lambda: are_reported(cases[1], "NotPortable"))
        until(lambda: are_reported(cases[0], "ConnectionRefused"))


def respond_as_upstream(server: socket.socket) -> None:
    if server.type == socket.SOCK_DGRAM:
        query, client = server.recvfrom(4096)
        server.sendto(names.upstream_response(query), client)
        return
    connection, _ = server.accept()
    with connection, connection.makefile("rb") as stream:
        response = names.upstream_response(stream.read(int.from_bytes(stream.read(2))))
        connection.sendall(len(response).to_bytes(2) + response)


def compare_names(ns: Any, cluster: Cluster, seed: int, count: int) -> Iterator[str]:
    def ask_both(query: names.Query) -> list[str]:
        return [names.ask(server, query) for server in (KNARR_DNS, COREDNS)]

    cases = objects.named_services(seed, 30)
    last = names.Query(f"pod.{cluster.replace_services(cases).name}.default.svc.{ZONE}", "A", is_tcp=True)
    until(lambda: all(LOCAL_PODS[0] in response for response in ns.call(ask_both, last)), retry_on=OSError)
    for query in names.queries(seed, cases, count):
        ours, theirs = ns.call(ask_both, query)
        if ours != theirs:
            yield f"{query.kind} {query.name.lower()} (seed {seed} {query.subject}): knarr {ours}; CoreDNS {theirs}"


@pytest.mark.needs("coredns")
@pytest.mark.parametrize("seeds", SAMPLES)
def test_names_resolve_as_with_coredns(ns: Any, cluster: Cluster, tmp_path: Path, seeds: range) -> None:
    resolv_conf = tmp_path / "resolv.conf"
    resolv_conf.write_text(f"nameserver {UPSTREAM}\n")
    corefile = tmp_path / "Corefile"  # kubeadm's settings, without the cache
    corefile.write_text(f""".:53 {{
        bind {COREDNS}
        kubernetes {ZONE} in-addr.arpa ip6.arpa {{
            kubeconfig {cluster.kubeconfig} test
            pods insecure
            fallthrough in-addr.arpa ip6.arpa
        }}
        forward . {UPSTREAM}
    }}
    """)
    flags = (f"--kubeconfig={cluster.kubeconfig}", f"--cluster-dns={KNARR_DNS}", f"--resolv-conf={resolv_conf}")
    count = 400
    with (
        responding([ns.listen(UPSTREAM, 53), ns.datagram_socket(UPSTREAM, 53)], respond_as_upstream),
        cluster.running(*KNARR_PROXY, *flags),
        cluster.running("coredns", f"-conf={corefile}"),
    ):
        differences = [line for seed in seeds for line in compare_names(ns, cluster, seed, count)]
    check("dns", count * len(seeds), differences)
