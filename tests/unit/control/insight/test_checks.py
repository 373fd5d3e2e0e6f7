"""The checks along the path of a request, and the causes that a log points to. The nodes' responses are simulated."""

import json
import time
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha256
from typing import Any

import pytest
from support.broken_manifests import ingress, manifest, service
from support.gateway_api import tls_secret

from knarr.control.api.cluster.events import LISTENING, PORT_IN_USE
from knarr.control.insight.cluster_view import ClusterView, NodeQuery
from knarr.control.insight.shadowing import covers
from knarr.control.insight.why import why
from knarr.protos.knarr import insight_pb2 as pb
from knarr.protos.knarr.node_pb2 import InspectResponse, ProbeResponse, Socket

Explain = Callable[..., pb.WhyResponse]
READY = [{"type": "Ready", "status": "True"}]
NETWORKING = "networking.k8s.io/v1"


def pod(name: str, address: str, exit_code: int = 0, **container: Any) -> dict[str, Any]:
    state = {"terminated": {"exitCode": exit_code}} if exit_code else {"running": {}}
    statuses = [{"name": "main", "ready": not exit_code, "state": state}]
    volumes = container.pop("volumes", [])
    spec = {"nodeName": "a", "containers": [{"name": "main", "image": "app:1", **container}], "volumes": volumes}
    status = {
        "phase": "Running",
        "podIP": address,
        "containerStatuses": statuses,
        "conditions": READY * (not exit_code),
    }
    return manifest("Pod", name, spec=spec, status=status) | {"metadata": {"name": name, "labels": {"app": name}}}


def served(name: str, path: str = "/", host: str = "shop.test", **spec: Any) -> dict[str, Any]:
    obj = ingress(name, "web", 80, ingressClassName="knarr", **spec)
    obj["spec"]["rules"][0]["host"] = host
    obj["spec"]["rules"][0]["http"]["paths"][0]["path"] = path
    return obj | {"status": {"loadBalancer": {"ingress": [{"ip": "10.98.0.1"}]}}}


def policy(app: str, **spec: Any) -> dict[str, Any]:
    return manifest("NetworkPolicy", "rules", NETWORKING, spec={"podSelector": {"matchLabels": {"app": app}}, **spec})


WEB = service("web", "web", 8080)
WEB["spec"] |= {"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"]}
WEB["metadata"]["uid"] = "web"
BASE = [
    manifest("Node", "a", namespace="", status={"conditions": READY}),
    manifest("IngressClass", "knarr", NETWORKING, "", spec={"controller": "knarr.dev/ingress"}),
    manifest("Service", "db", namespace="data", spec={"ports": [{"port": 5432}]}),
    pod("web", "10.0.0.1"),
    WEB,
]


@pytest.fixture
def explain(make_world: Callable[..., ClusterView]) -> Explain:
    """Explain an object among ``BASE`` and others. The nodes report health, except for the topics in ``results``."""

    def run(name: str, *objects: Any, now: float = 0, hidden: tuple[str, ...] = (), **results: Any) -> pb.WhyResponse:
        def respond(query: NodeQuery) -> Any:
            if query.topic in results and (query.topic != "log" or query.name == name.partition("/")[2]):
                result = results[query.topic]
                return result(query) if callable(result) else result
            healthy = ProbeResponse(protocol=query.protocol, status=200 * bool(query.protocol))
            sockets = [Socket(protocol="TCP", address="0.0.0.0", port=8080)]
            return {"probe": healthy, "listener": healthy, "sockets": sockets, "container": InspectResponse()}.get(
                query.topic
            )

        world = make_world("\n---\n".join(map(json.dumps, (*BASE, *objects))), hidden)
        world.now = now or world.now
        plural, _, key = name.partition("/")
        while True:
            response = why(world.get(plural, f"default/{key}"), world)
            if not (pending := [query for query in world.questions if query not in world.responses]):
                return response
            world.responses |= {query: respond(query) for query in pending}

    return run


# -- Services and Ingresses -------------------------------------------------------------------------------------------


def test_a_healthy_service_lists_its_checks_and_an_unchecked_one_does_not_claim_them(explain: Explain) -> None:
    healthy = explain("services/web")
    unknown = explain("services/web", probe=None)
    assert healthy.reasons[-1].text.startswith("No problems found (checked: endpoints, target port, connection to")
    assert {"listener", "network policies"} <= set(healthy.checked) and not healthy.not_checked
    assert not unknown.is_problem and not {"listener", "connection to the pod"} & set(unknown.checked)
    assert unknown.reasons[-1].text.startswith("Not checked: connection to the pod")


@pytest.mark.parametrize(
    ("results", "words"),
    [
        ({"probe": ProbeResponse(error="Connection refused")}, "to port 8080 of pod web fails (Connection refused)"),
        ({"listener": ProbeResponse(error="Connection refused")}, "is not reachable at 10.96.0.7:80 from node a"),
        ({"container": InspectResponse(is_image_replaced=True)}, "runs an older build of app:1"),
    ],
)
def test_a_service_reports_the_hop_that_fails(explain: Explain, results: Any, words: str) -> None:
    response = explain("services/web", **results)
    assert response.is_problem and words in response.summary


def test_a_passive_view_does_not_connect_to_the_application(make_world: Callable[..., ClusterView]) -> None:
    view = make_world("\n---\n".join(map(json.dumps, (*BASE, served("shop")))), ())
    view.is_passive = True
    for plural, name in (("services", "web"), ("ingresses", "shop")):
        assert "only 'ctl why' connects" in why(view.get(plural, f"default/{name}"), view).not_checked[0]
    assert view.questions and not {query.topic for query in view.questions} & {"probe", "listener"}


@pytest.mark.parametrize("name", ["services/web", "ingresses/shop"])
def test_one_failing_replica_is_found(explain: Explain, name: str) -> None:
    def probe(query: NodeQuery) -> ProbeResponse:
        return ProbeResponse(protocol=query.protocol, status=500 if query.name == "web-3" else 200)

    replicas = [pod(f"web-{index}", f"10.0.1.{index}") for index in range(1, 5)]
    for replica in replicas:
        replica["metadata"]["labels"] = {"app": "web"}
    summary = explain(name, served("shop"), *replicas, probe=probe).summary
    assert "web-3" in summary and "500" in summary


def test_port_80_need_not_speak_http(explain: Explain) -> None:
    response = explain("services/web", probe=ProbeResponse())
    assert not (response.is_problem or response.observations)


@pytest.mark.parametrize(
    ("restarts", "code", "uptime", "words"),
    [
        (3, 1, 45, "is crash-looping"),
        (3, 139, 20, "is crash-looping"),
        (1, 1, 20, "may do so again"),
        (3, 1, 60, "is running and ready."),
        (3, 143, 20, "is running and ready."),
    ],
)
def test_a_restarted_container_must_outlive_its_last_run(
    explain: Explain, restarts: int, code: int, uptime: int, words: str
) -> None:
    app = pod("app", "10.0.0.2")
    start = "1970-01-01T00:01:00Z"
    end = "1970-01-01T00:01:30Z"
    app["status"]["containerStatuses"][0] |= {
        "restartCount": restarts,
        "state": {"running": {"startedAt": end}},
        "lastState": {"terminated": {"exitCode": code, "startedAt": start, "finishedAt": end}},
    }
    assert words in explain("pods/app", app, now=90 + uptime).summary


def test_restarts_of_the_node_are_not_a_crash_loop(explain: Explain) -> None:
    app = pod("app", "10.0.0.2")
    start = "1970-01-01T00:01:25Z"
    end = "1970-01-01T00:01:30Z"
    lost = {"exitCode": 137, "reason": "ContainerStatusUnknown", "startedAt": start, "finishedAt": end}
    status = {"restartCount": 2, "state": {"running": {"startedAt": end}}, "lastState": {"terminated": lost}}
    app["status"]["containerStatuses"][0] |= status
    assert "is running and ready." in explain("pods/app", app, now=91).summary


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("until nc -z -w 2 db 5432; do sleep 1; done", "use db.data"),
        ("until pg_isready -U app -h postgres; do sleep 1; done", "has no Service postgres"),
        ("until curl -sf http://web:8080/up; do sleep 1; done", "has no port 8080, only 80"),
        ("until nc -z web 80; do sleep 1; done", ""),
        ("until nslookup db.$(cat namespace).svc; do sleep 1; done", ""),
        ("wget -O out https://example.com/data", ""),
    ],
)
def test_the_server_that_an_init_container_waits_for_is_checked(explain: Explain, command: str, words: str) -> None:
    app = pod("app", "10.0.0.2")
    app["spec"]["initContainers"] = [{"name": "wait", "image": "app:1", "command": ["sh", "-c", command]}]
    app["status"] = {"phase": "Pending", "initContainerStatuses": [{"name": "wait", "state": {"running": {}}}]}
    response = explain("pods/app", app)
    assert response.is_problem == bool(words) and words in response.summary


def test_a_port_in_use_is_shown_until_it_is_open(explain: Explain) -> None:
    def event(reason: str, message: str, second: int) -> Any:
        at = f"2023-11-14T22:13:{second}Z"
        return manifest(
            "Event", reason, involvedObject={"uid": "web"}, reason=reason, message=message, lastTimestamp=at
        )

    in_use = event(PORT_IN_USE, "Cannot listen on 10.96.0.7:80: the port is in use by nginx (pid 7)", 10)
    assert "in use by nginx" in explain("services/web", in_use).summary
    assert not explain("services/web", in_use, event(LISTENING, "Listening on 10.96.0.7:80", 15)).is_problem


CLIENT = pod("client", "10.0.0.2", env=[{"name": "API", "value": "http://web/v1"}])
FROM_OTHERS = [{"from": [{"podSelector": {"matchLabels": {"app": "other"}}}]}]


@pytest.mark.parametrize(
    ("objects", "words"),
    [
        ([policy("web", ingress=[{"ports": [{"port": 80}]}])], "matches both an existing pod and the target port 8080"),
        ([policy("web", ingress=[{"ports": [{"port": 8080}]}]), CLIENT], ""),
        (
            [policy("web", ingress=FROM_OTHERS), pod("other", "10.0.0.3"), CLIENT],
            "ingress from pod client to port 8080",
        ),
        ([policy("web", ingress=FROM_OTHERS), pod("other", "10.0.0.3"), pod("unrelated", "10.0.0.4")], ""),
        ([policy("web", ingress=FROM_OTHERS)], ""),
        ([policy("web", ingress=FROM_OTHERS), pod("unrelated", "10.0.0.4")], "matches both an existing pod"),
        ([policy("client", policyTypes=["Egress"]), CLIENT], "egress from pod client to port 8080"),
    ],
)
def test_network_policies_are_evaluated_for_the_pods_that_use_a_service(
    explain: Explain, objects: Any, words: str
) -> None:
    response = explain("services/web", *objects)
    assert response.is_problem == bool(words) and words in response.summary
    assert not explain("ingresses/shop", served("shop"), *objects).is_problem  # the proxy connects from the node


@pytest.mark.parametrize(
    ("other", "is_shadowed"),
    [
        (served("older", "/api"), True),
        (served("younger", "/api/"), True),
        (served("younger", "/api"), False),
        (served("older", "/"), False),
        (served("older", "/api/v1"), False),
        (served("older", "/api", host="blog.test"), False),
    ],
)
def test_an_ingress_that_gets_no_requests_names_the_other_one(explain: Explain, other: Any, is_shadowed: bool) -> None:
    response = explain("ingresses/shop", served("shop", "/api"), other)  # ties are broken by name
    assert response.is_problem == is_shadowed == (f"Ingress {other['metadata']['name']} " in response.summary)


@pytest.mark.parametrize(("host", "is_shadowed"), [("shop.test", True), ("other.test", False)])
def test_default_backends_compete_only_within_a_host(explain: Explain, host: str, is_shadowed: bool) -> None:
    default = {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}
    response = explain("ingresses/shop", served("shop", "/a", **default), served("older", "/b", host, **default))
    assert response.is_problem == is_shadowed == ("its default backend" in response.summary)


def test_a_canary_gets_no_requests_and_hides_nothing(explain: Explain) -> None:
    canary = served("canary")
    canary["metadata"]["annotations"] = {"nginx.ingress.kubernetes.io/canary": "true"}
    assert not explain("ingresses/shop", served("shop"), canary).is_problem
    assert "it is a canary" in explain("ingresses/canary", served("shop"), canary).summary


def test_regular_expressions_are_not_run() -> None:
    prefix = {"path": {"type": "PathPrefix", "value": "/" + "a" * 60}}
    assert covers({"path": {"type": "RegularExpression", "value": "/(a*)*b"}}, prefix) is None
    assert covers({"path": {"type": "RegularExpression", "value": "/(.*)"}}, prefix)
    assert not covers({**prefix, "method": "POST"}, prefix)


@pytest.mark.parametrize(
    ("name", "listed", "now", "words"),
    [
        ("shop.test", "shop.test", 0, ""),
        ("*.test", "shop.test", 0, ""),
        ("other.test", "shop.test", 0, "no certificate for shop.test: the one in Secret cert is for other.test"),
        ("shop.test", "shpo.test", 0, "spec.tls lists only shpo.test"),
        ("shop.test", "shop.test", 9e9, "a certificate that expired on"),
        ("shop.test", "shop.test", 1, "a certificate that is not valid until"),
    ],
)
def test_a_certificate_must_be_valid_for_the_host(
    explain: Explain, name: str, listed: str, now: float, words: str
) -> None:
    shop = served("shop", tls=[{"hosts": [listed], "secretName": "cert"}])
    response = explain("ingresses/shop", shop, tls_secret("cert", name), now=now or time.time() + 1)
    assert response.is_problem == bool(words) and words in response.summary


@pytest.mark.parametrize(
    ("result", "is_problem", "words", "step"),
    [
        (ProbeResponse(protocol="https"), True, "as plain HTTP to port 8080 of pod web, which speaks HTTPS", "=HTTPS"),
        (ProbeResponse(protocol="h2c"), True, "which speaks HTTP/2 without TLS", "=GRPC"),
        (ProbeResponse(timed_out=True), True, "does not respond within", "ctl logs web"),
        (ProbeResponse(protocol="http", status=502), True, "GET /api with 502 Bad Gateway", "ctl logs web"),
        (ProbeResponse(protocol="http", status=404), False, "but pod web responds to GET /api with 404", "target=/"),
    ],
)
def test_an_ingress_sends_its_request_to_a_pod(
    explain: Explain, result: Any, is_problem: bool, words: str, step: str
) -> None:
    def probe(query: NodeQuery) -> ProbeResponse:
        is_asked = (query.host, query.path) == ("shop.test", "/api")
        return result if is_asked else ProbeResponse(protocol=query.protocol, status=200)

    response = explain("ingresses/shop", served("shop", "/api"), probe=probe)
    assert response.is_problem == is_problem and words in response.summary and response.next[0].command.endswith(step)
    assert not any(reason.text.startswith("No problems") for reason in response.reasons)


def test_an_exact_root_path_is_pointed_out(explain: Explain) -> None:
    shop = served("shop")
    shop["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = "Exact"
    assert "but the only path of shop.test is / itself" in explain("ingresses/shop", shop).summary
    assert not explain("ingresses/shop", shop, served("assets", "/static")).observations


@pytest.mark.parametrize(("name", "is_problem"), [("db", False), ("postgres", True)])
def test_manual_endpoints_need_the_port_name_of_the_service(explain: Explain, name: str, is_problem: bool) -> None:
    subset = {"addresses": [{"ip": "192.0.2.1"}], "ports": [{"name": name, "port": 5432}]}
    objects = (
        manifest("Service", "db", spec={"ports": [{"name": "db", "port": 5432}]}),
        manifest("Endpoints", "db", subsets=[subset]),
    )
    assert explain("services/db", *objects).is_problem == is_problem


# -- logs and containers ----------------------------------------------------------------------------------------------

ELSEWHERE = "namespace default has no Service db, but namespace data has one (use db.data)"


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ('could not translate host name "db" to address', ELSEWHERE),
        ("dial tcp: lookup db on 10.96.0.10:53: no such host", ELSEWHERE),
        (
            "Error: getaddrinfo ENOTFOUND wbe",
            "cannot resolve wbe: namespace default has no Service wbe, but it has web",
        ),
        ("wget: bad address 'db.dta.svc.cluster.local'", "(use db.data)"),
        ("socket.gaierror: [Errno -2] Name or service not known", "configured to use db: namespace default has no"),
        ("connect ECONNREFUSED 10.96.0.7:8080", "Service web has no port 8080, only 80"),
        ("connect ECONNREFUSED 127.0.0.1:80", "it is Service web that has port 80"),
        ("invalid port: 'tcp://10.96.0.7:80'", "puts in WEB_PORT for Service web"),
        ("invalid int value: '$PORT'", "it receives $PORT literally"),
        ("curl: (6) Could not resolve host: example.com", ""),
        ("wget: bad address 'web'", ""),
        ("main.go:42: connect to web:80: connection refused", ""),
        ("starting with --port $PORT", ""),
    ],
)
def test_a_log_line_is_a_cause_only_if_the_cluster_confirms_it(explain: Explain, line: str, words: str) -> None:
    app = pod("app", "10.0.0.2", 1, args=["$PORT"], env=[{"name": "DATABASE_URL", "value": "postgres://u:p@db/x"}])
    response = explain("pods/app", app, log=["starting", line, line])
    assert (words or f"exited with code 1. Last log line: {line}") in response.summary
    assert response.log_lines == ["starting", line]


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ("hunter2", ""),
        ("https://hunter2.hooks.example/path", ""),
        ("https://hunter2/x@git.example/repo", ""),
        ("amqp://user:p@hunter2#x@mq", ""),
        ("postgres://web:2222/hunter2@db/x", ""),
        ("postgres://user:hunter2@db/x", ELSEWHERE),
    ],
)
def test_the_value_of_a_secret_is_not_printed(explain: Explain, value: str, words: str) -> None:
    secret = manifest("Secret", "login", data={"API_SERVER": b64encode(value.encode()).decode()})
    app = pod("app", "10.0.0.2", 1, envFrom=[{"secretRef": {"name": "login"}}])
    response = explain("pods/app", app, secret, log=["Name or service not known", "connection refused"])
    assert "hunter2" not in str(response) and "2222" not in str(response)
    assert words in response.summary


def test_a_mistyped_optional_reference_is_pointed_out(explain: Explain) -> None:
    app = pod("app", "10.0.0.2", envFrom=[{"configMapRef": {"name": "setings", "optional": True}}])
    assert "does not exist (settings does)" in explain("pods/app", app, manifest("ConfigMap", "settings")).summary
    assert explain("pods/app", app).summary == "Pod app is running and ready."


def test_a_failed_hook_is_the_cause_of_an_exit(explain: Explain) -> None:
    app = pod("app", "10.0.0.2", 137, lifecycle={"postStart": {"exec": {"command": ["seed"]}}})
    app["metadata"]["uid"] = "app"
    message = "PostStartHook failed: no such table"
    event = manifest("Event", "hook", involvedObject={"uid": "app"}, reason="FailedPostStartHook", message=message)
    assert explain("pods/app", app, event).summary.endswith("its postStart hook failed: no such table.")
    app["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": "PostStartHookError"}}
    assert explain("pods/app", app, event).summary.endswith("its postStart hook failed: no such table.")


def test_services_that_the_caller_may_not_list_are_not_reported_missing(explain: Explain) -> None:
    response = explain("pods/app", pod("app", "10.0.0.2", 1), log=["bad address 'db'"], hidden=("services",))
    assert "no Service" not in response.summary and response.not_checked


DENIED = {"path": "/data", "action": "create files in", "user": 1000, "mode": 0o755}
CONFINED = {"path": "/usr/sbin/mysqld", "profile": "mysql"}
MISPLACED = {"name": "main.py", "working_dir": "/srv", "directory": "/app"}
HIDDEN = InspectResponse(has_files=True, hidden_files=[{"mount_path": "/app", "names": ["main.py"]}])


@pytest.mark.parametrize(
    ("line", "facts", "words"),
    [
        ("can't open file '/app/main.py': No such file", HIDDEN, "volume data, mounted on /app, hides /app/main.py"),
        ("ModuleNotFoundError: No module named 'main'", HIDDEN, "hides /app/main.py"),
        ("can't open file '/etc/main.py': No such file", HIDDEN, ""),
        ("entrypoint: info: /app/main.py does not exist", HIDDEN, ""),
        ("/data/db: Permission denied", InspectResponse(denied_files=[DENIED]), "may not create files in /data (owner"),
        ("/data/db: Permission denied", InspectResponse(), ""),
        ("Can't read dir (errno 13)", InspectResponse(confined_programs=[CONFINED]), "profile mysql confines its"),
        ("unknown option", InspectResponse(confined_programs=[CONFINED]), ""),
        (
            "/data/db: Permission denied",
            InspectResponse(confined_programs=[CONFINED], denied_files=[DENIED]),
            "exited with code 1, and it runs as user",
        ),
        ("/srv/main.py: No such file", InspectResponse(misplaced_files=[MISPLACED]), "main.py is in /app, not in"),
        ("chown: /data: Invalid argument", InspectResponse(user_ids=1), "/etc/subuid"),
        ("chown: /data: Operation not permitted", InspectResponse(user_ids=65537), ""),
    ],
)
def test_a_log_line_is_a_cause_only_if_the_node_confirms_it(
    explain: Explain, line: str, facts: Any, words: str
) -> None:
    mount = {"volumeMounts": [{"name": "data", "mountPath": "/app"}]}
    response = explain("pods/app", pod("app", "10.0.0.2", 1, **mount), log=[line], container=facts)
    assert (words or "Last log line") in response.summary
    assert not explain("pods/app", pod("app", "10.0.0.2", **mount), log=[line], container=facts).is_problem


@pytest.mark.parametrize(
    ("program", "words"),
    [
        ({"path": "/run", "format": "script", "missing_interpreter": "/bin/sh\r"}, "Windows line endings"),
        ({"path": "/run", "format": "elf", "missing_interpreter": "/lib/ld.so"}, "/run exists, but its dynamic loader"),
        ({"path": "/app/run", "is_outside_path": True}, "but /app/run exists"),
        ({}, "its container has no executable run in $PATH"),
        (None, "run, or an interpreter that it needs, was not found"),
    ],
)
def test_a_program_is_reported_missing_only_if_it_is(explain: Explain, program: Any, words: str) -> None:
    app = pod("app", "10.0.0.2", 1, command=["run"])
    app["status"]["containerStatuses"][0]["state"] = {
        "waiting": {"reason": "RunContainerError", "message": "no such program"}
    }
    facts = None if program is None else InspectResponse(has_files=True, program={"name": "run", **program})
    assert words in explain("pods/app", app, container=facts).summary


@pytest.mark.parametrize("origin", [{"value": "own"}, {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}])
def test_a_variable_that_overrides_a_config_map_is_not_outdated(explain: Explain, origin: dict[str, Any]) -> None:
    app = pod("app", "10.0.0.2", envFrom=[{"configMapRef": {"name": "settings"}}], env=[{"name": "MODE", **origin}])
    settings = manifest("ConfigMap", "settings", data={"MODE": "shared"})
    facts = InspectResponse(env_digests={"MODE": sha256(b"own").digest()})
    assert not explain("pods/app", app, settings, container=facts).is_problem


@pytest.mark.parametrize(
    ("variable", "file", "words"), [("2", "2", ""), ("1", "2", "variable MODE"), ("2", "1", "file /f")]
)
def test_outdated_variables_and_files_are_found_by_their_values(
    explain: Explain, variable: str, file: str, words: str
) -> None:
    app = pod(
        "app",
        "10.0.0.2",
        envFrom=[{"configMapRef": {"name": "settings"}}],
        env=[{"name": "file", "value": "overridden"}],
        volumeMounts=[{"name": "data", "mountPath": "/f", "subPath": "file"}],
        volumes=[{"name": "data", "configMap": {"name": "settings"}}],
    )
    settings = manifest("ConfigMap", "settings", data={"MODE": "2", "file": "2"})
    facts = InspectResponse(
        env_digests={"MODE": sha256(variable.encode()).digest()}, file_digests={"/f": sha256(file.encode()).digest()}
    )
    response = explain("pods/app", app, settings, container=facts)
    assert (
        response.is_problem
        == bool(words)
        == (f"older version of ConfigMap settings: {words} changed" in response.summary)
    )
    assert not explain("pods/app", app, settings, container=facts, hidden=("configmaps",)).is_problem


# -- specs, selectors and other clusters ------------------------------------------------------------------------------


def env(**values: str) -> dict[str, Any]:
    return {"env": [{"name": name, "value": value} for name, value in values.items()]}


def mounting(path: str) -> dict[str, Any]:
    volumes = [{"name": "files", "configMap": {"name": "settings"}}]
    return {"volumes": volumes, "volumeMounts": [{"name": "files", "mountPath": path}]}


SETTINGS = manifest("ConfigMap", "settings", data={"app.yaml": "a: 1", "API_KEY": "'quoted'"})


@pytest.mark.parametrize(
    ("container", "words"),
    [
        ({"command": ["sh", "-c", "serve", "--port", "80"]}, "ignores the other 2"),
        ({"command": ["sh", "-c", 'exec serve "$@"', "--", "80"]}, ""),
        ({"command": ["migrate", "&&", "serve"]}, "receives '&&' as an argument"),
        (env(URL="$(HOST)/a", HOST="x"), "$(HOST) literally, because HOST is defined after it"),
        (env(HOST="x", URL="$(HOST)/a"), ""),
        (env(PATH="$PATH:/app"), "contains $PATH literally"),
        (env(PASSWORD="pa$WORD"), ""),
        ({"envFrom": [{"configMapRef": {"name": "settings"}}]}, "API_KEY from ConfigMap settings includes its quot"),
        (mounting("/etc/app.yaml"), "is a directory that contains app.yaml, because its mount has no subPath"),
        (mounting("/etc/app"), ""),
        ({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "x"}}]}, "no container mounts volume"),
        (env(API_HOST="localhost", API_PORT="80"), "it is Service web that has port 80"),
        (env(PUBLIC_URL="http://localhost"), ""),
        (env(API_URL="http://web:8080"), "Service web has no port 8080, only 80"),
        (env(API_URL="http://web", DOCS="https://example.com", SOCKET="unix://run/a"), ""),
        (env(DB_HOST="db"), ELSEWHERE),
        (env(API_URL="http://web", HTTP_PROXY="http://proxy.example.com"), "NO_PROXY does not list that name"),
        (env(API_URL="http://web", HTTP_PROXY="http://proxy.example.com", NO_PROXY="a,web"), ""),
    ],
)
def test_a_doubtful_spec_is_a_warning_without_an_error_in_the_log(explain: Explain, container: Any, words: str) -> None:
    response = explain("pods/app", pod("app", "10.0.0.2", **container), SETTINGS)
    assert not response.is_problem and bool(response.observations) == bool(words) and words in response.summary


@pytest.mark.parametrize(
    ("container", "line", "words"),
    [
        ({"securityContext": {"readOnlyRootFilesystem": True}}, "No usable temporary directory", "readOnlyRootFile"),
        ({}, "No usable temporary directory", ""),
        ({"args": ["--port 80"]}, "unknown flag: --port 80", "'--port 80' as a single argument"),
        (env(DATABSE_URL="x"), "KeyError: 'DATABASE_URL'", "asks for variable DATABASE_URL, but it has DATABSE_URL"),
        ({}, "API_KEY is not set", "does not get from ConfigMap settings"),
        (mounting("/config"), "open /etc/app.yaml: no such file", "but its volumes provide /config/app.yaml"),
        (
            {"securityContext": {"capabilities": {"drop": ["ALL"]}}},
            "chown: Operation not permitted",
            "capability CHOWN",
        ),
        ({}, "chown: Operation not permitted", ""),
        ({}, "RTNETLINK answers: Operation not permitted", "capability NET_ADMIN"),
        ({}, 'jobs.batch "upgrade" not found', "asks the API for job upgrade, which namespace default does not"),
        ({}, 'configmaps "settings" not found', ""),
        ({}, "could not resize shared memory segment: No space left on device", "/dev/shm"),
        ({}, "open /var/run/secrets/kubernetes.io/serviceaccount/token: no such file", "automountServiceAccountToken"),
        ({}, "could not connect to server at localhost, port 80: Connection refused", "Service web"),
    ],
)
def test_the_spec_explains_an_error_in_the_log(explain: Explain, container: Any, line: str, words: str) -> None:
    summary = explain("pods/app", pod("app", "10.0.0.2", 1, **container), SETTINGS, log=[line]).summary
    assert (words or "exited with code 1. Last log line") in summary


def event(reason: str, message: str) -> dict[str, Any]:
    return manifest("Event", reason.lower(), reason=reason, message=message, involvedObject={"uid": "app"})


@pytest.mark.parametrize(
    ("probe", "output", "words", "step"),
    [
        ({"tcpSocket": {"port": 80}}, "Connect call failed", "did not listen on it yet", "startupProbe"),
        ({"httpGet": {"port": 80, "host": "localhost"}}, "refused", "from the node, not from the pod", '"host":null'),
        ({"httpGet": {"port": "http"}}, "couldn't find port", "has no port of that name", '"port":"PORT"'),
        ({"httpGet": {"port": 80}}, "HTTP probe failed with statuscode: 400", "400 Bad Request", '"Host"'),
        ({"httpGet": {"port": 80}}, "HTTP probe failed with statuscode: 401", "401 Unauthorized", '"path"'),
        ({"httpGet": {"port": 80}}, "probe timed out after 1s", "timeoutSeconds of 1", '"timeoutSeconds":10'),
        ({"exec": {"command": ["curl"]}}, "no such program in $PATH: curl", "the image does not have", "-o yaml"),
        ({"exec": {"command": ["a"]}}, "Traceback:\n  File x\nOSError: no db", "failing: OSError: no db.", "logs"),
        ({"exec": {"command": ["a"]}}, "Error: no db\n    at x\n}\n\nNode.js v22.1", "failing: Error: no db.", "logs"),
    ],
)
def test_a_probe_that_kills_a_container(explain: Explain, probe: Any, output: str, words: str, step: str) -> None:
    app = pod("app", "10.0.0.2", 137, livenessProbe=probe)
    app["metadata"]["uid"] = "app"
    events = event("Unhealthy", f"Liveness probe failed: {output}"), event("Killing", "main failed liveness probe")
    response = explain("pods/app", app, *events)
    assert words in response.summary and step in response.next[0].command


@pytest.mark.parametrize(
    ("command", "may_be_slow"),
    [
        (["sleep", "99"], False),
        (["sh", "-c", "while true; do echo hi; sleep 1; done"], False),
        (["sh", "-c", "sleep 30 && httpd -f"], True),
        (["sleepy-server"], True),
    ],
)
def test_an_idle_program_gets_no_startup_probe(explain: Explain, command: list[str], may_be_slow: bool) -> None:
    app = pod("app", "10.0.0.2", 137, command=command, livenessProbe={"tcpSocket": {"port": 80}})
    app["metadata"]["uid"] = "app"
    events = event("Unhealthy", "Liveness probe failed: refused"), event("Killing", "main failed liveness probe")
    assert ("startupProbe" in str(explain("pods/app", app, *events))) == may_be_slow


def test_an_empty_log_is_not_suggested(explain: Explain) -> None:
    response = explain("pods/app", pod("app", "10.0.0.2", 1), log=[])
    assert "Its log is empty" in response.summary and response.next and "ctl logs" not in str(response)


@pytest.mark.parametrize(("policy", "step"), [("Never", "main=app:1"), ("Always", '"IfNotPresent"')])
def test_a_mistyped_image_gets_the_name_that_the_node_has(explain: Explain, policy: str, step: str) -> None:
    images = [{"names": ["docker.io/library/app:1"]}]
    node = manifest("Node", "b", namespace="", status={"conditions": READY, "images": images})
    app = pod("app", "10.0.0.2", image="appp:1", imagePullPolicy=policy)
    app["spec"]["nodeName"] = "b"
    app["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": "ErrImagePull"}}
    response = explain("pods/app", app, node)
    assert "a similar name, app:1." in response.summary and step in response.next[0].command


@pytest.mark.parametrize(
    ("container", "words"), [({"command": ["--port=80"]}, '"args":["--port=80"]'), (env(PATH="/app"), "-o yaml")]
)
def test_a_command_that_is_not_found_is_checked_against_the_spec(explain: Explain, container: Any, words: str) -> None:
    app = pod("app", "10.0.0.2", **container)
    app["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": "Error", "message": "no such program"}}
    facts = InspectResponse(has_files=True, program={"name": "serve"})
    assert words in explain("pods/app", app, container=facts).next[0].command


@pytest.mark.parametrize(
    ("selector", "is_problem", "words"),
    [
        ({"app": "shop"}, True, "also selects the pods of Pod green, which has its own Service green"),
        ({"track": "green"}, False, "but Service blue also selects the pods of Pod green"),
        ({"app": "other"}, False, "sends requests to 2 pods."),
    ],
)
def test_a_service_that_selects_the_pods_of_another(
    explain: Explain, selector: Any, is_problem: bool, words: str
) -> None:
    pods = [pod(name, f"10.0.1.{index}") for index, name in enumerate(("blue", "green"), 1)]
    for item in pods:
        item["metadata"]["labels"] = {"app": "shop", "track": item["metadata"]["name"]}
    green = service("green", "shop", 8080)
    green["spec"]["selector"] = selector
    response = explain("services/blue", *pods, service("blue", "shop", 8080), green)
    assert response.is_problem == is_problem and words in response.summary
    assert not is_problem or '{"selector":{"track":"blue"}}' in response.next[0].command


SYSTEM = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}}


@pytest.mark.parametrize("name", ["pods/web", "networkpolicies/rules"])
@pytest.mark.parametrize(
    ("rule", "is_allowed"),
    [
        ({"to": [{"podSelector": {}}]}, False),
        ({"ports": [{"port": 53}]}, False),
        ({"to": [{"podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]}, False),
        ({"to": [SYSTEM], "ports": [{"port": 443, "protocol": "UDP"}]}, False),
        ({"ports": [{"port": 53, "protocol": "UDP"}]}, True),
        ({"to": [SYSTEM | {"podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]}, True),
        ({}, True),
    ],
)
def test_an_egress_policy_needs_a_rule_for_dns(explain: Explain, name: str, rule: Any, is_allowed: bool) -> None:
    rules = policy("web", policyTypes=["Egress"], egress=[rule])
    response = explain(name, rules)
    assert not response.is_problem and ("DNS lookups fail" in response.summary) != is_allowed
    other = policy("web", policyTypes=["Egress"], egress=[{"to": [SYSTEM]}])
    other["metadata"]["name"] = "dns"
    assert not explain(name, rules, other).observations


@pytest.mark.parametrize(("peer", "is_allowed"), [({"podSelector": {}}, False), ({"namespaceSelector": {}}, True)])
def test_an_ingress_needs_a_rule_for_its_controller_elsewhere(explain: Explain, peer: Any, is_allowed: bool) -> None:
    response = explain("ingresses/shop", served("shop"), policy("web", ingress=[{"from": [peer]}]))
    assert ("would block its requests" in response.summary) != is_allowed


def workload(kind: str, count: int, spec: Any = None, **container: Any) -> list[dict[str, Any]]:
    owner = manifest(kind, "app", "apps/v1", spec={"replicas": count, **(spec or {})})
    owner["metadata"]["uid"] = "app"
    pods = [pod(f"app-{index}", f"10.0.1.{index}", **container) for index in range(1, count + 1)]
    for item in pods:
        item["metadata"]["ownerReferences"] = [{"kind": kind, "name": "app", "uid": "app", "controller": True}]
        item["metadata"]["labels"]["controller-revision-hash"] = "old"
    return [owner | {"status": {"updateRevision": "new"} if kind == "StatefulSet" else {}}, *pods]


@pytest.mark.parametrize("mode", ["ReadWriteOnce", "ReadWriteMany"])
def test_replicas_cannot_share_a_disk_elsewhere(explain: Explain, mode: str) -> None:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    objects = workload("ReplicaSet", 2, volumes=volumes, volumeMounts=[{"name": "data", "mountPath": "/data"}])
    claim = manifest("PersistentVolumeClaim", "data", spec={"accessModes": [mode]})
    assert ("a second node" in explain("replicasets/app", *objects, claim).summary) == (mode == "ReadWriteOnce")


def deployed(strategy: str, **container: Any) -> list[dict[str, Any]]:
    """A Deployment with one pod, and a claim of the same name."""
    replica_set, replica = workload("ReplicaSet", 1, **container)
    replica_set["metadata"]["ownerReferences"] = [{"kind": "Deployment", "name": "pg", "uid": "pg", "controller": True}]
    deployment = manifest("Deployment", "pg", "apps/v1", spec={"strategy": {"type": strategy}})
    deployment["metadata"]["uid"] = "pg"
    claim = manifest("PersistentVolumeClaim", "pg-data", spec={"accessModes": ["ReadWriteOnce"]})
    return [deployment, replica_set, replica, claim]


CLAIMED = {
    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "pg-data"}}],
    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
}


@pytest.mark.parametrize(
    ("strategy", "container", "words"),
    [("RollingUpdate", CLAIMED, "it can hang"), ("Recreate", CLAIMED, "pods)."), ("Recreate", {}, "no pod uses claim")],
)
def test_the_claim_of_a_deployment(explain: Explain, strategy: str, container: Any, words: str) -> None:
    assert words in explain("deployments/pg", *deployed(strategy, **container)).summary


def test_a_volume_that_the_old_pod_has_locked(explain: Explain) -> None:
    objects = *deployed("RollingUpdate", exit_code=1, **CLAIMED), pod("old", "10.0.2.1", **CLAIMED)
    response = explain("pods/app-1", *objects, log=["cannot acquire lock"])
    assert "pod old also uses claim pg-data" in response.summary and "Recreate" in response.next[0].command


def test_a_name_with_a_suffix_is_suggested(explain: Explain) -> None:
    response = explain(
        "ingresses/shop", ingress("shop", "nats", 80, ingressClassName="knarr"), service("nats-monitoring", "web", 8080)
    )
    assert any("nats-monitoring" in step.command for step in response.next)


def test_a_stateful_set_that_keeps_its_old_pods(explain: Explain) -> None:
    broken = explain("statefulsets/app", *workload("StatefulSet", 1, exit_code=1))
    assert "has an older template" in broken.summary and broken.next[0].command == "ctl delete pod/app-1"
    manual = explain("statefulsets/app", *workload("StatefulSet", 1, {"updateStrategy": {"type": "OnDelete"}}))
    assert "its updateStrategy is OnDelete" in manual.summary


def test_a_budget_that_allows_no_disruption(explain: Explain) -> None:
    status = {"expectedPods": 1, "currentHealthy": 1, "desiredHealthy": 1}
    budget = manifest("PodDisruptionBudget", "web", "policy/v1", status=status)
    assert "blocks evictions" in explain("poddisruptionbudgets/web", budget).summary


# -- mistyped units, volumes and probes that the kubelet cannot use, and what the application is sent -----------------


def event_of(pod: dict[str, Any], reason: str, message: str) -> dict[str, Any]:
    pod["metadata"]["uid"] = "app"
    at = "2023-11-14T22:13:00Z"
    return manifest("Event", reason, involvedObject={"uid": "app"}, reason=reason, message=message, lastTimestamp=at)


@pytest.mark.parametrize(
    ("failures", "at", "is_mentioned"), [(25, "22:09", True), (2, "22:13", False), (25, "22:00", False)]
)
def test_a_liveness_probe_that_fails_without_a_restart(
    explain: Explain, failures: int, at: str, is_mentioned: bool
) -> None:
    app = pod("app", "10.0.0.2", livenessProbe={"exec": {"command": ["check"]}, "failureThreshold": 100})
    failure = event_of(app, "Unhealthy", "Liveness probe failed: no db")
    response = explain("pods/app", app, failure | {"count": failures, "lastTimestamp": f"2023-11-14T{at}:00Z"})
    assert (f"liveness probe has failed {failures} times" in response.summary) == is_mentioned
    assert not response.is_problem


def test_an_init_container_that_cannot_start_is_named(explain: Explain) -> None:
    app = pod("app", "10.0.0.2")
    app["spec"]["initContainers"] = [{"name": "setup", "image": "app:1", "command": ["run"]}]
    state = {"waiting": {"reason": "Error", "message": "no such program"}}
    app["status"] = {"phase": "Pending", "initContainerStatuses": [{"name": "setup", "state": state}]}
    assert "This concerns init container setup." in [reason.text for reason in explain("pods/app", app).reasons]


@pytest.mark.parametrize(
    ("resource", "given", "meant"),
    [
        ("memory", "128m", "128Mi"),
        ("memory", "512", "512Mi"),
        ("memory", "2", "2Gi"),
        ("ephemeral-storage", "500m", "500Mi"),
        ("memory", "1181116006400m", ""),
        ("memory", "128M", ""),
        ("cpu", "128m", ""),
    ],
)
def test_a_mistyped_unit_is_corrected(explain: Explain, resource: str, given: str, meant: str) -> None:
    failed = explain("pods/app", pod("app", "10.0.0.2", 137, resources={"limits": {resource: given}}))
    running = explain("pods/app", pod("app", "10.0.0.2", resources={"requests": {resource: given}}))
    for response in (failed, running):
        assert ("typing error" in response.summary) == bool(meant)
        assert not meant or f'"{resource}":"{meant}"' in response.next[0].command
    assert not running.is_problem


@pytest.mark.parametrize(
    ("cause", "source", "words"),
    [
        ('configmap "x" not found', {"configMap": {"name": "x"}}, "ConfigMap x does not exist"),
        ('secret "x" not found', {"secret": {"secretName": "x"}}, "Secret x does not exist"),
        ("configmap references non-existent config key: b", {"configMap": {"name": "c"}}, "c has no key b (it has a)"),
        ("references non-existent secret key: b", {"secret": {"secretName": "s"}}, "Secret s has no key b"),
        (
            "configmap references non-existent config key: b",
            {"projected": {"sources": [{"configMap": {"name": "c", "items": [{"key": "b", "path": "b"}]}}]}},
            "ConfigMap c has no key b",
        ),
    ],
)
def test_a_volume_that_cannot_be_mounted_is_explained(explain: Explain, cause: str, source: Any, words: str) -> None:
    app = pod("app", "10.0.0.2", volumes=[{"name": "v", **source}])
    waiting = {"name": "main", "state": {"waiting": {"reason": "ContainerCreating"}}}
    app["status"] = {"phase": "Pending", "containerStatuses": [waiting]}
    events = (
        event_of(app, "FailedMount", f'MountVolume.SetUp failed for volume "v" : {cause}'),
        event_of(app, "Scheduled", "Successfully assigned default/app to a"),
    )
    response = explain("pods/app", app, manifest("ConfigMap", "c", data={"a": "1"}), *events)
    assert response.is_problem and words in response.summary


@pytest.mark.parametrize(
    ("cause", "words"),
    [
        ('exec: "check": executable file not found in $PATH', "runs a program that the image does not have"),
        ("permission denied", "cannot be run (permission denied)"),
    ],
)
def test_a_liveness_probe_that_cannot_be_run_is_a_problem(explain: Explain, cause: str, words: str) -> None:
    app = pod("app", "10.0.0.2", livenessProbe={"exec": {"command": ["check"]}})
    event = event_of(app, "Unhealthy", f"Liveness probe errored and resulted in unknown state: {cause}")
    response = explain("pods/app", app, event, now=1_700_000_600)
    assert response.is_problem and words in response.summary and "is not restarted" in response.summary


HOST_HEADER = {"httpGet": {"port": 8080, "httpHeaders": [{"name": "Host", "value": "shop.test"}]}}


@pytest.mark.parametrize(
    ("port", "container", "log", "expected"),
    [
        (80, {}, [], {("http", "localhost")}),
        (80, {"readinessProbe": HOST_HEADER}, [], {("http", "shop.test")}),
        (80, {"env": [{"name": "DJANGO_ALLOWED_HOSTS", "value": "a.test,b.test"}]}, [], {("http", "a.test")}),
        (443, {"readinessProbe": {"httpGet": {"port": 8080}}}, [], {("http", "localhost")}),
        (80, {"readinessProbe": {"httpGet": {"port": 8080, "scheme": "HTTPS"}}}, [], {("https", "localhost")}),
        (8080, {}, ["Listening at http://0.0.0.0:8080"], {("http", "localhost")}),
        (8080, {}, ["gRPC server started"], set()),
    ],
)
def test_an_application_gets_only_requests_that_it_accepts(
    explain: Explain, port: int, container: Any, log: list[str], expected: set[tuple[str, str]]
) -> None:
    sent = set()

    def probe(query: NodeQuery) -> ProbeResponse:
        sent.add((query.protocol, query.host))
        return ProbeResponse(protocol=query.protocol, status=200)

    front = service("app", "app", 8080)
    front["spec"]["ports"][0]["port"] = port
    explain("services/app", front, pod("app", "10.0.0.2", **container), probe=probe, log=log)
    assert sent - {("", "")} == expected
