"""The HTTPS names of ``ctl dev``, the certificates of local Ingresses, and ``ctl trust``, with real clients.

Each host has its own home directory, network, and mounts over the system's trust store.
"""

import json
import os
import re
from collections.abc import Iterator

import pytest
from e2e.test_dev import TIMEOUT_S, Directory, Host
from support.rootless_host import ADDRESS
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600), pytest.mark.needs("newuidmap", "curl", "certutil")]

SERVER = """
import base64, hashlib, http.server, os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
SCRIPT = '''<body><script>new WebSocket(`wss://${location.host}`).onmessage = event => {
document.body.append(`secure=${isSecureContext} ${event.data}`); fetch("/seen/" + event.data)}</script>'''
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        if key := self.headers["Sec-WebSocket-Key"]:
            digest = hashlib.sha1(key.encode() + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest()
            self.send_response(101)
            self.send_header("Upgrade", "websocket")
            self.send_header("Connection", "Upgrade")
            self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
            self.end_headers()
            self.wfile.write(b"\\x81\\x09websocket")
            self.close_connection = True
            return
        text = SCRIPT if self.path == "/script" else f"{os.environ['TEXT']} by {self.headers['X-Forwarded-Proto']}"
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""
FETCH = (
    "import ssl, sys, urllib.request as r; "
    "print(r.urlopen(sys.argv[1], context=ssl.create_default_context(cadata=sys.argv[2])).read())"
)
PRIVATE_STORE = """
cp -a /etc/ssl/certs {0}/certs; mount --bind {0}/certs /etc/ssl/certs
mount -t tmpfs anchors /usr/local/share/ca-certificates; mount -t tmpfs hooks /etc/ca-certificates/update.d
"""


@pytest.fixture(scope="module", params=["root", pytest.param("rootless", marks=pytest.mark.long)])
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    with Host(request.param == "root") as instance:
        instance.hold(["nsenter", "-t", str(instance.pid), "-m"], PRIVATE_STORE.format(instance.directory))
        try:
            instance.run("ctl", "up", *os.environ.get("KNARR_TEST_UP_FLAGS", "").split())
            instance.run("ctl", "image", "from-host", "python3", "--tag", "tools")
            yield instance
        finally:
            instance.run("ctl", "down", "--purge", check=False)


def project(host: Host, path: str, service: str, port: int) -> Directory:
    """A Compose project whose server responds with its path, and publishes its port only on loopback."""
    directory = Directory(host, host.home / path)
    host.run("mkdir", "-p", str(directory.path))
    definition = {"image": "tools", "command": ["python3", "-uc", SERVER.replace("$", "$$")], "restart": "always"}
    definition |= {"environment": {"TEXT": path}, "ports": [f"127.0.0.1:{port}:8000"]}
    directory.save("compose.yaml", json.dumps({"services": {service: definition}}))
    directory.sh("ctl trust --print > ca.crt")
    return directory


def port_of(host: Host) -> str:
    return "" if host.is_root else ":20443"


def test_projects_of_one_name_get_their_own_urls_on_pods_and_on_the_engine(host: Host) -> None:
    first, second = project(host, "one/shop", "web", 8500), project(host, "two/shop", "web", 8501)
    url = f"https://web.shop.localhost{port_of(host)}"
    with first.running(f"ctl dev {first.flags_for('pods')}") as output:
        output.expect(f"(?s)service/web-local: {url}\n.*'ctl trust'")
    with second.running("ctl dev") as output:
        other_url = output.expect(rf"service web: (https://web\.shop-\w{{8}}\.localhost{port_of(host)})\n")[1]
    curl = "curl -sS --cacert ca.crt -w ' %{http_version}'"
    assert first.sh(f"{curl} {url}") == "one/shop by https 2"
    assert first.sh(f"{curl} {other_url}") == "two/shop by https 2"
    assert "certificate" in first.sh(f"curl -sS {url}", check=False), "nothing is trusted yet"
    assert first.sh("ctl url --https web.shop") == f"{url}\n"
    assert "several projects" in first.sh("ctl url --https web", check=False)
    in_pod = f'ctl exec deployment/web -- python3 -c "{FETCH}" {other_url} "$(cat ca.crt)"'
    assert "two/shop by https" in first.sh(in_pod)
    in_container = f'ctl container exec $(ctl container ls -q) python3 -c "{FETCH}" {url} "$(cat ca.crt)"'
    assert "one/shop by https" in first.sh(in_container)

    first.sh("ctl create ingress own --rule='own.test/*=web-local:8500'")
    port = port_of(host) or ":443"
    from_outside = f"{curl} --connect-to ::{ADDRESS}{port}"
    until(lambda: "one/shop" in first.sh(f"{from_outside} https://own.test", check=False), "the Ingress", TIMEOUT_S)
    assert "only to its own host" in first.sh(f"{from_outside} {url}")
    assert first.sh("curl -sS -H 'Host: own.test' $(ctl url ingress/own 2> /dev/null)") == "one/shop by http"
    assert "\nhttps://" in first.sh("ctl url ingress/own --all 2> /dev/null")
    first.sh("ctl delete ingress own && ctl dev --down")

    with second.running("ctl dev") as output:  # the short name is free now
        output.expect(f"service web: {other_url}\n")
    second.sh("ctl dev --down")
    assert "web" not in second.sh("ctl get services")


@pytest.mark.long
def test_the_names_move_when_a_project_publishes_443(host: Host) -> None:
    first, second = project(host, "first", "web", 8502), project(host, "second", "tls", 443)
    with first.running("ctl dev") as output:
        output.expect(f"https://web.first.localhost{port_of(host)}\n")
    with second.running("ctl dev") as output:
        second.expect_page(f"http://127.0.0.1{port_of(host) or ':443'}", "second by None")
        output.expect("https://tls.second.localhost:21443")
    url = "https://web.first.localhost:21443"
    assert first.sh("ctl url --https web") == f"{url}\n"
    assert first.sh(f"curl -sS --cacert ca.crt {url}") == "first by https"
    second.sh("ctl dev --down")
    first.sh("ctl dev --down")


def browse(directory: Directory, url: str) -> str:
    flags = "--headless --no-sandbox --disable-background-networking --virtual-time-budget=5000 --dump-dom"
    flags += " --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE *.localhost'"
    return directory.sh(f"chromium {flags} {url}", check=False)


@pytest.mark.long
@pytest.mark.needs("chromium", "update-ca-certificates")
def test_chromium_and_curl_accept_the_urls_between_trust_and_its_undo(host: Host) -> None:
    directory = project(host, "trusted", "web", 8503)
    flags = "" if host.is_root else "--only=browsers"
    system_store = "ls -A /etc/ssl/certs /usr/local/share/ca-certificates; md5sum /etc/ssl/certs/ca-certificates.crt"
    if host.is_root:
        directory.sh("update-ca-certificates --fresh")  # the private mount hides this machine's additions
    before = directory.sh(system_store)
    directory.sh(f"ctl trust {flags} && ctl down --purge && ctl up && ctl image from-host python3 --tag tools")
    with directory.running("ctl dev") as output:
        url = output.expect(r"https://\S+")[0]
        assert "trusted by https" in browse(directory, url)
        until(lambda: browse(directory, f"{url}/script") and "/seen/websocket" in output.path.read_text(), "WebSocket")
        assert "ctl trust" not in output.path.read_text()
    assert ("trusted by https" in directory.sh(f"curl -sS {url}", check=False)) == host.is_root
    directory.sh("ctl trust --undo")
    assert re.search("ERR_CERT_AUTHORITY_INVALID", browse(directory, url))
    assert "certificate" in directory.sh(f"curl -sS {url}", check=False)
    assert directory.sh(system_store) == before
    directory.sh("ctl dev --down")
