"""Two Compose projects on pods never claim one host port."""

from copy import deepcopy
from unittest.mock import AsyncMock, MagicMock

from knarr.ctl.dev.targets.pods.compose import deployment, ports
from knarr.ctl.projects.compose.local import LocalConversion

from knarr.ctl.dev.project.application import Application, assign_namespaces
from knarr.ctl.dev.project.documents import Key
from knarr.ctl.dev.targets.pods.readiness import published_ports
from knarr.ctl.local.state.lock import claim
from knarr.ctl.projects.compose.loader import Options, load


def test_a_port_is_checked_under_a_lock_until_its_workload_is_applied(tmp_path, monkeypatch):
    (tmp_path / "compose.yaml").write_text("services: {web: {image: a, ports: ['8100:80', '81', '53/udp']}}")
    project = load(Options(), tmp_path, {}, print)
    application = Application(project, [*LocalConversion(project).objects.values()], is_compose=True)
    assign_namespaces(application.documents, "default", None)
    monkeypatch.setattr(deployment, "read_settings", MagicMock())
    monkeypatch.setattr(ports, "_list_users", AsyncMock())
    compose = deployment.ComposeDeployment(MagicMock(), None, lambda _: [], "shop")
    compose._inspect = AsyncMock()
    compose.adjust = MagicMock()
    compose._find_waiting = dict

    def gets_port(conflict, unbuilt=()):
        monkeypatch.setattr(ports, "_find_other_holder", lambda *_: conflict)
        documents = deepcopy(application.documents)
        with compose.claiming_ports(application):
            assert claim("dev host ports") is None
            compose.place(application, documents, {}, checks_all=False)
            compose.hold(documents, [], unbuilt)
            compose.confirm()
        assert published_ports("web", documents) == {80, 81}
        return bool(ports.publishers(documents))

    assert gets_port("", unbuilt=[Key("Deployment", "default", "web")])
    assert not gets_port("another project has taken it during the build")
    assert not gets_port("")  # a running pod is not replaced just because the port has become free
