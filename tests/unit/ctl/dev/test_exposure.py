"""Which URLs ``ctl dev`` adds to an application, and which it prints."""

import json

import pytest
from support.dev_plans import plan_of

from knarr.ctl.client.urls.model import Socket, Target, Url
from knarr.ctl.dev.plan.exposure import add_local_aliases
from knarr.ctl.dev.targets.pods.urls import Urls

SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: a}}}"


def test_each_host_of_an_ingress_gets_one_local_alias():
    hosts = ["a.test", "*.b.test", "c.localhost", "d.test", "d.test.localhost", None]
    ingress = {"kind": "Ingress", "spec": {"rules": [{"host": host, "http": host} for host in hosts]}}
    for _ in range(2):
        add_local_aliases([ingress])
        added = ingress["spec"]["rules"][len(hosts) :]
        assert added == [{"host": f"{host}.localhost", "http": host} for host in hosts[:2]]


@pytest.mark.parametrize(
    ("port", "files", "forwarded"),
    [
        ({"containerPort": 7000}, {"Dockerfile": ""}, ["7000"]),
        ({"containerPort": 7000}, {}, []),
        ({"containerPort": 7000}, {"Dockerfile": "", "k8s/b.yaml": SERVICE}, []),
        ({"containerPort": 7000, "protocol": "UDP"}, {"Dockerfile": ""}, []),
        ({"containerPort": 5432}, {"Dockerfile": ""}, []),
        ({"containerPort": 9229}, {"Dockerfile": ""}, []),
    ],
)
def test_an_http_port_of_a_build_without_a_service_is_forwarded(tmp_path, monkeypatch, port, files, forwarded):
    monkeypatch.chdir(tmp_path)
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"app": "a"}}}
    pod["spec"] = {"containers": [{"name": "a", "image": "a", "ports": [port]}]}
    assert [item["port"] for item in plan_of({"k8s/a.yaml": json.dumps(pod), **files})["forward"]] == forwarded


def test_a_url_is_printed_only_if_it_works_as_it_is(capsys):
    socket = Socket("127.0.0.1", 80)
    hosts = {"a.test": False, "a.test.localhost": True, "b.test": False}
    urls = [Url(Target("http", (socket,), host), socket, is_named) for host, is_named in hosts.items()]
    Urls(None, None)._print_urls("ingress/a", urls)
    assert capsys.readouterr().err.splitlines() == [
        "ingress/a: http://a.test.localhost",
        "ingress/a: requests need the hostname b.test:",
        "  curl --resolve b.test:80:127.0.0.1 http://b.test",
    ]
