"""The JSON gateway: the same HTTP requests to real etcd and to our store must get the same responses."""

import base64
import http.client
import json
import ssl
import weakref
from typing import Any

import pytest

from knarr.raftstore.server.gateway_paths import RPCS


def text(value: bytes) -> str:
    return base64.b64encode(value).decode()


class Caller:
    """A connection to one server; ``token`` is sent with each request."""

    def __init__(self, address: str, context: ssl.SSLContext | None = None) -> None:
        host, _, port = address.partition(":")
        connect = http.client.HTTPSConnection if context else http.client.HTTPConnection
        more = {"context": context} if context else {}
        self.connection = connect(host, int(port), timeout=30, **more)
        weakref.finalize(self, self.connection.close)
        self.token = ""

    def send(self, path: str, body: Any = "", method: str = "POST", **headers: str) -> http.client.HTTPResponse:
        if self.token:
            headers["Authorization"] = self.token
        content = body if isinstance(body, str) else json.dumps(body)
        self.connection.request(method, path, content, headers)
        return self.connection.getresponse()

    def ask(self, path: str, body: Any = "", **more: str) -> tuple[int, Any]:
        """Return the status and the body: an object for JSON, a list of objects for a stream, otherwise the text."""
        response = self.send(path, body, **more)
        data = response.read()
        if response.headers["Content-Type"] != "application/json":
            return response.status, data
        lines = [_normalize(json.loads(line)) for line in data.splitlines()]
        return response.status, lines[0] if len(lines) == 1 else lines


def _normalize(response: Any) -> Any:
    """Blank the values that inherently differ between clusters."""
    if isinstance(response, dict):
        return {key: _normalize(value) for key, value in response.items() if key not in ("cluster_id", "member_id")}
    return [_normalize(item) for item in response] if isinstance(response, list) else response


A = text(b"a")
B = text(b"b")
C = text(b"c\xff")
EQUAL = {"key": A, "result": "EQUAL", "target": "VERSION", "version": "1"}

REQUESTS: list[tuple[str, Any]] = [
    ("kv/put", {"key": A, "value": text(b"1")}),
    ("kv/put", {"key": A, "value": text(b"2"), "prevKv": True}),
    ("kv/put", {"key": B, "value": text(bytes(range(256))), "prev_kv": True}),
    ("kv/put", {"key": C, "ignore_value": True}),
    ("kv/range", {"key": A}),
    ("kv/range", {"key": A, "range_end": C, "sort_order": "DESCEND", "sort_target": 3, "limit": "1"}),
    ("kv/range", {"key": A, "rangeEnd": C, "keysOnly": True, "revision": 2, "unknown": 1}),
    ("kv/range", {"key": A, "count_only": True}),
    ("kv/range", {"key": A, "revision": "100"}),
    ("kv/range", {"key": text(b"missing")}),
    ("kv/range", {}),
    ("kv/range", ""),
    ("kv/range", "null"),
    ("kv/range", '{"key": "YQ=="} and more'),
    ("kv/txn", {"compare": [EQUAL], "success": [{"request_put": {"key": A}}], "failure": [{"requestRange": EQUAL}]}),
    ("kv/txn", {"success": [{"request_delete_range": {"key": A, "prev_kv": True}}, {"request_txn": {}}]}),
    ("kv/txn", {"success": [{"request_put": {}}]}),
    ("kv/txn", {"success": [{"request_put": {"key": B}}, {"request_put": {"key": B}}]}),
    ("kv/deleterange", {"key": text(b"\0"), "range_end": text(b"\0"), "prev_kv": True}),
    ("kv/deleterange", {"key": A}),
    ("kv/compaction", {"revision": 3}),
    ("kv/compaction", {"revision": 3}),
    ("kv/compaction", {"revision": 300}),
    ("kv/range", {"key": A, "revision": 1}),
    ("lease/grant", {"TTL": 1000, "ID": "7"}),
    ("lease/grant", {"TTL": 1000, "ID": 7}),
    ("lease/grant", {"TTL": "9000000001"}),
    ("kv/put", {"key": A, "lease": 7}),
    ("kv/put", {"key": A, "lease": 8}),
    ("lease/keepalive", {"ID": 7}),
    ("lease/keepalive", '{"ID": 7} {"ID": 8}\n{"ID": "7"}'),
    ("lease/keepalive", '{"ID": 7} and more'),
    ("lease/leases", {}),
    ("kv/lease/leases", {}),
    ("kv/lease/revoke", {"ID": 7}),
    ("lease/revoke", {"ID": 7}),
    ("lease/timetolive", {"ID": 7, "keys": True}),
    ("kv/lease/timetolive", {"ID": 7}),
    ("maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 5}),
    ("maintenance/alarm", {"action": "GET"}),
    ("maintenance/alarm", {"action": 2, "alarm": 1, "memberID": 5}),
    ("maintenance/defragment", {}),
    ("maintenance/transfer-leadership", {"targetID": 5}),
    ("cluster/member/remove", {"ID": 5}),
    ("kv/put", {"key": A}),  # etcd never responds to a membership change that follows another too closely
    ("cluster/member/promote", {"ID": 5}),
    ("kv/put", {"key": A}),
    ("cluster/member/update", {"ID": 5, "peerURLs": ["http://127.0.0.1:1"]}),
    ("election/leader", {"name": A}),
    ("election/proclaim", {"leader": {"name": A, "key": B, "rev": 1}}),
    ("election/resign", {"leader": {"name": A, "key": B, "rev": 1}}),
    ("lock/unlock", {"key": A}),
    ("auth/authenticate", {"name": "root", "password": "secret"}),
    ("auth/status", {}),
    ("auth/enable", {}),
    ("auth/role/add", {"name": "root"}),
    ("auth/user/add", {"name": "root", "password": "secret"}),
    ("auth/user/add", {"name": "root", "password": "secret"}),
    ("auth/user/grant", {"user": "root", "role": "root"}),
    ("auth/role/add", {"name": "mine"}),
    ("auth/role/grant", {"name": "mine", "perm": {"permType": "READWRITE", "key": B, "range_end": C}}),
    ("auth/role/get", {"role": "mine"}),
    ("auth/role/revoke", {"role": "mine", "key": A}),
    ("auth/role/list", {}),
    ("auth/user/add", {"name": "user", "password": "secret"}),
    ("auth/user/grant", {"user": "user", "role": "mine"}),
    ("auth/user/revoke", {"name": "user", "role": "root"}),
    ("auth/user/changepw", {"name": "user", "password": "more secret"}),
    ("auth/user/get", {"name": "user"}),
    ("auth/user/list", {}),
    ("auth/user/delete", {"name": "nobody"}),
    ("auth/role/delete", {"role": "none"}),
]


@pytest.fixture
def pair(start_knarr: Any, newest_etcd: Any) -> tuple[Caller, Caller]:
    """A caller for each of the two fresh servers."""
    return Caller(start_knarr().address), Caller(newest_etcd.address)


def test_every_response_matches_etcd(pair: tuple[Caller, Caller]) -> None:
    for path, body in REQUESTS:
        actual, reference = (caller.ask(f"/v3/{path}", body) for caller in pair)
        assert actual == reference, (path, body)
    for caller in pair:
        assert caller.ask("/v3/auth/enable")[0] == 200
        caller.token = caller.ask("/v3/auth/authenticate", {"name": "user", "password": "more secret"})[1]["token"]
    for path, body in [("kv/put", {"key": B}), ("kv/put", {"key": A}), ("kv/range", {"key": A}), ("auth/disable", {})]:
        actual, reference = (caller.ask(f"/v3/{path}", body) for caller in pair)
        assert actual == reference, (path, body)
    for caller in pair:
        caller.token = "wrong"
    actual, reference = (caller.ask("/v3/kv/put", {"key": B}) for caller in pair)
    assert actual == reference and actual[1]["error"] == "etcdserver: invalid auth token"


def test_a_watch_streams_line_by_line(pair: tuple[Caller, Caller]) -> None:
    """The watch continues after its request body has ended. Another open request sees each event immediately."""
    seen = []
    for caller in pair:
        writer = Caller(f"{caller.connection.host}:{caller.connection.port}")
        creation = {"create_request": {"key": A, "range_end": C, "prev_kv": True, "start_revision": "2"}}
        watch = caller.send("/v3/watch", creation)
        lines = [json.loads(watch.readline())]
        for path, body in [("put", {"key": A}), ("put", {"key": B, "value": A}), ("deleterange", {"key": A})]:
            writer.ask(f"/v3/kv/{path}", body)
            lines.append(json.loads(watch.readline()))
        seen.append((watch.status, _normalize(lines)))
        watch.close()
        caller.connection.close()
    assert seen[0] == seen[1]
    assert seen[0][1][3]["result"]["events"][0]["type"] == "DELETE"


def test_a_malformed_request_is_refused_as_by_etcd(pair: tuple[Caller, Caller]) -> None:
    """JSON error messages come from the library."""
    for path in RPCS:
        statuses = [caller.ask(f"/v3/{path}", "bad")[0] for caller in pair]
        assert (statuses[0] == 400 and statuses[1] in (400, 500)) or path == "maintenance/hashkv"  # since 3.6
    for body in ("[]", "5", '"a"', '{"key": 5}', '{"key": "Z"}', "[" * 100_000, '{"key": "YQ=="', "\xff"):
        actual, reference = (caller.ask("/v3/kv/range", body) for caller in pair)
        assert actual[0] == reference[0] == 400 and actual[1]["code"] == reference[1]["code"] == 3, body
    large = {"key": A, "value": text(bytes(2_200_000))}
    assert [caller.ask("/v3/kv/put", large)[0] for caller in pair] == [429, 429]
    for method, path in [("GET", "/v3/kv/range"), ("POST", "/v3/kv"), ("GET", "/"), ("POST", "/version"), ("PUT", "/")]:
        actual, reference = (caller.ask(path, method=method) for caller in pair)
        assert actual == reference, (method, path)


def test_the_client_port_serves_health_version_and_metrics(pair: tuple[Caller, Caller]) -> None:
    for caller in pair:
        assert json.loads(caller.send("/health", method="GET").read())["health"] == "true"
        assert json.loads(caller.send("/version", method="GET").read())["etcdserver"].startswith("3.")
        metrics = caller.send("/metrics", method="GET").read()
        assert b"\netcd_server_has_leader 1" in metrics and b"\nprocess_resident_memory_bytes " in metrics


def test_a_web_page_in_a_browser_cannot_write(start_knarr: Any) -> None:
    caller = Caller(start_knarr().address)
    assert caller.ask("/v3/kv/put", {"key": A}, Origin="http://example.com")[0] == 403
    assert "count" not in caller.ask("/v3/kv/range", {"key": A})[1]


def test_with_tls_a_client_that_speaks_both_gets_http_1(start_knarr_tls: Any) -> None:
    """As curl does, which offers h2 first."""
    authority, url = start_knarr_tls()
    context = ssl.create_default_context(cafile=str(authority.file))
    context.set_alpn_protocols(["h2", "http/1.1"])
    caller = Caller(url.removeprefix("https://"), context)
    assert caller.ask("/v3/kv/put", {"key": A})[0] == 200
    assert caller.ask("/v3/kv/range", {"key": A})[1]["count"] == "1"
