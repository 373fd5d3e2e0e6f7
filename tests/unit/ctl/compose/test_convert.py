"""The manifests of ``ctl compose convert``. tests/e2e/cluster/test_verbs.py runs some in a cluster."""

import pytest

from control.api.documents import from_yaml_documents
from control.kubelet.decisions.env import expand
from ctl.compose.convert import Conversion
from ctl.errors import CtlError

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
    healthcheck: {test: exit 0, interval: 500ms}
    depends_on: {set_up: {condition: service_completed_successfully}}
    ulimits: {nofile: 5}
  set_up: {image: web, user: postgres}
  my_db: {image: db, networks: {default: {aliases: [store]}}}
volumes: {data: }
secrets: {key: {file: key.bin}}
"""
FILES = {"site.conf": "a\nb\n", "src/a": "", "key.bin": b"\xff\0"}


def test_each_part_of_a_project_becomes_a_valid_object(project):
    objects = {
        (type(each).__name__, each.metadata.name): each
        for each in from_yaml_documents(Conversion(project(SHOP, FILES)).text())
    }
    assert sorted(objects) == [
        *(("ConfigMap", "web-site-conf"), ("Deployment", "my-db"), ("Deployment", "web"), ("Job", "set-up")),
        *(("PersistentVolumeClaim", "data"), ("Secret", "key")),
        *(("Service", name) for name in ("my-db", "store", "web", "web-published")),
    ]
    pod = objects["Deployment", "web"].spec.template.spec
    container = pod.containers[0]
    assert [expand(word, {"A": "x"}) for word in container.args] == ["sh", "-c", "echo $(date) $$ $$(A)"]
    assert [(each.name, each.value) for each in container.env] == [("A", "1e3"), ("B", "no")]
    assert (container.securityContext.runAsUser, container.readinessProbe.periodSeconds) == (10, 1)
    assert (len(pod.volumes), len(container.volumeMounts)) == (4, 5)
    assert objects["Secret", "key"].data["content"] == b"\xff\0"
    assert [port.port for port in objects["Service", "web-published"].spec.ports] == [8080]


def test_what_is_left_out_or_renamed_has_a_note(project):
    notes = "\n".join(Conversion(project(SHOP, FILES)).notes)
    for words in (
        "left out: ulimits",
        "left out: user postgres",
        "call it my-db",
        "port 9000",
        "src is mounted from the node",
    ):
        assert words in notes


def test_two_services_with_one_name_in_the_cluster_are_refused(project):
    with pytest.raises(CtlError, match="would have the name a-b"):
        Conversion(project("services: {a_b: {image: a}, a-b: {image: b}}"))
