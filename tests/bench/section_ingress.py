"""HTTP routing by host and path: knarr's ingress server against haproxy in http mode, in front of nginx."""

import json
import re
import secrets
import subprocess
from pathlib import Path

from bench.processes import PYTHON, folder, need, need_root, network_namespace, process, pss_mib, version, wait_until
from bench.report import P99, Row, Section, Skip, median, quantity
from bench.section_proxy import KEEP_ALIVE, NEW_CONNECTIONS, wrk

NAME = "ingress"

# Like an app, the backend gives each response its own headers and length.
NGINX = """daemon off; pid {dir}/nginx.pid; error_log /dev/null; worker_processes 1;
events {{ worker_connections 8192; }}
http {{ access_log off; keepalive_requests 1000000000;
  map $uri $cookie {{ ~^/products/ "seen=$msec; Path=/; HttpOnly; SameSite=Lax"; }}
  server {{ listen 127.0.0.1:8080 backlog=8192;
    add_header ETag '"$connection-$connection_requests"';
    add_header X-Request-Id $msec-$connection-$connection_requests;
    add_header Cache-Control "private, max-age=0";
    add_header Vary Accept-Encoding;
    add_header Set-Cookie $cookie;
    return 200 "$request_uri {body}"; }} }}
"""
BODY = "x" * 1000

HAPROXY = """global
  maxconn 8000
  nbthread 1
defaults
  mode http
  timeout connect 5s
  timeout client 1h
  timeout server 1h
frontend web
  bind 127.0.0.1:8082
  use_backend one if { hdr(host) -i web.test } { path_beg / }
backend one
  server one 127.0.0.1:8080
"""

TARGET = {"backends": [["127.0.0.1", 8080]], "policy": "round-robin", "affinity_s": 0}
ROUTE = {
    "hostname": "web.test",
    "match": {"path": {"type": "PathPrefix", "value": "/"}},
    "backends": [{"target": "web"}],
}
PLAN = {
    "listeners": [{"address": "127.0.0.1", "port": 8081, "router": "web"}],
    "routers": {"web": {"port": 8081, "hosts": {"": [ROUTE]}}},
    "targets": {"web": TARGET},
}

# The process sends itself the configuration that the ingress controller would send.
SERVER = f"""
import socket, uvloop
from knarr.proxy.ingress.server import serve
ours, theirs = socket.socketpair()
ours.sendall({json.dumps(PLAN)!r}.encode() + b"\\n")
uvloop.run(serve(theirs))
"""

PORTS = {"ours": 8081, "peer": 8082, "direct": 8080}
BROWSERS = ["-H", "Host: web.test", "-s", str(Path(__file__).with_name("browsers.lua"))]

# (HTTP method, the end of the label, wrk's flags)
LOADS = [
    ("GET", KEEP_ALIVE, ["-c64"]),
    ("POST", KEEP_ALIVE, ["-c64", "-H", "X-Method: POST"]),
    ("GET", NEW_CONNECTIONS, ["-c64", "-H", "Connection: close"]),
]

HTTP2_HEADERS = (
    "user-agent: Mozilla/5.0 (X11; Linux x86_64; rv:143.0) Gecko/20100101 Firefox/143.0",
    "accept: application/json",
    "sec-fetch-site: same-origin",
    "sec-fetch-mode: cors",
    "sec-fetch-dest: empty",
    "referer: http://web.test/products/1",
    "accept-encoding: gzip, deflate, br, zstd",
    "accept-language: en-US,en;q=0.9",
    "cookie: session=0123456789abcdef0123456789abcdef; theme=dark",
)
HTTP2_PATHS = 1000


def run(rounds: int, seconds: float) -> Section:
    """Measure. Raises Skip."""
    need_root()
    need("nginx", "haproxy", "wrk", "h2load", "unshare", "nsenter", "ip")
    facts = (
        "wrk (one thread) sends requests through knarr or haproxy to nginx (one worker), all in one network "
        "namespace. Both proxies route by host and path, and haproxy runs one thread in http mode. Like a "
        "browser's requests, each request has 11 to 14 headers, with a varying path, cookies and referrer. "
        "Each response has a 1 kB body and 9 or 10 varying headers. The HTTP/2 requests come from h2load "
        "without TLS, and differ only in their paths. They are forwarded to nginx as HTTP/1.1."
    )
    section = Section(NAME, "Ingress", facts=facts)
    with folder() as path, network_namespace() as inside:
        section.rows = _measure(path, inside, rounds, seconds)
    return section


def _measure(path: Path, inside: list[str], rounds: int, seconds: float) -> list[Row]:
    (path / "nginx.conf").write_text(NGINX.format(dir=path, body=BODY))
    (path / "haproxy.cfg").write_text(HAPROXY)
    path.chmod(0o755)  # nginx's worker drops root
    log = path / "log"
    rows = []
    peer = f"haproxy {version('haproxy', '-v')}"
    with (
        process([*inside, "nginx", "-c", f"{path}/nginx.conf", "-p", str(path)], log) as nginx,
        process([*inside, "haproxy", "-db", "-f", f"{path}/haproxy.cfg"], log) as haproxy,
        process([*inside, PYTHON, "-c", SERVER], log) as server,
    ):
        for child, who in ((nginx, "direct"), (haproxy, "peer"), (server, "ours")):
            wait_until(lambda who=who: _load(inside, who, ["-c1"], 0.1), who, child, log)
        for method, load, flags in LOADS:
            samples: dict[str, list[dict[str, float]]] = {who: [] for who in PORTS}
            for turn in range(rounds):
                for who in PORTS if turn % 2 == 0 else reversed(PORTS):
                    samples[who].append(_load(inside, who, flags, seconds))
            rate, p99 = (
                {who: [sample[figure] for sample in runs] for who, runs in samples.items()}
                for figure in ("requests", "p99")
            )
            note = f"Directly to nginx, without a proxy: {quantity(median(rate['direct']), '/s')}."
            rows.append(Row(f"{method} requests per second {load}", "/s", rate["ours"], rate["peer"], peer, note=note))
            note = f"Directly to nginx, without a proxy: {quantity(median(p99['direct']), 'ms')}."
            rows.append(Row(f"{method} latency ({P99}) {load}", "ms", p99["ours"], p99["peer"], peer, False, note=note))
        rows.append(_http2_row(path, inside, peer, rounds, seconds))
        memory = [pss_mib(server.pid)], [pss_mib(haproxy.pid)]
    return [*rows, Row("Memory used by the proxy after these requests", "MiB", *memory, peer, False)]


def _load(inside: list[str], who: str, flags: list[str], seconds: float) -> dict[str, float]:
    return wrk(inside, f"127.0.0.1:{PORTS[who]}", [*flags, *BROWSERS], "/", seconds)


def _http2_row(path: Path, inside: list[str], peer: str, rounds: int, seconds: float) -> Row:
    urls = path / "urls"
    urls.write_text("".join(f"http://web.test/products/{secrets.token_hex(8)}\n" for _ in range(HTTP2_PATHS)))
    rates: dict[str, list[float]] = {"ours": [], "peer": []}
    for turn in range(rounds):
        for who in rates if turn % 2 == 0 else reversed(rates):
            rates[who].append(_h2load(inside, who, urls, seconds))
    label = "HTTP/2 requests per second over 4 connections with 16 streams each"
    return Row(label, "/s", rates["ours"], rates["peer"], peer)


def _h2load(inside: list[str], who: str, urls: Path, seconds: float) -> float:
    """Run h2load once, and return the requests per second. Raises Skip if a request fails."""
    flags = ["-c4", "-m16", f"-D{max(round(seconds), 1)}", f"-i{urls}", f"--connect-to=127.0.0.1:{PORTS[who]}"]
    headers = [f"-H{header}" for header in HTTP2_HEADERS]
    output = subprocess.run([*inside, "h2load", *flags, *headers], capture_output=True, text=True).stdout
    rate = re.search(r"([\d.]+) req/s", output)
    if not rate or not float(rate[1]) or " 0 failed, 0 errored" not in output:
        raise Skip(f"h2load got no responses, or errors, on port {PORTS[who]}")
    return float(rate[1])
