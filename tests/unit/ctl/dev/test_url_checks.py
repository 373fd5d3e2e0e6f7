"""``ctl dev`` does not show a service as ready beside a URL that does not work."""

import http.server
import socket
import threading
from types import SimpleNamespace

import pytest

from knarr.ctl.client.urls import browser, responses
from knarr.ctl.client.urls.browser import HttpUrl, browser_url
from knarr.ctl.client.urls.model import Socket, Target, Url, speaks_http
from knarr.ctl.client.urls.responses import NoStatus, request_status
from knarr.ctl.dev.display.url_checks import UrlChecks
from knarr.ctl.dev.targets.status import ServiceStatus, State
from knarr.linux.port_holder import Server

PLAIN, NAMED = HttpUrl("http://localhost:8000"), HttpUrl("https://web.shop.localhost")


class Application:
    """A ready service whose URLs respond at once with ``outcomes``, on a clock that the test advances."""

    def __init__(self) -> None:
        self.outcomes: dict[str, int | NoStatus] = {}
        self.requests: list[str] = []
        self.now = 0.0
        self.others: list[ServiceStatus] = []
        self.checks = UrlChecks(lambda: None)

    def respond(self, url: str) -> int | NoStatus:
        self.requests.append(url)
        return self.outcomes[url]

    def run(self, seconds: float, state: State = State.READY) -> ServiceStatus:
        for _ in range(int(seconds * 4)):
            self.now += 0.25
            status = ServiceStatus("web", state, urls=[*self.outcomes])
            self.checks.apply_to([status, *self.others])
        return status


@pytest.fixture
def app(monkeypatch: pytest.MonkeyPatch) -> Application:
    def at_once(target, args, daemon):
        return SimpleNamespace(start=lambda: target(*args))

    application = Application()
    monkeypatch.setattr(responses, "request_status", application.respond)
    monkeypatch.setattr(responses, "time", SimpleNamespace(monotonic=lambda: application.now))
    monkeypatch.setattr(responses, "threading", SimpleNamespace(Thread=at_once))
    return application


@pytest.mark.parametrize("outcome", [200, 302, 401, 404, NoStatus.TIMEOUT])
def test_a_url_that_works_gets_one_request(app, capsys, outcome):
    app.outcomes = {PLAIN: outcome}
    assert app.run(0.25).state == "starting", "the response has not arrived"
    status = app.run(600)
    assert (status.state, status.urls, app.requests, capsys.readouterr().err) == ("ready", [PLAIN], [PLAIN], "")


@pytest.mark.parametrize(("code", "advice"), [(400, "reject the hostname localhost"), (500, "log"), (503, "log")])
def test_a_failure_and_its_end_are_each_reported_once(app, capsys, code, advice):
    app.outcomes = {PLAIN: code, NAMED: code}
    status = app.run(300)
    assert (status.state, status.urls) == ("failed", []) and f"responds with {code}" in status.error
    printed = capsys.readouterr().err
    assert printed.count(f"{PLAIN} responds with {code}") == 1 and advice in printed
    assert len(app.requests) < 10
    app.outcomes = {PLAIN: 200}
    assert app.run(300).state == "ready" and capsys.readouterr().err == f"web: {PLAIN} works now\n"


def test_a_rejected_hostname_is_hidden_and_requested_again_only_after_an_edit(app, capsys):
    app.outcomes = {PLAIN: 200, NAMED: 400}
    status = app.run(600)
    assert (status.state, status.urls, app.requests) == ("ready", [PLAIN], [PLAIN, NAMED])
    assert "hostname web.shop.localhost" in capsys.readouterr().err
    app.outcomes[NAMED] = 200
    app.checks.repeat()
    assert app.run(2).urls == [PLAIN, NAMED]


def test_a_server_error_is_tolerated_while_another_service_starts(app, capsys):
    app.outcomes, app.others = {PLAIN: 502}, [ServiceStatus("api")]
    assert app.run(8).state == "starting"
    app.outcomes = {PLAIN: 200}
    assert app.run(20).state == "ready" and not capsys.readouterr().err


def test_a_restarted_server_is_checked_again(app):
    app.outcomes = {PLAIN: 200}
    app.run(1)
    app.run(1, State.STARTING)
    app.outcomes = {PLAIN: NoStatus.CLOSED}
    assert app.run(30).error == f"{PLAIN} does not respond"


@pytest.mark.parametrize("outcome", [NoStatus.NOT_HTTP, NoStatus.CLOSED])
def test_a_server_of_another_protocol_gets_no_second_request(app, outcome):
    app.outcomes = {PLAIN: outcome, NAMED: 502, "http://localhost:7000": 500}
    app.run(1)
    app.checks.repeat()
    app.run(1, State.STARTING)
    assert app.run(600).state == "ready" and app.requests == [PLAIN]


def test_a_program_on_the_host_gets_no_request_that_could_hit_a_breakpoint(app):
    app.outcomes = {PLAIN: 500}
    assert app.run(9, State.LOCAL).urls == [PLAIN] and not app.requests


@pytest.mark.parametrize(
    ("port", "protocol", "target", "expected"),
    [
        (49152, "tcp-49152", 8000, True),
        (80, "", 7000, True),
        (7000, "http-api", 0, True),
        (7000, "", "http", True),
        (7000, "", 0, False),
        (8080, "", 50051, False),
        (8080, "grpc", 0, False),
        (8080, "kubernetes.io/h2c", 0, False),
        (80, "", 5432, False),
        (80, "http", 5678, False),
        (9000, "", 0, False),
    ],
)
def test_only_a_port_with_evidence_speaks_http(port, protocol, target, expected):
    assert speaks_http(port, protocol, target) is expected


def test_a_request_has_the_hostname_of_the_url_and_follows_no_redirect():
    seen = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            seen.append((self.headers["Host"], self.path))
            self.send_response(302)
            self.send_header("Location", "/other")
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        host = f"shop.localhost:{server.server_port}"
        assert request_status(f"http://{host}/a?b=c") == 302
    assert seen == [(host, "/a?b=c")]


def test_a_server_that_speaks_first_gets_no_request(monkeypatch):
    monkeypatch.setattr(responses, "GREETING_S", 60)
    received = []

    def greet():
        with server.accept()[0] as connection:
            connection.send(b"+")
            received.append(connection.recv(9))

    with socket.create_server(("127.0.0.1", 0)) as server:
        (thread := threading.Thread(target=greet, daemon=True)).start()
        assert request_status(f"http://localhost:{server.getsockname()[1]}") is NoStatus.NOT_HTTP
        thread.join()
    assert received == [b""]


@pytest.mark.parametrize(("has_backend", "expected"), [(False, NoStatus.REFUSED), (True, NoStatus.CLOSED)])
def test_a_slow_proxy_without_a_backend_is_not_taken_for_another_protocol(monkeypatch, has_backend, expected):
    def serve():
        with server.accept()[0] as first:
            first.recv(999)
        with server.accept()[0] as second:
            if has_backend:
                second.recv(1)

    monkeypatch.setattr(responses, "GREETING_S", 0.2 if has_backend else 1)
    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        assert request_status(f"http://localhost:{server.getsockname()[1]}") is expected


@pytest.mark.parametrize(
    ("scheme", "listeners", "expected"),
    [
        ("http", {"0.0.0.0": 1}, "http://localhost:81"),
        ("http", {"0.0.0.0": 1, "::1": 1}, "http://localhost:81"),
        ("http", {"::": 1}, "http://localhost:81"),
        ("http", {"0.0.0.0": 1, "::1": 2}, "http://127.0.0.1:81"),
        ("http", {"127.0.0.1": 1, "::": 2}, "http://127.0.0.1:81"),
        ("http", {"::1": 2}, "http://127.0.0.1:81"),
        ("mysql", {"0.0.0.0": 1}, "mysql://127.0.0.1:81"),
    ],
)
def test_localhost_is_printed_unless_it_may_lead_elsewhere(monkeypatch, scheme, listeners, expected):
    monkeypatch.setattr(browser, "servers", lambda _: [Server(name, 81, pid, 0) for name, pid in listeners.items()])
    monkeypatch.setattr(browser, "process_of", min)
    assert browser_url(Url(Target(scheme, ()), Socket("127.0.0.1", 81))) == expected
