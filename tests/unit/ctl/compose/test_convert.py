"""The manifests of ``ctl compose convert``. tests/e2e/cluster/test_verbs.py runs some in a cluster."""

import json
from itertools import permutations

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from knarr.control.api.networking.isolation import isolate
from knarr.control.api.serialization.documents import from_yaml_documents
from knarr.control.api.serialization.parsing import yaml_documents
from knarr.control.kubelet.decisions.env import expand, probe_command
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.convert import Conversion, validation_errors
from knarr.network.ranges import contains, number
from knarr.protos.k8s.core_v1_pb2 import Namespace, Pod
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy

SHOP = """
services:
  web:
    image: web
    command: sh -c 'echo $$(date) $$$$ $$$$(A)'
    environment: {A: "1e3", B: "no"}
    user: "10:20"
    ports: ["8080:80", "127.0.0.1:9000:90"]
    volumes: [./site.conf:/etc/site.conf, ./src:/src:ro, data:/data, data:/again]
    secrets: [key]
    deploy: {replicas: 2, resources: {limits: {cpus: "0.5", memory: 64m}}}
    healthcheck: {test: kill -0 $$$$, interval: 500ms}
    depends_on: {set_up: {condition: service_completed_successfully}}
    ulimits: {nofile: 5}
  set_up: {image: web, user: root}
  my_db: {image: db, networks: {default: {aliases: [store]}}}
volumes: {data: }
secrets: {key: {file: key.bin}}
"""
FILES = {"site.conf": "a\nb\n", "src/a": "", "key.bin": b"\xff\0"}


def test_each_part_of_a_project_becomes_a_valid_object(project):
    objects = {
        (type(obj).__name__, obj.metadata.name): obj
        for obj in from_yaml_documents(Conversion(project(SHOP, FILES)).text())
    }
    assert sorted(objects) == [
        *(("ConfigMap", "web-site-conf"), ("Deployment", "my-db"), ("Deployment", "web"), ("Job", "set-up")),
        *(("PersistentVolumeClaim", "data"), ("Secret", "key")),
        *(("Service", name) for name in ("my-db", "store", "web", "web-local", "web-published")),
    ]
    pod = objects["Deployment", "web"].spec.template.spec
    container = pod.containers[0]
    assert [expand(word, {"A": "x"}) for word in container.args] == ["sh", "-c", "echo $(date) $$ $$(A)"]
    assert [(variable.name, variable.value) for variable in container.env] == [("A", "1e3"), ("B", "no")]
    assert (container.securityContext.runAsUser, container.readinessProbe.periodSeconds) == (10, 1)
    assert probe_command(container, container.readinessProbe) == ["/bin/sh", "-c", "kill -0 $$"]
    assert (len(pod.volumes), len(container.volumeMounts)) == (4, 5)
    assert objects["Secret", "key"].data["content"] == b"\xff\0"
    assert [port.port for port in objects["Service", "web-published"].spec.ports] == [8080]


def test_omitted_and_renamed_items_get_a_note(project):
    notes = "\n".join(Conversion(project(SHOP, FILES)).notes)
    for fragment in (
        "omitted: ulimits",
        "call it my-db",
        "port 9000",
        "src is mounted from the node",
    ):
        assert fragment in notes


@pytest.mark.parametrize("user", ["postgres", "10:staff"])
def test_a_named_user_is_refused_because_the_pod_might_run_as_root(project, user):
    with pytest.raises(CtlError, match=f"cannot select the user {user} by name"):
        Conversion(project(f"services: {{a: {{image: a, user: '{user}'}}}}"))


def test_services_on_separate_networks_reach_only_each_others_published_ports(project):
    text = """
        services:
          web: {image: a, networks: [front], ports: ["8080:80"]}
          api: {image: a, networks: [front, back]}
          db: {image: a, networks: [back]}
        networks: {front: , back: }
    """
    objects = from_yaml_documents(Conversion(project(text)).text())
    policies = [obj for obj in objects if isinstance(obj, NetworkPolicy)]
    for policy in policies:
        policy.metadata.namespace = "a"
    addresses = {"web": "10.0.0.1", "api": "10.0.0.2", "db": "10.0.0.3", "other": "10.0.0.4"}
    pods = [
        Pod(metadata={"name": name, "namespace": "a", "labels": {"app": name}}, status={"podIP": address})
        for name, address in addresses.items()
    ]
    isolation = isolate(policies, pods, [Namespace(metadata={"name": "a"})], [])
    denied = {
        (client, server, port)
        for client, server in permutations(addresses, 2)
        for port in (80, 81)
        if contains(isolation.denied_clients(number(addresses[server]), "TCP", port), number(addresses[client]))
    }
    assert denied == {("web", "db", 80), ("web", "db", 81), ("db", "web", 81)}


def test_two_services_with_one_name_in_the_cluster_are_refused(project):
    with pytest.raises(CtlError, match="would be named a-b"):
        Conversion(project("services: {a_b: {image: a}, a-b: {image: b}}"))


def test_the_name_of_a_service_with_a_health_check_resolves_before_it_is_ready(project):
    assert Conversion(project(SHOP, FILES)).objects["Service", "web"]["spec"]["publishNotReadyAddresses"]


def test_a_value_that_no_cluster_accepts_is_refused(project):
    with pytest.raises(CtlError, match=r"would reject the Deployment a: .*runAsUser"):
        Conversion(project("services: {a: {image: a, user: '4294967294'}}"))


def subsets_of(*values):
    return st.lists(st.sampled_from(values), unique_by=repr, max_size=4)


NAMES = st.text("aZ09_.-", min_size=1, max_size=70)
KEYS = st.text("aZ0_./- é[", min_size=1, max_size=70)
SIZES = st.sampled_from(["7m", "1g", "10000001"])
CPUS = st.sampled_from([0.0001, 0.25, 2])
RESOURCES = st.fixed_dictionaries({}, optional={"cpus": CPUS, "memory": SIZES})
SERVICES = st.fixed_dictionaries(
    {"image": st.just("app:1")},
    optional={
        **dict.fromkeys(("hostname", "container_name"), NAMES),
        **dict.fromkeys(("environment", "labels", "annotations"), st.dictionaries(KEYS, KEYS, max_size=3)),
        **dict.fromkeys(("mem_limit", "mem_reservation", "shm_size"), SIZES),
        **dict.fromkeys(("privileged", "read_only", "tty"), st.booleans()),
        **dict.fromkeys(("command", "entrypoint"), st.lists(KEYS, max_size=2)),
        "deploy": st.fixed_dictionaries(
            {"resources": st.fixed_dictionaries({"limits": RESOURCES, "reservations": RESOURCES})}
        ),
        "user": st.sampled_from(["root", "1:2", "root:0", ":5"]),
        "group_add": subsets_of("7", "audio"),
        "cap_add": subsets_of("ALL", "cap_net_admin"),
        "sysctls": subsets_of("net.core.somaxconn=1024", "net.ipv4.tcp_syncookies=0"),
        "extra_hosts": subsets_of("A.test:10.0.0.1", "a_b:10.0.0.2", "c=[::1]", "d:host-gateway"),
        "ports": subsets_of(
            "80", "80:81", "80:80/udp", "0:82", "8000-8002:90", "127.0.0.1:70:70", "7000-7001:7000-7001"
        ),
        "volumes": subsets_of(
            "data:/a", "data:/b:ro", "/_", "./site.conf:/c", "./src:/d", "/var/run:/e", "/dev/shm:/dev/shm"
        ),
        "tmpfs": subsets_of("/a", "/run:size=1m", "/dev/shm"),
        "secrets": subsets_of("key", {"source": "key", "target": "/c", "mode": 0o4440}),
        "stop_grace_period": st.sampled_from(["0s", "1ms", "1h"]),
        "healthcheck": st.fixed_dictionaries(
            {"test": st.sampled_from(["true", ["CMD"], ["CMD", "true"], ["NONE"]])},
            optional={"retries": st.integers(0, 3), "interval": st.just("1ms"), "timeout": st.just("0s")},
        ),
    },
)


@pytest.mark.slow
@settings(
    max_examples=80, deadline=None, phases=[Phase.generate], derandomize=True, suppress_health_check=list(HealthCheck)
)
@given(name=NAMES, service=SERVICES, is_job=st.booleans())
def test_every_generated_manifest_is_valid(project, name, service, is_job):
    model = {"services": {name: service}, "volumes": {"data": {}}, "secrets": {"key": {"file": "key.bin"}}}
    if is_job:
        model["services"]["waits"] = {
            "image": "b",
            "depends_on": {name: {"condition": "service_completed_successfully"}},
        }
    for manifest in yaml_documents(Conversion(project(json.dumps(model), FILES)).text()):
        assert validation_errors(manifest) == ""


def test_a_port_for_one_address_gets_a_service_that_other_hosts_cannot_reach(project):
    spec = Conversion(project(SHOP, FILES)).objects["Service", "web-local"]["spec"]
    assert (spec["type"], [(port["port"], port["targetPort"]) for port in spec["ports"]]) == ("ClusterIP", [(9000, 90)])


@pytest.mark.parametrize(
    ("settings", "kind"),
    [
        ("restart: 'no'", "Job"),
        ("restart: 'no', healthcheck: {test: [NONE]}", "Job"),
        ("restart: always, deploy: {restart_policy: {condition: none}}", "Job"),
        ("", "Deployment"),
        ("restart: on-failure", "Deployment"),
        ("restart: 'no', ports: [80]", "Deployment"),
        ("restart: 'no', expose: [80]", "Deployment"),
        ("restart: 'no', healthcheck: {test: 'true'}", "Deployment"),
        ("restart: 'no', scale: 2", "Deployment"),
    ],
)
def test_a_service_that_is_declared_to_run_once_becomes_a_job(project, settings, kind):
    conversion = Conversion(project(f"services: {{seed: {{image: a, {settings}}}}}"))
    assert {(kind, "seed"), ("Service", "seed")} <= conversion.objects.keys()
    if kind == "Job":
        assert conversion.notes == ["seed: it becomes a Job because of its restart policy, and is retried if it fails"]
