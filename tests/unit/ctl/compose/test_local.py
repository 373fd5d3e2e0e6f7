"""What ``ctl dev`` adds to the conversion: host ports, start order and one-shots. See tests/e2e/test_dev_compose.py."""

import json
from pathlib import Path

import pytest
from knarr.ctl.dev.targets.pods.compose import continuity
from knarr.ctl.dev.targets.pods.compose.ports import HostPort, withdraw
from knarr.ctl.projects.compose.fidelity import differences_on_pods
from knarr.ctl.projects.compose.local import LocalConversion

from knarr.control.api.serialization.documents import from_json
from knarr.ctl.client.urls.model import Url, scheme_of
from knarr.ctl.client.urls.targets import service_targets
from knarr.ctl.dev.targets.start_order import find_waiting, has_failed, meets_condition
from knarr.ctl.projects.compose.convert import Conversion, validation_errors
from knarr.ctl.projects.compose.supported_keys import DEV, UP, parse_table
from knarr.linux.architecture import architecture
from knarr.protos.k8s.core_v1_pb2 import Pod


def host_ports(objects):
    container = objects["Deployment", "a"]["spec"]["template"]["spec"]["containers"][0]
    return [f"{port.get('hostIP', '')}:{port['hostPort']}" for port in container.get("ports", ())]


@pytest.mark.parametrize(
    ("settings", "expected", "note"),
    [
        ("ports: ['80:81', '127.0.0.1:82:81', '0.0.0.0:83:83', '[::]:83:83']", [":80", "127.0.0.1:82", ":83"], ""),
        ("ports: ['8000-8002:80', 90]", [":8000"], ""),
        ("ports: ['[::1]:80:80']", [], "::1 is not an IPv4 address"),
        ("ports: ['80:80'], scale: 2", [], "several replicas"),
    ],
)
def test_published_ports_become_host_ports_or_get_a_note(project, settings, expected, note):
    conversion = LocalConversion(project(f"services: {{a: {{image: a, {settings}}}}}"))
    assert host_ports(conversion.objects) == expected
    assert [note in text for text in conversion.notes] == [True] * bool(note)


def test_a_port_that_is_taken_keeps_the_address_of_its_service(project):
    objects = LocalConversion(project("services: {a: {image: a, ports: ['15432:5432', '81:80']}}")).objects
    assert objects["Service", "a-published"]["spec"]["allocateLoadBalancerNodePorts"] is False
    withdraw([*objects.values()], {("a", HostPort("TCP", "", 81)): ""})
    service = from_json(objects["Service", "a-published"])
    service.status.loadBalancer.ingress.add(ip="10.98.0.1")

    def urls(is_local):
        return [str(Url(target, target.sockets[0])) for target in service_targets(service, (), is_local)]

    assert host_ports(objects) == [":15432"]
    assert urls(True) == ["postgresql://0.0.0.0:15432", "http://10.98.0.1:81"]
    assert urls(False)[0] == "postgresql://10.98.0.1:15432"


def test_the_name_of_a_port_takes_precedence_over_its_number():
    assert [scheme_of(6379), scheme_of(6379, "http"), scheme_of(1, "postgres")] == ["redis", "http", "postgresql"]
    assert scheme_of(8080, "tcp-8080", 80) == scheme_of(9121, "redis-exporter") == "http"


def test_each_key_of_up_is_converted_or_named(project):
    loaded = project(Path(__file__).with_name("every_key.yaml").read_text(), {"key": "a"}, {"A": "b"})
    notes = (note.partition("omitted: ")[2] for note in LocalConversion(loaded).notes)
    named = {key.partition("=")[0] for note in notes for key in note.split(", ")}
    accepted = DEV.supported("services").keys() | {"platform"}  # unless it is another host's
    for key in parse_table(UP.implemented["services"]):
        parents = {".".join(key.split(".")[:length]) for length in range(1, key.count(".") + 2)}
        assert parents & (named | accepted), key
    assert "depends_on.restart" in named


def test_convert_names_what_only_dev_keeps(project):
    loaded = project("services: {a: {image: a, volumes: ['./db:/db'], environment: [DEBUG]}}", {"db": ""})
    assert [note.split()[-1] for note in Conversion(loaded).notes] == ["read-only", "DEBUG"]
    assert LocalConversion(loaded).notes == []


def test_a_hostname_resolves_unless_another_service_has_that_name(project):
    services = {"a": {"hostname": "broker"}, "b": {"hostname": "c"}, "c": {"hostname": "c"}}
    conversion = Conversion(project(json.dumps({"services": {k: {"image": "a", **v} for k, v in services.items()}})))
    assert [conversion.objects["Service", name]["spec"]["selector"]["app"] for name in ("broker", "c")] == ["a", "c"]
    assert conversion.notes == ["b: for other pods, its hostname c leads to another service"]


def test_a_service_waits_until_its_dependencies_meet_their_conditions(project):
    loaded = project("""
        services:
          web: {image: a, depends_on: [my_api]}
          my_api: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}
          migrate: {image: a, depends_on: {db: {condition: service_healthy}}}
          db: {image: a}
    """)

    def waiting(done, started=""):
        return find_waiting(loaded, started.split().__contains__, lambda name, *_: name in done.split())

    assert waiting("migrate my_api").keys() == {"migrate", "my-api", "web"}  # a held service meets no condition
    assert waiting("db") == {"my-api": "waiting for migrate to complete", "web": "waiting for my_api to start"}
    assert waiting("my_api", started="migrate my_api") == {}
    assert "pods ignore an image's HEALTHCHECK" in LocalConversion(loaded).notes[-1]


def test_a_condition_needs_all_replicas():
    running = Pod(status={"containerStatuses": [{"containerID": "a", "state": {"running": {}}}]})
    ready = Pod(status={"conditions": [{"type": "Ready", "status": "True"}]})
    assert meets_condition([running], 1, "service_started") and not meets_condition([Pod()], 1, "service_started")
    assert meets_condition([ready], 1, "service_healthy") and not meets_condition(
        [ready, running], 2, "service_healthy"
    )
    assert has_failed([running], {}) and not has_failed([Pod()], {})  # it has been unready since 1970


@pytest.mark.parametrize(
    ("services", "difference"),
    [
        ("main_db: {image: a}", "main-db instead of main_db"),
        ("a: {image: a, user: app}", "user app"),
        ("a: {image: a, volumes: ['/var/run/docker.sock:/s']}", "Docker socket"),
        ("a: {image: a, volumes: ['./docker.sock:/s']}", "does not list pods"),
        ("a: {image: a, extra_hosts: ['host.docker.internal:host-gateway']}", "host.docker.internal"),
        ("a: {image: a, network_mode: host}", "network_mode"),
        ("a: {image: a, platform: linux/s390x}", "platform"),
        ("a: {image: a, scale: 2, volumes: [/data]}", "/data is lost"),
        ("a: {image: a, scale: 2, ports: ['80-81:80']}", "port 80"),
        ("a: {image: a, security_opt: [apparmor=mine]}", "apparmor=mine"),
        ("a: {image: a, networks: [x]}, b: {image: a, networks: [z]}", "across networks"),
    ],
)
def test_what_pods_would_change_is_a_difference(project, services, difference):
    loaded = project(f"{{services: {{{services}}}, networks: {{x: , z: }}}}", {"docker.sock": ""})
    assert [difference in text for text in differences_on_pods(loaded)] == [True]


def test_the_difference_of_an_external_network_names_its_effect(project):
    loaded = project("{services: {a: {image: a, networks: [shared]}}, networks: {shared: {external: true}}}")
    expected = "network shared would lack the connection to other projects (external: true)"
    assert differences_on_pods(loaded) == [expected]


def test_what_an_application_cannot_notice_gets_no_warning(project):
    loaded = project(f"""
        services:
          a:
            image: a
            platform: linux/{architecture()}
            logging: {{driver: json-file, options: {{max-size: 5m}}}}
            labels: {{"routes[0] of a": b}}
            deploy: {{placement: {{constraints: [node.role == manager]}}}}
            volumes: [/data, "files:/files"]
            networks: [x, z]
          b: {{image: a, networks: [z]}}
        networks: {{x: , z: {{labels: [a]}}}}
        volumes: {{files: {{labels: [a]}}}}
    """)
    assert LocalConversion(loaded).notes == []


def test_replicas_behind_one_port_stay_on_pods_because_containers_cannot_share_it(project):
    assert differences_on_pods(project("services: {a: {image: a, scale: 2, ports: ['80:80']}}")) == []


def test_a_missing_docker_socket_is_not_mounted(project):
    objects = LocalConversion(project("services: {a: {image: a, volumes: ['/missing/docker.sock:/s']}}")).objects
    assert "volumes" not in objects["Deployment", "a"]["spec"]["template"]["spec"]


def test_each_unnamed_volume_gets_a_claim_unless_it_has_installed_packages(project):
    mounts = "[/uploads, /app/node_modules, 'a-data:/named', '.:/source']"
    loaded = project(f"{{services: {{a: {{image: a, tmpfs: /run, volumes: {mounts}}}}}, volumes: {{a-data: }}}}")
    workload = LocalConversion(loaded).objects["Deployment", "a"]
    image = {
        "config": {"Volumes": {path: {} for path in ("data/", "/named", "/source", "/run")}},
        "history": [{"created_by": text} for text in ("WORKDIR /data", "COPY a ./b # buildkit", "COPY . /source")],
    }
    paths = continuity.unnamed_volumes(loaded.services["a"], workload, image)
    assert paths == ["/data", "/uploads"]
    assert "a-data" not in [continuity.add_claim(workload, path)["metadata"]["name"] for path in paths]
    assert validation_errors(workload) == ""
    assert continuity.hidden_copies(workload, image) == ["/data"]
