"""Which HTTPS names ``ctl dev`` chooses, and which Services it changes and deletes for them."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.local_ca import create_legacy_ca
from support.memory_client import MemoryClient

from knarr.control.api.networking.dev_names import ANNOTATION, DevName, format_names, names_of
from knarr.control.client import errors
from knarr.ctl.dev.plan.https_names import WebPort, choose_domain, web_ports
from knarr.ctl.dev.project.documents import PROJECT, Key
from knarr.ctl.dev.targets import https
from knarr.ctl.dev.targets.https import HttpsNames
from knarr.ctl.dev.targets.status import ServiceStatus
from knarr.ctl.projects.origin import image_owner, project_id
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress

WEB = Key("Service", "default", "web")
PORTS = [WebPort("web", 80, "http")]


def document(name: str, *ports: dict, **spec: Any) -> dict:
    return {"kind": "Service", "metadata": {"name": name}, "spec": {"ports": ports, **spec}}


def test_each_http_port_gets_a_name_but_no_database_or_debugger() -> None:
    documents = [
        document("web-published", {"port": 15678, "targetPort": 5678}, {"port": 8080}, selector={"app": "web"}),
        document("web-local", {"port": 8443}, {"port": 53, "protocol": "UDP"}, selector={"app": "web"}),
        document("db", {"port": 5432}, {"port": 1, "name": "redis"}, {"port": 2, "targetPort": 3306}, {"port": 9229}),
        document("front", {"port": 80, "appProtocol": "https"}, selector={"app": "web"}),
        document("alias", {"port": 80}, externalName="example.com"),
    ]
    assert {key.name: ports for key, ports in web_ports(documents).items()} == {
        "web-published": [("web", 8080, "http", True)],
        "web-local": [("web-8443", 8443, "https", True)],
        "db": [],
        "front": [("front", 80, "https", True)],
    }


def test_a_domain_is_a_valid_name_that_includes_another_namespace() -> None:
    assert choose_domain(Path("/My Shop"), "staging", "1234", (), ()) == "my-shop-staging.localhost"
    taken = [choose_domain(Path("x" * 80), "default", "1234", (), ())]
    assert choose_domain(Path("x" * 80), "default", "1234", (), taken) == f"{'x' * 58}-1234.localhost"


class Cluster(MemoryClient):
    """``intruder`` is created during the first patch."""

    intruder: Any = None

    async def list(self, cls: type, label_selector: str = "") -> Any:
        return SimpleNamespace(items=[cls.FromString(obj.SerializeToString()) for obj in self.all(cls)])

    async def patch(self, cls: type, name: str, patch: Any, namespace: str) -> None:
        live = self._find(cls, name, namespace)
        live.metadata.annotations[ANNOTATION] = patch["metadata"]["annotations"][ANNOTATION] or ""
        live.spec.externalName = patch.get("spec", {}).get("externalName", "")
        if intruder := self.intruder:
            self.intruder = None
            await self.create(intruder)

    def hosts(self) -> dict[str, list]:
        return {obj.metadata.name: [name.host for name in names_of(obj)] for obj in self.all(Service)}


def service(name: str, project: str, host: str = "", **spec: Any) -> Service:
    annotations = {ANNOTATION: format_names([DevName(host, 80)])} if host else {}
    metadata = {"name": name, "namespace": "default", "labels": {PROJECT: project}, "annotations": annotations}
    return Service(metadata=metadata, spec=spec)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    return project_id(Path.cwd(), "default")


def names_in(cluster: Cluster) -> HttpsNames:
    return HttpsNames(SimpleNamespace(current_namespace=lambda: "default"), cluster)


@pytest.mark.parametrize("rival", ["none", "project", "ingress", "at the same time", "gone"])
def test_a_project_leaves_the_short_domain_to_others(project: str, rival: str) -> None:
    long = f"web.shop-{image_owner(project)}.localhost"
    other = service("api", "other", "api.shop.localhost")
    rivals = {"project": [other], "ingress": [Ingress(spec={"rules": [{"host": "*.shop.localhost"}]})]}
    cluster = Cluster(service("web", project, long if rival == "gone" else ""), *rivals.get(rival, ()))
    cluster.intruder = other if rival == "at the same time" else None
    names = names_in(cluster)
    names.expect({WEB: PORTS})
    names.poll({})
    assert cluster.hosts()["web"] == ["web.shop.localhost" if rival == "none" else long]


def test_a_service_of_another_origin_is_not_changed(project: str) -> None:
    names = names_in(cluster := Cluster(service("web", "other")))
    names.expect({WEB: PORTS})
    names.poll({})
    assert cluster.hosts() == {"web": []}


def test_an_alias_follows_its_container_and_only_own_aliases_are_deleted(project: str) -> None:
    alias = {"type": "ExternalName", "externalName": "example.com"}
    others = [service("a", "other", "a.b.localhost", **alias), service("b", project, **alias)]
    names = names_in(cluster := Cluster(*others, service("c", project, "c.shop.localhost")))
    for name, address in (("web", "172.18.0.2"), ("old", "172.18.0.3"), ("web", "172.18.0.4")):
        key = names.expect_container(name, address, [WebPort(name, 80, "http")])
        names.poll({})
    names.keep_containers(["web"])
    assert [*cluster.hosts()] == ["a", "b", "c", key.name]
    assert cluster.all(Service)[-1].spec.externalName == "172.18.0.4"
    assert json.loads(cluster.all(Service)[-1].metadata.annotations[ANNOTATION])["version"] == 1


def test_only_a_lasting_failure_gets_a_warning_and_only_one(
    project: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def refuse(*_: object) -> None:
        raise errors.Forbidden("a policy denies it")

    names = names_in(cluster := Cluster(service("web", project)))
    cluster.patch = refuse
    names.expect({WEB: PORTS})
    for seconds, warnings in (([0, 100, 200], 0), (range(201, 260), 1)):
        for now in seconds:
            monkeypatch.setattr(https, "time", SimpleNamespace(monotonic=lambda now=now: now))
            names.poll({})
        assert "".join(capsys.readouterr()).count("the HTTPS URLs do not work: a policy denies it") == warnings


def test_a_legacy_ca_gets_one_warning(
    project: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    ports = SimpleNamespace(ca=create_legacy_ca(Path("ca")), find=lambda _: 443)
    monkeypatch.setattr(https, "HttpsPorts", lambda _: ports)
    context = SimpleNamespace(current_namespace=lambda: "default", layout=None)
    names = HttpsNames(context, Cluster(service("web", project)))
    names.expect({WEB: [*PORTS, WebPort("web-81", 81, "http")]})
    names.poll({WEB: "service/web"})
    assert "".join(capsys.readouterr()).count("run 'ctl trust' to replace it") == 1


def test_the_plain_url_is_preferred_until_the_other_is_trusted() -> None:
    urls = ["http://127.0.0.1:8080", "https://web.shop.localhost"]
    assert ServiceStatus("web", urls=urls, untrusted_urls=urls[1:]).url == urls[0]
    assert ServiceStatus("web", urls=urls).url == urls[1]


async def test_a_service_that_has_replaced_an_alias_is_not_deleted() -> None:
    alias = service("web", "p", "web.shop.localhost", type="ExternalName")
    alias.metadata.uid = "old"
    cluster = Cluster(service("web", "other"))
    cluster.list = AsyncMock(return_value=SimpleNamespace(items=[alias]))
    await https.delete_aliases(cluster, "p")
    assert not cluster.deleted


def test_an_alias_is_created_only_for_a_web_port_with_an_address(project: str) -> None:
    names = names_in(cluster := Cluster())
    cluster.patch = AsyncMock(wraps=cluster.patch)
    names.expect_container("db", "172.18.0.3", [])
    names.expect_container("stopped", "", [WebPort("stopped", 80, "http")])
    names.expect_container("web", "172.18.0.2", PORTS)
    names.poll({})
    [alias] = cluster.all(Service)
    assert (alias.spec.externalName, names_of(alias)[0].host) == ("172.18.0.2", "web.shop.localhost")
    cluster.patch.assert_not_called()


def test_a_service_without_web_ports_loses_its_names_and_nothing_else(project: str) -> None:
    names = names_in(cluster := Cluster())
    key = names.expect_container("web", "172.18.0.2", PORTS)
    names.poll({})
    cluster.patch = AsyncMock(wraps=cluster.patch)
    names.expect_container("web", "", PORTS)
    names.poll({})
    names.expect_container("web", "", [])
    names.poll({})
    cluster.patch.assert_called_once_with(
        Service, key.name, {"metadata": {"annotations": {ANNOTATION: None}}}, "default"
    )


def test_an_alias_is_written_only_if_it_changes_and_remains_recognizable_without_names(project: str) -> None:
    cluster = Cluster()
    cluster.patch = AsyncMock(wraps=cluster.patch)
    for ports in (PORTS, PORTS, []):
        names = names_in(cluster)
        names.expect_container("web", "172.18.0.2", ports)
        names.poll({})
    cluster.patch.assert_called_once()
    assert cluster.all(Service)[0].metadata.annotations[ANNOTATION] == format_names([])
