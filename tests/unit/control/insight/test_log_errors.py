"""The error that is quoted from the logs of real programs, for pods and for Docker containers."""

import re
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from knarr.control.insight import addresses, docker
from knarr.control.insight.checklist import Checklist, Issue
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.docker_subject import Container
from knarr.control.insight.log_errors import describe_error, find_error, mentions_errors
from knarr.control.insight.why import why
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.protos.knarr.insight_pb2 import WhyResponse

LOGS = Path(__file__).with_name("logs")
CAUSES = tomllib.loads((LOGS / "causes.toml").read_text())
POD = """
apiVersion: v1
kind: Pod
metadata: {name: app}
spec: {nodeName: a, containers: [{name: main, image: "app:1"}]}
status: {phase: Running, conditions: [{type: Ready, status: "%s"}], containerStatuses: [{name: main, %s}]}
"""
Explain = Callable[[list[str], int], list[WhyResponse]]


@pytest.fixture
def explain(make_world: Callable[..., ClusterView], node: Callable[..., str]) -> Explain:
    """Explain a pod and a Docker container with the same log. With the exit code 0, they are still running."""

    def run(log: list[str], code: int) -> list[WhyResponse]:
        status = f"state: {{terminated: {{exitCode: {code}}}}}" if code else "ready: true, state: {running: {}}"
        world = make_world(f"{node('a')}---{POD % (not code, status)}")
        for _ in range(3):
            response = why(world.get("pods", "default/app"), world)
            world.responses |= {query: log[-query.lines :] for query in world.questions if query.topic == "log"}
        details = {
            "Name": "/app",
            "Path": "serve",
            "RestartCount": 0,
            "State": {"Status": "exited" if code else "running", "ExitCode": code, "Error": "", "OOMKilled": False},
            "Config": {"Image": "app:1"},
            "HostConfig": {},
            "NetworkSettings": {},
        }
        return [response, docker.why(Container(details, log[-50:], older_log=log[:-50]), [])]

    return run


@pytest.mark.parametrize("path", sorted(LOGS.glob("crashed/*")), ids=lambda path: path.stem)
def test_the_cause_of_a_crash_is_quoted(explain: Explain, path: Path) -> None:
    for response in explain(path.read_text().splitlines(), 1):
        assert re.search(CAUSES[path.stem], response.error_line)
        assert response.brief in response.summary
        assert response.brief == response.error_line or response.brief.startswith(("cannot resolve", "its data"))


@pytest.mark.parametrize("path", sorted(LOGS.glob("healthy/*")), ids=lambda path: path.stem)
def test_a_healthy_program_is_never_accused(explain: Explain, path: Path) -> None:
    log = path.read_text().splitlines()
    assert not [line for line in log if mentions_errors([line])]
    for response in explain(log, 0):
        assert not response.is_problem and not response.observations


@pytest.mark.parametrize(
    "line",
    [
        '{"level":"info","msg":"job done","error":null}',
        '{"msg":"job done","error":null}',
        "2025-01-02 10:00:00,875 - uvicorn.error - INFO - Application startup complete.",
        "I0102 10:00:00.000000 1 main.go:9] will retry after an error",
        "2025-01-02T10:00:00.000Z\tinfo\tretrying after an error",
        "[10:00:00 INF] Registered exception filter",
        "LOG_LEVEL=ERROR",
        "Log level: ERROR",
        "Loaded error-pages from app/error.html",
    ],
)
def test_the_word_error_is_not_always_an_error(line: str) -> None:
    assert not mentions_errors([line])


@pytest.mark.parametrize(
    "line",
    [
        '{"level":"error","msg":"job lost"}',
        "E0102 10:00:00.000000 1 main.go:9] lost the lease",
        "[2025-01-02 10:00:00] production.ERROR: no key",
        "ERROR could not read the INFO table",
        "ERROR upstream answered GET /users 404",
        "ValueError: DEBUG is not a number",
        "dial tcp 10.0.0.1:80: connect: connection refused",
        "lookup failed: Temporary failure in name resolution",
    ],
)
def test_a_recent_error_of_a_running_program_is_noted(explain: Explain, line: str) -> None:
    for response in explain([line, "INFO done"], 0):
        assert "the log mentions errors" in response.summary
    assert not mentions_errors([line, *["INFO done"] * 11])


@pytest.mark.parametrize(
    ("log", "text"),
    [
        ("", ""),
        ("starting\nno table\n\n", "Last log line: no table"),
        ("FATAL: too old\nShutting down", "Error in the log: FATAL: too old"),
        ("no table\n    at main (a.js:1)", "Last message in the log: no table"),
        ("\x1b[31mError: a\x07b\x1b[0m", "Last log line: Error: a b"),
        ("ERROR cache is cold\nINFO going on\nAPI_KEY is not set", "Last log line: API_KEY is not set"),
        ("INFO starting\nThe DEBUG setting is invalid\nbye", "Error in the log: The DEBUG setting is invalid"),
        ("ERROR old\nFATAL disk is full, exiting\nINFO bye", "Error in the log: FATAL disk is full, exiting"),
        ("INFO starting\n  Error: no key\nINFO bye", "Error in the log: Error: no key"),
        ("starting\n\n  No key has been specified.\n\n", "Last log line: No key has been specified."),
        ("ERROR Reporter :\nDescription:\n\nNo port.\n\nAction:\n\nSet it.", "Error in the log: Description: No port."),
        ('{"level":[1],"attr":3,"msg":{}}', 'Last log line: {"level":[1],"attr":3,"msg":{}}'),
    ],
)
def test_the_quote_says_where_it_comes_from(log: str, text: str) -> None:
    assert describe_error(log.splitlines()) == text


@pytest.mark.parametrize(
    "line",
    [
        "NameError: name 'prnt' is not defined. Did you mean: 'print'?",
        "app: error: unknown long flag '--x', try --help",
        "Error: the insert was rejected, detail: duplicate key",
    ],
)
def test_an_error_may_include_a_hint_and_precede_a_noisy_shutdown(line: str) -> None:
    assert find_error(["starting", line, "INFO Shutting down", "WARN failed to flush metrics"]).text == line


def test_a_long_error_keeps_its_root_cause() -> None:
    text = find_error([f"Error: {'while starting: ' * 40}disk full"]).text
    assert text.startswith("Error: ") and text.endswith("disk full") and len(text) < 320


@pytest.mark.parametrize(
    "line",
    [
        "connect() failed (111: Connection refused) while connecting to upstream, client: 10.0.0.1, server: , "
        'request: "GET /?to=a:1 HTTP/1.1", upstream: "http://10.0.0.2:5000/", host: "localhost:1337", '
        'referrer: "http://localhost:1337/"',
        "[client 127.0.0.1:4000] failed to connect to 10.0.0.2:5000, referer: http://localhost:1337/",
        '{"msg":"dial tcp 10.0.0.2:5000: connection refused","request":{"host":"localhost:1337"}}',
        "read tcp 127.0.0.1:4000->10.0.0.2:5000: connection reset by peer",
    ],
)
def test_the_addresses_of_a_client_are_not_dependencies(line: str) -> None:
    assert addresses.sockets_in(line) == [("10.0.0.2", 5000)]


def test_a_repeated_line_is_quoted_once() -> None:
    assert (
        find_error(["Fatal error:", "no free connection", "no free connection"]).text
        == "Fatal error: no free connection"
    )


@pytest.mark.parametrize("log", [[], ["starting"]])
def test_an_empty_log_is_mentioned(explain: Explain, log: list[str]) -> None:
    of_pod, _ = explain(log, 1)
    assert of_pod.summary.endswith("Its log is empty.") == (not log)


def test_the_log_of_a_warning_is_not_quoted_as_the_cause_of_another_problem() -> None:
    log = ["BrokenPipeError: [Errno 32] Broken pipe"]
    logged = Issue("the log mentions errors", log=log)
    response = Checklist(issues=[Issue("has no certificate")], warnings=[logged]).report(Ingress(), "")
    assert response.log_lines == log and not response.error_line
    for checks in (Checklist(issues=[logged]), Checklist(warnings=[logged])):
        assert checks.report(Ingress(), "").error_line == log[0]
