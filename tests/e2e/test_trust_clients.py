"""What real TLS clients accept after ``ctl trust``, its undo, and the replacement of a CA that knarr 0.3 has written.

The host has its own network, and private mounts over Debian's trust stores. The clients get only the variables that the
manual names. The servers observe the result: a client that connects and sends no request has rejected the certificate.
"""

import ctypes
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from e2e.test_dev import Host
from support.browser import FLAGS
from support.local_ca import forge
from support.releases import WITH_KIND, unpack

from knarr.network.local_ca import ensure_ca
from knarr.proxy.ingress.certificates import _load
from knarr.proxy.ingress.issuer import Issuer

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.needs("certutil", "chromium", "curl", "javac", "node", "update-ca-certificates"),
]

LOCAL = "web.shop.localhost"
PRIVATE_MOUNTS = """
cd {0}; mkdir layers; mount -t tmpfs layers layers; cd layers
cp -a /etc/ssl/certs certs; mount --bind certs /etc/ssl/certs
for path in /usr/local/share/ca-certificates /var/lib/ca-certificates-java /var/log; do mount -t tmpfs empty $path; done
mkdir upper work; mount -t overlay -o lowerdir=/var/lib/dpkg,upperdir=upper,workdir=work dpkg /var/lib/dpkg
: > /var/lib/dpkg/statoverride  # it names users that this host lacks
echo 127.0.0.1 localhost web.shop.localhost shop.test shop.example > hosts; mount --bind hosts /etc/hosts
"""
SOURCES = {
    "Get.java": """
class Get {
    public static void main(String[] urls) throws Exception {
        for (String url : urls)
            try { java.net.URI.create(url).toURL().openStream().close(); }
            catch (java.io.IOException err) { System.err.println(err); }
    }
}""",
    "get.py": """
import sys
for url in sys.argv[2:]:
    try: __import__(sys.argv[1]).get(url, timeout=60)
    except Exception as err: print(err, file=sys.stderr)
""",
    "get.js": "for (const url of process.argv.slice(2)) require('https').get(url).on('error', console.error)",
}
BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
CHROMIUM = " ".join(["chromium", *(flag for flag in FLAGS if "debugging" not in flag)])
CLIENTS = {
    "Go": 'for url; do kubectl --kubeconfig /dev/null --server "$url" --token none get --raw /; done',
    "rustls": f'for url; do SSL_CERT_FILE={BUNDLE} UV_HTTP_RETRIES=0 uv pip compile --no-index "$url/in.txt"; done',
    "Java": 'java -XX:TieredStopAtLevel=1 Get "$@"',
    "Node": f'NODE_EXTRA_CA_CERTS={BUNDLE} node get.js "$@"',
    "requests": f'REQUESTS_CA_BUNDLE={BUNDLE} python get.py requests "$@"',
    "httpx": f'SSL_CERT_FILE={BUNDLE} python get.py httpx "$@"',
    "curl": 'curl -sS "$@"',
    "Chromium": f"""printf '<img src="%s">' "$@" > page.html; {CHROMIUM} --dump-dom "file://$PWD/page.html" """,
}
"""Shell commands that request each of their arguments."""


class Server(socketserver.ThreadingTCPServer):
    """Serves one name, and records how far its clients get."""

    def __init__(self, name: str, get_context: Callable[[], ssl.SSLContext]) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"https://{name}:{self.server_address[1]}"
        self.events: set[str] = set()
        self._get_context = get_context

    def finish_request(self, request: socket.socket, _: object) -> None:
        events = self.events
        events.add("connection")
        request.settimeout(60)
        with suppress(OSError), self._get_context().wrap_socket(request, server_side=True) as connection:
            if connection.recv(65536):
                events.add("request")
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")


def load_http1(pem: str, name: str) -> ssl.SSLContext:
    context = _load(pem, name)
    context.set_alpn_protocols(["http/1.1"])
    return context


class Desktop:
    """A host with clients, and servers by their labels. ``issued`` gets its certificates as the proxy does."""

    def __init__(self, host: Host, stack: ExitStack) -> None:
        self.host = host
        self.ca_directory = host.home / ".local/state/knarr/https/ca"
        self._stack = stack
        self._servers: dict[str, Server] = {}
        issuer = Issuer(self.ca_directory, load_http1)
        self._serve("issued", LOCAL, lambda: issuer.context_for(LOCAL))

    def sh(self, script: str, *arguments: str, check: bool = True) -> str:
        result = self.host.run("sh", "-c", f"cd; {script}", "sh", *arguments, check=check)
        return result.stdout + result.stderr

    def serve_forged(self, label: str, name: x509.GeneralName) -> None:
        context = load_http1(forge(ensure_ca(self.ca_directory), name), label)
        self._serve(label, str(name.value), lambda: context)

    def _serve(self, label: str, name: str, get_context: Callable[[], ssl.SSLContext]) -> None:
        def listen_on_host() -> Server:
            with Path(f"/proc/{self.host.pid}/ns/net").open() as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
            return Server(name, get_context)

        with ThreadPoolExecutor(1) as thread:
            server = self._stack.enter_context(thread.submit(listen_on_host).result())
        threading.Thread(target=server.serve_forever, args=[0.1]).start()
        self._stack.callback(server.shutdown)
        self._servers[label] = server

    def accepted_by(self, client: str) -> set[str]:
        for server in self._servers.values():
            server.events = set()
        output = self.sh(CLIENTS[client], *(server.url for server in self._servers.values()), check=False)
        print(client, output)
        assert all(server.events for server in self._servers.values()), f"{client} has not connected"
        return {label for label, server in self._servers.items() if "request" in server.events}

    def expect(self, labels: set[str], clients: Collection[str] = tuple(CLIENTS)) -> None:
        assert {client: self.accepted_by(client) for client in clients} == dict.fromkeys(clients, labels)


@pytest.fixture
def desktop() -> Iterator[Desktop]:
    with Host(is_root=True) as host, ExitStack() as stack:
        host.hold(["nsenter", "-t", str(host.pid), "-m"], PRIVATE_MOUNTS.format(host.directory))
        for name, source in SOURCES.items():
            (host.home / name).write_text(source)
        instance = Desktop(host, stack)
        instance.sh("chown 0:0 . && javac -J-XX:TieredStopAtLevel=1 Get.java")
        yield instance


def test_clients_accept_only_local_names_and_only_until_the_undo(desktop: Desktop) -> None:
    desktop.sh("ctl trust")
    desktop.serve_forged("local name", x509.DNSName("shop.test"))
    desktop.serve_forged("other name", x509.DNSName("shop.example"))
    desktop.serve_forged("address", x509.IPAddress(ip_address("127.0.0.1")))
    desktop.expect({"issued", "local name"})
    desktop.sh("ctl trust --undo")
    desktop.expect(set())


def test_the_ca_of_0_3_works_until_trust_replaces_it_in_every_store(desktop: Desktop, tmp_path: Path) -> None:
    one_per_store = ("curl", "Java", "Chromium")
    desktop.sh(f"PYTHONPATH={unpack(WITH_KIND, tmp_path)} python -m knarr.ctl trust")
    desktop.serve_forged("old key", x509.DNSName("shop.test"))
    assert "is from knarr 0.3" in desktop.sh("ctl doctor", check=False)
    desktop.expect({"issued", "old key"}, one_per_store)
    assert "has been replaced" in desktop.sh("ctl trust")
    desktop.expect({"issued"}, (*one_per_store, "Go"))
    assert "knarr 0.3" not in desktop.sh("ctl trust")


@pytest.mark.long
@pytest.mark.parametrize("command", ["ctl trust", "ctl trust --undo"])
def test_what_the_undo_of_0_3_has_left_in_java_is_removed(desktop: Desktop, tmp_path: Path, command: str) -> None:
    old_ctl = f"PYTHONPATH={unpack(WITH_KIND, tmp_path)} python -m knarr.ctl"
    desktop.sh(f"{old_ctl} trust && {old_ctl} trust --undo")
    desktop.serve_forged("old key", x509.DNSName("shop.example"))
    assert "old key" in desktop.accepted_by("Java")
    desktop.sh(command)
    assert "old key" not in desktop.accepted_by("Java")
