"""Networks and published ports of a node without namespaces, as seen by its containers, its user and other accounts."""

import io
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import docker
import pytest
from docker.models.containers import Container
from docker.types import IPAMConfig, IPAMPool
from support.rootless_host import ADDRESS, FAR, ROUTER, Computer
from support.waiting import until

from knarr.linux.ptrace_mode import PTRACE_VARIABLE
from knarr.network.loopback import addresses

pytestmark = [
    pytest.mark.root,
    pytest.mark.xdist_group("ptrace networks"),
    pytest.mark.timeout(300),
    pytest.mark.needs("busybox"),
    pytest.mark.filterwarnings("ignore:unclosed <socket.socket:ResourceWarning"),
]

PYTHON = str(Path(sys.executable).with_name("python"))
GATEWAY = "10.244.0.1"
SERVER = """
import select, socket, sys
name, *endpoints = sys.argv[1:]
sockets = []
for kind, ip, port in map(str.split, endpoints):
    sock = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, 2 if kind == "udp" else 1)
    if ":" in ip:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, kind == "tcp6")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind != "udp")
    sock.bind((ip, int(port)))
    if kind != "udp":
        sock.listen()
    sockets.append(sock)
print("ready", flush=True)
while True:
    for sock in select.select(sockets, [], [])[0]:
        if sock.type == 2:
            client = sock.recvfrom(9)[1]
            sock.sendto(f"{name} {client[0]}".encode(), client)
        else:
            connection, client = sock.accept()
            connection.sendall(f"{name} {client[0]}".encode())
            connection.close()
"""
"""Listens on each ``KIND IP PORT``, and tells each client its own name and the client's address."""
CLIENT = """
import errno, socket, sys
for kind, host, port in map(str.split, sys.argv[1:]):
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, 2 if kind == "udp" else 1) as sock:
            sock.settimeout(60)
            if kind.startswith("bound"):
                sock.bind((kind.partition("=")[2], 0))
            sock.connect((host, int(port)))
            if kind == "udp":
                sock.send(b"?")
            print(sock.recv(99).decode() or "closed")
    except OSError as err:
        print(errno.errorcode.get(err.errno, "unknown"))
"""
"""Prints the answer of each ``KIND HOST PORT``, or the error."""
SENDER = """
import ctypes, errno, socket, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
def send_many(sock, family, ip, port):
    address, data = (ctypes.create_string_buffer(text, 16) for text in
                     (struct.pack("=H", family) + port.to_bytes(2) + socket.inet_aton(ip), b"?"))
    vector = ctypes.create_string_buffer(struct.pack("PN", ctypes.addressof(data), 1))
    header = struct.pack("PIPN32x", ctypes.addressof(address), 16, ctypes.addressof(vector), 1)
    if libc.sendmmsg(sock.fileno(), ctypes.create_string_buffer(header), 1, 0) < 0:
        raise OSError(ctypes.get_errno(), "")
ways = [
    (socket.AF_INET, 1, lambda sock, *address: sock.connect(address)),
    (socket.AF_INET, 1, lambda sock, *address: sock.sendto(b"", socket.MSG_FASTOPEN, address)),
    (socket.AF_INET6, 1, lambda sock, ip, port: sock.connect((f"::ffff:{ip}", port))),
    (socket.AF_INET, 2, lambda sock, *address: sock.connect(address) or sock.send(b"?")),
    (socket.AF_INET, 2, lambda sock, *address: sock.sendto(b"?", address)),
    (socket.AF_INET6, 2, lambda sock, ip, port: sock.sendmsg([b"?"], [], 0, (f"::ffff:{ip}", port))),
    (socket.AF_INET, 2, lambda sock, *address: send_many(sock, socket.AF_INET, *address)),
    (socket.AF_INET, 2, lambda sock, *address: send_many(sock, socket.AF_UNSPEC, *address)),
]
for ip, port in map(str.split, sys.argv[1:]):
    answers = set()
    for family, kind, send in ways:
        with socket.socket(family, kind) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 60, 0))
            sock.setsockopt(socket.IPPROTO_IP, 11, 1)  # IP_RECVERR reports a refused datagram without a wait
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, 25, 1)
            try:
                send(sock, ip, int(port))
                answers.add(sock.recv(99).split()[0].decode())
            except OSError as err:
                answers.add("refused" if err.errno == errno.ECONNREFUSED else errno.errorcode[err.errno])
    print(*sorted(answers))
"""
"""Contacts each ``IP PORT`` with every protocol and system call, and prints the set of the servers' names or errors."""
TALKER = """
import os, select, signal, socket, sys, threading, time
def talk(name, sock):
    def read():
        poll = select.epoll()
        poll.register(sock, select.EPOLLIN)
        while poll.poll() and (data := os.read(sock.fileno(), 99)):
            os.write(1, b"".join(b"%s %c\\n" % (name.encode(), byte) for byte in data))
        os.write(1, f"{name} closed\\n".encode())
    threading.Thread(target=read).start()
    sockets.append(sock)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
sockets = []
for name, kind, host, port in map(str.split, sys.argv[1:]):
    sock = socket.socket(type=2 if kind == "udp" else 1)
    if host != "*":
        sock.connect((host, int(port)))
        if kind == "udp":
            sock.send(b"")
    else:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("", int(port)))
        if kind == "tcp":
            sock.listen()
    sockets.append((name, sock, host))
os.write(1, b"ready\\n")
for name, sock, host in [sockets.pop(0) for _ in sys.argv[1:]]:
    if host == "*" and sock.type == 2:
        sock.connect(sock.recvfrom(9)[1])
    talk(name, sock.accept()[0] if host == "*" and sock.type == 1 else sock)
os.write(1, b"connected\\n")
for letter in b"abcdef":
    signal.sigwait([signal.SIGUSR1])
    for sock in sockets:
        try:
            os.write(sock.fileno(), bytes([letter]))
        except OSError:
            pass
"""
"""Opens each ``NAME KIND HOST PORT``, and logs what arrives. SIGUSR1 sends the next letter on all connections."""
NAME_SERVER = f"""
from dnslib.server import DNSLogger, DNSServer
from dnslib.zoneresolver import ZoneResolver
server = DNSServer(ZoneResolver("far.test. 60 A {FAR}"), "127.0.0.53", 53, logger=DNSLogger("-request,-reply"))
print("ready", flush=True)
server.start()
"""
COMPOSE = """
services:
  db:
    image: box
    command: [nc, -ll, -p, "5432", -e, echo, rows]
    healthcheck: {test: [CMD, nc, 127.0.0.1, "5432"], interval: 0.2s, retries: 300}
    networks: [back]
  app:
    image: box
    command: [sh, -c, "nc db 5432 >/answer && exec sleep 999"]
    depends_on: {db: {condition: service_healthy}}
    networks: [front, back]
networks: {front: {}, back: {internal: true}}
"""


class Node:
    """A runtime of an ordinary user, and the image ``box``. Its processes end with ``stack``."""

    def __init__(self, computer: Computer, stack: ExitStack) -> None:
        self.computer, self._stack, home = computer, stack, computer.home
        self.state, self.host, self.log = home / "run", f"unix://{home}/x/run/docker.sock", home / "log"
        endpoint = f"unix://{home}/x/run/cri.sock"
        self._command = [*computer.as_user, f"{PTRACE_VARIABLE}=1", PYTHON, "-m", "knarr.cri_runtime"]
        self._command += [
            f"--root={home}/root",
            f"--state={self.state}",
            f"--listen={endpoint}",
            f"--engine-dir={home}/x",
        ]
        self._start()
        stack.callback(self._tear_down)
        self.from_host = f"--runtime-endpoint={endpoint}", f"--state-dir={home}/x", "image", "from-host"
        computer.ctl(*self.from_host, "busybox", PYTHON, "--tag=box")
        self.client = docker.DockerClient(self.host, version="auto", timeout=120)
        stack.callback(self.client.close)

    def _start(self) -> None:
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(self._command, stderr=log, cwd="/")
        until(lambda: "daemon serving" in self.log.read_text() or self._process.poll())
        assert self._process.poll() is None, self.log.read_text()

    def _tear_down(self) -> None:
        self._process.terminate()
        self._process.wait()
        subprocess.run([*self._command, "--teardown"], check=True, cwd="/")
        assert not (self.state / "network").exists()

    def crash(self) -> None:
        """Kill the runtime and its engine, and start the runtime again."""
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
        [engine] = [pid for pid in children if b"cri_runtime.engine" in Path(f"/proc/{pid}/cmdline").read_bytes()]
        os.kill(int(engine), signal.SIGKILL)
        self._process.kill()
        self._process.wait()
        self.client.close()
        self._start()

    def outside(self, pid: int, *words: str, uid: int = 0) -> None:
        """Start a Python server in the network namespace of ``pid``."""
        command = [
            "nsenter",
            "-t",
            str(pid),
            "-n",
            *(("-m", f"-S{uid}", f"-G{uid}") if uid else ()),
            PYTHON,
            "-c",
            *words,
        ]
        process = self._stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        self._stack.callback(process.kill)
        assert process.stdout.readline() == b"ready\n"

    def serve(self, name: str, *endpoints: str, **options: object) -> Container:
        """Start a container with the test server."""
        command = ["python", "-Sc", SERVER, name, *endpoints]
        container = self.client.containers.run("box", command, name=name, detach=True, **options)
        assert until(container.logs) == b"ready\n"
        container.reload()
        return container

    def ask(self, *endpoints: str, uid: int = 0, pid: int = 0) -> list[str]:
        """Run the test client on the host as the node's user or as ``uid``, or in the network namespace of ``pid``."""
        return self.run(CLIENT, *endpoints, uid=uid, pid=pid)

    def run(self, *words: str, uid: int = 0, pid: int = 0) -> list[str]:
        """Run a Python script where :meth:`ask` would, and return the lines that it prints."""
        other = ["nsenter", "-t", str(pid), "-n"] if pid else ["nsenter", "-t", str(self.computer.pid), "-n", "-m"]
        other += ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
        command = [*(other if uid or pid else self.computer.as_user), PYTHON, "-Sc", *words]
        return subprocess.check_output(command, text=True).splitlines()


def execute(container: Container, *command: str) -> str:
    result = container.exec_run(command)
    assert result.exit_code == 0, result.output
    return result.output.decode()


def ask(container: Container, *endpoints: str) -> list[str]:
    return execute(container, "python", "-Sc", CLIENT, *endpoints).splitlines()


def contact(container: Container, *endpoints: str) -> list[str]:
    return execute(container, "python", "-Sc", SENDER, *endpoints).splitlines()


def ip_of(container: Container, network: str = "bridge") -> str:
    container.reload()
    return container.attrs["NetworkSettings"]["Networks"][network]["IPAddress"]


@pytest.fixture(scope="module")
def shared_node() -> Iterator[Node]:
    with Computer() as computer, ExitStack() as stack:
        node = Node(computer, stack)
        node.outside(computer.pid, NAME_SERVER)
        node.outside(computer.pid, SERVER, "host", "tcp 0.0.0.0 5000", "udp 0.0.0.0 5000", "udp :: 5002")
        node.outside(computer.pid, SERVER, "private", "tcp 127.0.0.1 5001", "udp 127.0.0.1 5001")
        node.outside(computer.pid, SERVER, "resolver", "tcp 127.0.0.54 53", "udp 127.0.0.54 53")
        node.outside(computer.world, SERVER, "far", f"tcp {FAR} 80", f"udp {FAR} 80")
        yield node


@pytest.fixture
def node(shared_node: Node) -> Iterator[Node]:
    yield shared_node
    for container in shared_node.client.containers.list(all=True):
        container.remove(force=True)
    shared_node.client.networks.prune()
    assert not list(shared_node.state.glob("network/user-defined/*"))
    assert not list((shared_node.state / addresses.TABLE).glob("172.*"))
    assert "Traceback" not in shared_node.log.read_text()


def test_two_containers_have_the_same_ports_and_only_their_own_localhost(node: Node) -> None:
    endpoints = "tcp 0.0.0.0 5000", "udp 0.0.0.0 5000", "tcp 127.0.0.1 6000"
    one = node.serve("one", *endpoints, ports={"5000/tcp": 7001, "5000/udp": 7001, "6000/tcp": 7003})
    two = node.serve("two", *endpoints, ports={"5000/tcp": ("127.0.0.1", 7002)})
    published = "tcp 127.0.0.1 7001", "udp 127.0.0.1 7001", "tcp ::1 7001", f"udp {ADDRESS} 7001"
    assert node.ask(*published) == [f"one {GATEWAY}"] * 4
    assert node.ask("tcp 127.0.0.1 7002", "tcp 127.0.0.1 7003") == [f"two {GATEWAY}", "closed"]
    from_afar = node.ask(f"tcp {ADDRESS} 7001", f"tcp {ADDRESS} 7002", pid=node.computer.world)
    assert from_afar == [f"one {GATEWAY}", "ECONNREFUSED"]
    assert ask(one, "tcp localhost 5000", "tcp localhost 6000") == ["one 127.0.0.1"] * 2
    other = ip_of(two)
    answers = ask(one, f"tcp {other} 5000", f"bound {other} 5000", f"tcp {other} 6000", f"udp {other} 5000")
    assert answers == [f"two {ip_of(one)}", f"two {ip_of(one)}", "ECONNREFUSED", f"two {ip_of(one)}"]
    taken = one.exec_run(["python", "-Sc", SERVER, "again", "tcp 127.0.0.1 5000", "tcp bad input"])
    assert b"Address already in use" in taken.output


def test_a_server_cannot_bind_an_address_of_another_computer(node: Node) -> None:
    script = """
import errno, socket, sys
for ip in sys.argv[1:]:
    for kind in (1, 2):
        try:
            socket.socket(type=kind).bind((ip, 80))
            print("bound")
        except OSError as err:
            print(errno.errorcode[err.errno])
"""
    container = node.serve("server")
    output = execute(container, "python", "-Sc", script, ip_of(container), ADDRESS, FAR)
    assert output.split() == [*["bound"] * 2, *["EADDRNOTAVAIL"] * 4]


def test_another_account_reaches_only_the_published_port(node: Node) -> None:
    server = node.serve("server", "tcp 0.0.0.0 80", "tcp 0.0.0.0 81", ports={"80/tcp": 7001})
    ip, port = addresses.endpoint(addresses.read_site(server.attrs["NetworkSettings"]["SandboxKey"]), 81)
    assert node.ask("tcp 127.0.0.1 7001", f"tcp {ip} {port}", uid=54329) == [f"server {GATEWAY}", "closed"]
    assert node.ask(f"tcp {ip} {port}") == [f"server {GATEWAY}"]


def test_another_account_cannot_send_datagrams_or_queries(node: Node) -> None:
    node.client.networks.create("net")
    # Unlike recvfrom, read never stops in the tracer.
    reader = """
import os, socket
sock = socket.socket(type=2)
sock.bind(("", 81))
print("ready", flush=True)
while True:
    print(os.read(sock.fileno(), 99).decode(), flush=True)
"""
    server = node.client.containers.run("box", ["python", "-Sc", reader], detach=True, network="net", name="it")
    assert until(server.logs) == b"ready\n"
    site = addresses.read_site(node.client.api.inspect_container("it")["NetworkSettings"]["SandboxKey"])
    name_server = addresses.endpoint(site, 53, addresses.DNS)
    send = "import socket; socket.socket(type=2).sendto({!r}, {})".format
    node.run(send(b"stranger" * 9, addresses.endpoint(site, 81)), uid=54329)
    execute(server, "python", "-Sc", send(b"own", ("localhost", 81)))
    until(lambda: b"own" in server.logs())
    assert server.logs() == b"ready\nown\n"

    query = bytes.fromhex("000101000001000000000000") + b"\2it\0\0\1\0\1"
    queries = """
import socket
for kind, query in (2, {0!r}), (1, len({0!r}).to_bytes(2) + {0!r}):
    with socket.socket(type=kind) as sock:
        sock.settimeout({2})
        try:
            sock.connect({1})
            sock.send(query)
            print(socket.inet_ntoa(sock.recv(99)[-4:]))
        except OSError:  # also from inet_ntoa, after a close
            print("nothing")
""".format
    assert execute(server, "python", "-Sc", queries(query, ("127.0.0.11", 53), 60)).split() == ["172.18.0.2"] * 2
    assert node.run(queries(query, name_server, 0.5), uid=54329) == ["nothing"] * 2


def test_a_port_that_another_account_has_taken_gets_no_traffic(node: Node) -> None:
    late = node.serve("late", ports={"80/tcp": 7001})
    ip, port = addresses.endpoint(addresses.read_site(late.attrs["NetworkSettings"]["SandboxKey"]), 80)
    node.outside(node.computer.pid, SERVER, "stranger", f"tcp {ip} {port}", f"udp {ip} {port}", uid=54329)
    assert node.ask("tcp 127.0.0.1 7001") == ["closed"]
    endpoints = [f"{kind} {ip_of(late)} 80" for kind in ("tcp", "udp")]
    assert ask(node.serve("client"), *endpoints) == ["ECONNREFUSED"] * 2


def test_a_bound_udp_socket_gets_the_replies_of_containers_and_of_the_host(node: Node) -> None:
    server = node.serve("server", "udp :: 80")
    script = f"""
import socket
sock = socket.socket(type=2)
sock.bind(("", 81))
sock.settimeout(60)
for address in [("{ip_of(server)}", 80), ("{GATEWAY}", 5000)] * 2:
    sock.sendto(b"?", address)
    print(sock.recv(99).split()[0].decode())
"""
    assert execute(node.serve("client"), "python", "-Sc", script).split() == ["server", "host"] * 2


BOUND = """
import errno, socket, sys
far, own = sys.argv[1], socket.gethostbyname(socket.gethostname())
def bound(kind, ip, port, *options):
    sock = socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, kind)
    sock.settimeout(60)
    for option in options:
        sock.setsockopt(socket.SOL_SOCKET, option, 1)
    sock.bind((ip, port))
    return sock
def attempt(action):
    try:
        return action() or "ok"
    except OSError as err:
        return errno.errorcode.get(err.errno, "timeout")
def call(kind, ip, port, to):
    with bound(kind, ip, port) as sock:
        sock.connect((f"::ffff:{far}" if ":" in ip else far, to))
        if kind == 2:
            sock.send(b"?")
        answer = sock.recv(99).split()[0].decode()
        assert sock.getsockname()[0].endswith(own) or kind == 2, sock.getsockname()
        assert port in (0, sock.getsockname()[1]) and sock.getpeername()[1] == to
        return answer
for kind in 1, 2:
    sources = [("", 7001), (own, 7002), (own, 0), ("::", 7003), ("127.0.0.1", 7004)]
    print(*(attempt(lambda: call(kind, *source, 80)) for source in sources), attempt(lambda: call(kind, "", 7005, 9)))
print(*{call(2, "", port, 80) for port in range(8000, 8150)})
with bound(2, "", 7946) as gossip:
    for peer in [(far, 80), ("127.0.0.1", 80)] * 2:
        gossip.sendto(b"?", (far, 9))
        gossip.sendto(b"?", peer)
        print(gossip.recvfrom(99)[1] == peer, end=" ")
print()
for first, second, options in [
    ("", "", ()), ("", own, ()), ("", "127.0.0.1", ()), ("127.0.0.1", "", ()), ("::", "", ()), (own, "127.0.0.1", ()),
    ("", "", [socket.SO_REUSEADDR]), ("", "127.0.0.1", [socket.SO_REUSEADDR]), ("", "", [socket.SO_REUSEPORT]),
]:
    with bound(1, first, 9000, *options) as one:
        def listen_twice():
            with bound(1, second, 9000, *options) as other:
                one.listen()
                return attempt(other.listen).lower()
        print(attempt(listen_twice), attempt(lambda: one.bind((first, 9001))), end=" ")
"""
"""Uses sockets that are bound to a port. The argument is another host, which has servers on port 80."""


def test_a_bound_socket_reaches_other_hosts(node: Node) -> None:
    container = node.serve("it", "udp 0.0.0.0 80")
    assert execute(container, "python", "-Sc", BOUND, FAR).splitlines() == [  # as with dockerd
        *["far far far far EINVAL ECONNREFUSED"] * 2,
        "far",
        "True " * 4,
        "EADDRINUSE EINVAL " * 5 + "ok EINVAL " + "eaddrinuse EINVAL " * 2 + "ok EINVAL ",
    ]


def test_only_the_host_that_a_bound_socket_has_asked_can_answer(node: Node) -> None:
    far = f"""
import socket
sock, stranger = socket.socket(type=2), socket.socket(type=2)
sock.bind(("{FAR}", 81))
print("ready", flush=True)
client = sock.recvfrom(9)[1]
for port in client[1], 7946:
    stranger.sendto(b"stranger", ("{ADDRESS}", port))
sock.sendto(b"answer", client)
"""
    node.outside(node.computer.world, far)
    near = f"import socket; s = socket.socket(type=2); s.bind(('', 7946)); s.sendto(b'', ('{FAR}', 81))"
    assert execute(node.serve("it"), "python", "-Sc", f"{near}; s.settimeout(60); print(s.recv(9))") == "b'answer'\n"


GROUPS = """
import errno, select, socket, sys
ip = socket.inet_aton
def listen(own, groups):
    sockets = {}
    first, second = groups
    for name, bound, group in ("any1", "", first), ("any2", "", ""), ("first", first, ""), ("second", second, second):
        sock = socket.socket(type=2)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_IP, 8, 1)
        sock.bind((bound, 7400))
        if group and own:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, ip(group) + ip(own))
        sockets[sock] = name
    print("ready", flush=True)
    heard = []
    while True:
        ready = select.select(sockets, [], [])[0]
        sock = min(ready, key=lambda sock: sock.recv(99, socket.MSG_PEEK) == b"report")
        data, [(_, _, info)], _, sender = sock.recvmsg(99, 99)
        if data == b"report":
            sock.sendto(" ".join([sockets[sock], *sorted(heard)]).encode(), sender)
            continue
        text, _, claimed = data.decode().partition(" ")
        arrival = f"{sender[0]}:{sender[1]} {socket.inet_ntoa(info[8:])}"
        heard.append(f"{text}>{sockets[sock]}" if arrival == claimed and info[0] > 1 else f"{data}!={arrival}")
        sock.sendto(b"heard", sender)
def send(own, groups, broadcasts):
    def tell(text, to, answers, *options, port=0, connects=False):
        with socket.socket(type=2) as sock:
            sock.settimeout(60)
            sock.bind(("", port))
            for option in options:
                sock.setsockopt(*option)
            data = f"{text} {own}:{sock.getsockname()[1]} {to}".encode()
            try:
                sock.connect((to, 7400)) or sock.send(data) if connects else sock.sendto(data, (to, 7400))
            except OSError as err:
                print(text, errno.errorcode[err.errno])
            for _ in range(answers):
                sock.recv(9)
    allowed = socket.SOL_SOCKET, socket.SO_BROADCAST, 1
    tell("connected", groups[1], 0, connects=True)
    tell("unjoined", "239.9.9.9", 0)
    tell("loopback", groups[0], 0, (0, socket.IP_MULTICAST_IF, ip("127.0.0.1")))
    tell("forbidden", broadcasts[0], 0)
    tell("host", broadcasts[1], 0, allowed)
    tell("group", groups[0], 3, (0, socket.IP_MULTICAST_IF, ip(own)), port=7401)
    tell("subnet", broadcasts[0], 4, allowed)
    tell("everyone", "255.255.255.255", 4, allowed, (socket.SOL_SOCKET, 25, b"eth0"))  # SO_BINDTODEVICE
def report(host):
    with socket.socket(type=2) as sock:
        sock.settimeout(60)
        sock.sendto(b"report", (host, 7400))
        print(sock.recv(999).decode())
groups = "239.255.77.1", "224.0.0.251"
exec(sys.argv[1])
"""
"""Runs its argument. Each socket of ``listen`` notes what it hears, and the newest of them answers ``report``."""


def test_multicast_and_broadcast_reach_only_the_containers_of_the_network(node: Node) -> None:
    for name, number in ("front", 1), ("back", 2):
        node.client.networks.create(name, ipam=IPAMConfig(pool_configs=[IPAMPool(f"172.29.{number}.0/24")]))

    def listen(network: str, own: str) -> Container:
        command = ["python", "-Sc", GROUPS, f"listen({own!r}, groups)"]
        container = node.client.containers.run("box", command, detach=True, network=network)
        assert until(container.logs) == b"ready\n"
        return container

    def heard(container: Container) -> str:
        return execute(container, "python", "-Sc", GROUPS, "report('127.0.0.1')").strip()

    member, bystander, stranger = listen("front", "0.0.0.0"), listen("front", ""), listen("back", "0.0.0.0")
    node.outside(node.computer.world, GROUPS, f"listen({ROUTER!r}, groups)")
    broadcasts = "172.29.1.255", f"{ROUTER.rpartition('.')[0]}.255"
    sender = node.serve("sender", network="front")
    errors = execute(sender, "python", "-Sc", GROUPS, f"send({ip_of(sender, 'front')!r}, groups, {broadcasts})")
    assert errors == "forbidden EACCES\n"
    assert heard(member).split() == [  # as with dockerd
        *("any2", "connected>any1", "connected>any2", "connected>second", "everyone>any1", "everyone>any2"),
        *("group>any1", "group>any2", "group>first", "subnet>any1", "subnet>any2"),
    ]
    assert heard(bystander) == "any2 everyone>any1 everyone>any2 subnet>any1 subnet>any2"
    assert heard(stranger) == "any2"
    assert node.run(GROUPS, f"report({FAR!r})") == ["any2"]


ANCILLARY = """
import os, socket, struct
def exchange(family, bound, target, options, control=(), room=256):
    with socket.socket(family, socket.SOCK_DGRAM) as server, socket.socket(family, socket.SOCK_DGRAM) as client:
        for option in options:
            server.setsockopt(*option, 1)
        server.bind((bound, 0))
        client.sendmsg([b"?"], control, 0, (target, server.getsockname()[1]))
        _, received, flags, sender = server.recvmsg(9, room)
        print(received, flags, sender[0])
        server.sendmsg([b"!"], received if room == 256 else [], 0, sender)
        print(client.recvmsg(9, 256)[:3])
v6, hops = [(41, 49), (41, 51), (41, 66)], [(41, 52, struct.pack("i", 7)), (41, 67, struct.pack("i", 32))]
for room in (256, 70, 58, 40, 17, 8, 0):
    exchange(socket.AF_INET6, "::1", "::1", v6, hops, room)
exchange(socket.AF_INET6, "::", "::1", v6[1:])
exchange(socket.AF_INET6, "::ffff:127.0.0.1", "::ffff:127.0.0.1", v6)
exchange(socket.AF_INET, "127.0.0.1", "127.0.0.1", [(0, 8), (0, 12)])
os.setgid(6), os.setuid(5)
one, other = socket.socketpair()
other.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
for uid in (None, 5, 0):
    try:
        one.sendmsg([b"?"], [(1, 2, struct.pack("3i", os.getpid(), uid, 6))] if uid is not None else [])
        pid, *ids = struct.unpack("3i", other.recvmsg(9, 99)[1][0][2])
        print(pid == os.getpid(), ids)
    except OSError as err:
        print(err)
"""


def test_ancillary_data_is_that_of_the_kernel(node: Node) -> None:
    native = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "-", sys.executable, "-Sc", ANCILLARY]
    expected = subprocess.run(native, capture_output=True, text=True, check=True).stdout
    assert execute(node.serve("it"), "python", "-Sc", ANCILLARY).splitlines() == expected.splitlines()


def test_ipv6_sockets(node: Node) -> None:
    endpoints = "tcp :: 80", "tcp6 :: 81", "tcp 0.0.0.0 82", "tcp6 :: 82", "tcp ::1 83"
    server = node.serve("it", *endpoints, ports={f"{port}/tcp": 7000 + port for port in range(80, 84)})
    from_host = node.ask(*(f"tcp 127.0.0.1 {port}" for port in range(7080, 7084)))
    assert from_host == [f"it ::ffff:{GATEWAY}", "closed", f"it {GATEWAY}", "closed"]
    assert ask(server, *(f"tcp ::1 {port}" for port in range(80, 84))) == ["it ::1"] * 4
    with_ipv4 = ask(server, *(f"tcp 127.0.0.1 {port}" for port in range(80, 84)))
    assert with_ipv4 == ["it ::ffff:127.0.0.1", "ECONNREFUSED", "it 127.0.0.1", "ECONNREFUSED"]


def test_networks_are_separate_until_a_container_is_connected(node: Node) -> None:
    node.client.networks.create("front")
    back = node.client.networks.create("back", internal=True, ipam=IPAMConfig(pool_configs=[IPAMPool("172.30.0.0/24")]))
    db = node.serve("db", "tcp 0.0.0.0 80", "udp 0.0.0.0 80", network="back")
    app = node.serve("app", "tcp 0.0.0.0 80", network="front")
    assert ask(app, "tcp db 80", f"tcp {ip_of(db, 'back')} 80") == ["unknown", "EHOSTUNREACH"]
    back.connect(app, ipv4_address="172.30.0.77", aliases=["web"])
    assert ask(app, "tcp db 80", "udp db 80") == ["db 172.30.0.77"] * 2
    assert ask(db, "tcp web 80") == [f"app {ip_of(db, 'back')}"]
    outside = f"tcp {FAR} 80", "tcp far.test 80", "tcp 172.30.0.1 5000", f"tcp {GATEWAY} 5000"
    assert ask(db, *outside) == ["ENETUNREACH", "unknown", "EHOSTUNREACH", "ENETUNREACH"]
    back.disconnect(app)
    assert ask(db, "tcp 172.30.0.77 80") == ["EHOSTUNREACH"]
    assert ask(app, f"tcp {ip_of(db, 'back')} 80") == ["EHOSTUNREACH"]


@pytest.mark.parametrize("network", ["bridge", "custom", "host"])
def test_a_container_reaches_the_host_and_other_hosts_by_name(node: Node, network: str) -> None:
    node.client.networks.create("custom")
    client = node.serve("client", network=network, extra_hosts={"mine": "host-gateway"})
    answers = ask(client, "tcp host.docker.internal 5000", "tcp mine 5000", "tcp far.test 80", f"bound {FAR} 80")
    assert [answer[:9] for answer in answers[:2]] == ["host 127."] * 2
    assert answers[2:] == [f"far {ADDRESS}"] * 2
    own = f"import socket; s = socket.socket(type=2); s.connect(('{FAR}', 9)); print(s.getsockname()[0])"
    assert execute(client, "python", "-Sc", own).strip() == (ip_of(client, network) or ADDRESS)


def test_a_container_shares_the_network_of_another(node: Node) -> None:
    node.client.networks.create("net")
    donor = node.serve("donor", "tcp 127.0.0.1 81", network="net", ports={"80/tcp": 7001})
    guest = node.serve("guest", "tcp 0.0.0.0 80", network_mode="container:donor")
    assert node.ask("tcp 127.0.0.1 7001") == ["guest 172.18.0.1"]
    assert ask(guest, "tcp localhost 81", "tcp donor 80") == ["donor 127.0.0.1", "guest 172.18.0.2"]
    guest.remove(force=True)
    assert ask(donor, "tcp localhost 81", "tcp donor 80") == ["donor 127.0.0.1", "ECONNREFUSED"]


def test_a_container_without_a_network_reaches_only_itself(node: Node) -> None:
    alone = node.serve("it", "tcp 0.0.0.0 80", "udp 127.0.0.1 80", network="none")
    answers = ask(alone, "tcp localhost 80", "udp localhost 80", f"tcp {FAR} 80", f"tcp {GATEWAY} 5000")
    assert answers == ["it 127.0.0.1", "it 127.0.0.1", "ENETUNREACH", "ENETUNREACH"]


def test_a_client_that_closes_before_the_server_accepts_keeps_its_data(node: Node) -> None:
    script = """
import socket, sys
own = socket.gethostbyname(socket.gethostname())
server = socket.create_server(("", 80))
server.settimeout(30)
for host, source in [
    *(("127.0.0.1", source) for source in [("127.0.0.1", 0), ("127.0.0.1", 81), ("", 0), ("", 82)]),
    *((own, source) for source in [(own, 0), (own, 83), ("", 84), None]),
]:
    with socket.socket() as client:
        if source:
            client.bind(source)
            port = client.getsockname()[1]
            client.connect((host, 80))
            client.send(b"hello")
        else:
            client.sendto(b"hello", socket.MSG_FASTOPEN, (host, 80))
            port = client.getsockname()[1]
    connection, peer = server.accept()
    print(connection.recv(9).decode(), peer[1] == port)
"""
    container = node.serve("it")
    assert execute(container, "python", "-Sc", script).splitlines() == ["hello True"] * 8
    assert ask(container, f"bound={ip_of(container)} {FAR} 80") == [f"far {ADDRESS}"]


def test_the_gateway_leads_only_to_servers_on_all_addresses_of_the_host(node: Node) -> None:
    node.client.networks.create("other")
    endpoints = "tcp 0.0.0.0 80", "udp 0.0.0.0 80"
    for name, published in ("open", 7001), ("closed", ("127.0.0.1", 7002)):
        node.serve(name, *endpoints, network="other", ports={"80/tcp": published, "80/udp": published})
    client = node.serve("client")
    answers = contact(client, *(f"{GATEWAY} {port}" for port in (5000, 5001, 7001, 7002)))
    assert answers == ["host", "refused", "open", "refused"]
    assert ask(client, f"udp {GATEWAY} 5002")[0].startswith("host ")


def test_a_server_on_one_of_its_addresses_answers_only_there(node: Node) -> None:
    for name, number in ("front", 1), ("back", 2):
        node.client.networks.create(name, ipam=IPAMConfig(pool_configs=[IPAMPool(f"172.29.{number}.0/24")]))
    front, back = "172.29.1.2", "172.29.2.2"
    server = node.serve("server", network="front", ports={"80/tcp": 7000, "81/tcp": 7001})
    node.client.networks.get("back").connect(server)
    for name, ip, port in ("back", back, 80), ("front", front, 81), ("back", back, 82), ("front", front, 82):
        node.serve(f"{name}{port}", f"tcp {ip} {port}", f"udp {ip} {port}", network_mode="container:server")
    clients = {name: node.serve(f"in-{name}", network=name) for name in ("front", "back")}
    assert contact(clients["front"], f"{front} 80", f"{front} 81", f"{front} 82") == ["refused", "front81", "front82"]
    assert contact(clients["back"], f"{back} 80", f"{back} 81", f"{back} 82") == ["back80", "refused", "back82"]
    assert contact(server, "127.0.0.1 80", f"{back} 80") == ["refused", "back80"]
    # Ports are published on the network whose name comes first.
    assert node.ask("tcp 127.0.0.1 7000")[0].startswith("back80 ")
    assert node.ask("tcp 127.0.0.1 7001")[0] in ("closed", "ECONNRESET")
    node.client.containers.get("back80").remove(force=True)
    node.serve("all", "tcp 0.0.0.0 80", "udp 0.0.0.0 80", network_mode="container:server")
    assert contact(clients["front"], f"{front} 80") == ["all"]


@pytest.mark.parametrize("network", ["none", "inner"])
def test_a_container_without_a_route_reaches_neither_the_host_nor_its_resolver(node: Node, network: str) -> None:
    node.client.networks.create("inner", internal=True)
    client = node.serve("client", "tcp 0.0.0.0 80", "udp 0.0.0.0 80", network=network)
    answers = contact(client, "127.0.0.1 80", "127.0.0.54 53", f"{ADDRESS} 5000", f"{FAR} 80")
    assert answers == ["client", "refused", "ENETUNREACH", "ENETUNREACH"]
    assert ask(client, "tcp 2001:db8::1 80", "udp 2001:db8::1 80") == ["ENETUNREACH"] * 2


@pytest.mark.parametrize("network", ["none", "other"])
def test_the_port_of_a_udp_client_is_closed_to_other_networks(node: Node, network: str) -> None:
    node.client.networks.create("other")
    node.serve("neighbor", "udp 0.0.0.0 80", network=network)
    neighbor = "localhost" if network == "none" else "neighbor"
    script = f"""
import signal, socket
sock = socket.socket(type=2)
sock.bind(("", 0))
signal.signal(signal.SIGUSR1, lambda *_: sock.sendto(b"?", ("{neighbor}", 80)))
print(sock.getsockname()[1], flush=True)
print(sock.recv(99).decode().split()[0])
"""
    mode = "container:neighbor" if network == "none" else network
    client = node.client.containers.run("box", ["python", "-Sc", script], detach=True, network_mode=mode)
    port = int(until(client.logs))
    send = "import socket; socket.socket(type=2).sendto(b'stranger', ('{}', {}))".format
    stranger = node.serve("stranger")
    for ip in GATEWAY, ADDRESS:
        execute(stranger, "python", "-Sc", send(ip, port))
    if network == "none":
        node.run(send(ADDRESS, port), pid=node.computer.world)
    client.kill("USR1")
    client.wait()
    assert client.logs().split()[1:] == [b"neighbor"]


@pytest.mark.parametrize("leaver", ["server", "client"])
def test_connections_are_silent_while_a_container_is_disconnected(node: Node, leaver: str) -> None:
    node.client.networks.create("kept", internal=True)
    cut = node.client.networks.create("cut", ipam=IPAMConfig(pool_configs=[IPAMPool("172.29.1.0/24")]))
    talkers = {}

    def start(name: str, *connections: str) -> Container:
        talkers[name] = node.client.containers.create("box", ["python", "-Sc", TALKER, *connections], network="cut")
        node.client.networks.get("kept").connect(talkers[name])
        talkers[name].start()
        until(lambda: b"ready" in talkers[name].logs())
        return talkers[name]

    def exchange(letter: str, *names: str) -> list[set[str]]:
        """Send the next letter, wait for it on the connections ``names``, and return what each side has received."""
        for talker in talkers.values():
            talker.kill("USR1")
        logs = lambda: [set(talker.logs().decode().splitlines()[2:]) for talker in talkers.values()]  # noqa: E731
        until(lambda: all(f"{name} {letter}" in lines for name in names for lines in logs()))
        return logs()

    server = start("server", "tcp tcp * 80", "udp udp * 80", "kept tcp * 81")
    near, kept = ip_of(server, "cut"), ip_of(server, "kept")
    start("client", f"tcp tcp {near} 80", f"udp udp {near} 80", f"kept tcp {kept} 81")
    until(lambda: all(b"connected" in talker.logs() for talker in talkers.values()))
    exchange("a", "tcp", "udp", "kept")
    ip = ip_of(talkers[leaver], "cut")
    cut.disconnect(talkers[leaver])
    exchange("b", "kept")
    assert exchange("c", "kept") == [{"tcp a", "udp a", "kept a", "kept b", "kept c"}] * 2
    cut.connect(talkers[leaver], ipv4_address=ip)
    for lines in exchange("d", "tcp", "udp", "kept"):
        assert {"tcp b", "tcp c"} <= lines


def test_a_disconnected_container_loses_the_clients_of_its_published_port(node: Node) -> None:
    net = node.client.networks.create("net")
    command = ["python", "-Sc", TALKER, "host tcp * 80", "self tcp * 81", "self tcp localhost 81"]
    server = node.client.containers.run("box", command, detach=True, network="net", ports={"80/tcp": 7001})
    until(server.logs)
    command = ["python", "-Sc", TALKER, "host tcp 127.0.0.1 7001", "self tcp * 7009", "self tcp 127.0.0.1 7009"]
    client = node.client.containers.run("box", command, detach=True, network="host")
    until(lambda: b"connected" in server.logs() and b"connected" in client.logs())
    for letter in b"a", b"b", b"c":
        for talker in server, client:
            talker.kill("USR1")
        for talker in server, client:
            until(lambda: talker.logs().count(b"self " + letter) == 2 and b"host a" in talker.logs())  # noqa: B023
        if letter == b"a":
            net.disconnect(server)
    assert b"host b" not in server.logs() + client.logs()


def test_a_container_can_be_the_name_server_of_another(node: Node) -> None:
    node.client.networks.create("net")
    # It answers a query with the query itself, followed by one record for the name in the question.
    script = f"""
import socket
sock = socket.socket(type=2)
sock.bind(("", 53))
print("ready", flush=True)
while True:
    query, client = sock.recvfrom(512)
    record = bytes.fromhex("c00c000100010000003c0004") + socket.inet_aton("{FAR}")
    sock.sendto(query[:2] + bytes.fromhex("81800001000100000000") + query[12:] + record, client)
"""
    server = node.client.containers.run("box", ["python", "-Sc", script], detach=True, network="net")
    assert until(server.logs) == b"ready\n"
    assert ask(node.serve("client", network="net", dns=[ip_of(server, "net")]), "tcp any.test 80") == [f"far {ADDRESS}"]


def test_a_build_step_reaches_other_hosts_by_name(node: Node) -> None:
    image, _ = node.client.images.build(fileobj=io.BytesIO(b"FROM box\nRUN nc far.test 80 >/answer\n"))
    assert node.client.containers.run(image, "cat /answer") == f"far {ADDRESS}".encode()


def test_ports_and_names_survive_a_crash(node: Node) -> None:
    node.client.networks.create("net")
    server = node.serve("server", "tcp 0.0.0.0 80", network="net", ports={"80/tcp": 80})
    assert server.ports["80/tcp"][0]["HostPort"] == "20080"
    node.crash()
    until(lambda: node.ask("tcp 127.0.0.1 20080") == ["server 172.18.0.1"])
    assert ask(server, "tcp server 80") == ["server 172.18.0.2"]
    assert ask(node.serve("client", network="net"), "tcp server 80") == ["server 172.18.0.3"]


def test_what_needs_namespaces_names_the_isolation(node: Node) -> None:
    client = node.client
    with_mac = client.api.create_endpoint_config(mac_address="02:00:00:00:00:01")
    for attempt in (
        lambda: client.networks.create("six", enable_ipv6=True),
        lambda: client.networks.create("apart", options={"com.docker.network.bridge.enable_icc": "false"}),
        lambda: client.containers.run("box", "true", network="bridge", networking_config={"bridge": with_mac}),
        lambda: client.containers.run("box", "true", ports={"80/sctp": 7001}),
    ):
        with pytest.raises(docker.errors.APIError, match="isolates containers with ptrace"):
            attempt()


def test_port_zero_cannot_be_published(node: Node) -> None:
    with pytest.raises(docker.errors.APIError, match="from 1 to 65535"):
        node.client.containers.run("box", "true", ports={"0/tcp": 7001})


@pytest.mark.long
@pytest.mark.needs("redis-server")
def test_redis_in_protected_mode_trusts_only_its_own_container(node: Node) -> None:
    node.computer.ctl(*node.from_host, "redis-server", "redis-cli", "--tag=redis")
    command = ["redis-server", "--protected-mode", "yes", "--save", ""]
    redis = node.client.containers.run("redis", command, detach=True, ports={"6379/tcp": 7001})
    until(lambda: b"Ready to accept" in redis.logs())
    assert [execute(redis, "redis-cli", "-h", host, "ping") for host in ("127.0.0.1", "::1")] == ["PONG\n"] * 2
    assert node.ask("tcp 127.0.0.1 7001")[0].startswith("-DENIED")
    assert ask(node.serve("other"), f"tcp {ip_of(redis)} 6379")[0].startswith("-DENIED")


def test_docker_compose(node: Node, tmp_path: Path) -> None:
    program = shutil.which("docker-compose", path=os.environ.get("KNARR_TEST_PLUGINS"))
    if program is None:
        pytest.skip("not installed: docker-compose")
    (tmp_path / "compose.yaml").write_text(COMPOSE)

    def compose(*words: str) -> str:
        command = [program, "-p", "shop", *words]
        return subprocess.check_output(command, cwd=tmp_path, env={**os.environ, "DOCKER_HOST": node.host}, text=True)

    compose("up", "--wait", "--pull=never")
    until(lambda: compose("exec", "-T", "app", "sh", "-c", "cat /answer; true") == "rows\n")
    compose("down", "-t", "0")
    assert not node.client.networks.list(names=["shop"])
