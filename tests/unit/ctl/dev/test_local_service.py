"""What ``ctl dev --local`` builds and deploys for its service."""

import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from knarr.cri_runtime.linux.idle import idle_program
from knarr.ctl.dev.local import LocalService
from knarr.ctl.dev.plan.local import choose, without_build
from knarr.ctl.dev.project.application import Application, load_application
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.targets.start_order import is_program_healthy
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.watch.rules import rules_of

DOCKERFILE = """
FROM base AS common
ENV A=1
FROM base AS tools
ENV B=2
FROM common
COPY --from=tools /x /x
RUN false
EXPOSE 80
USER node
"""
DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec: {containers: [{name: proxy, image: "envoy:1"}, {name: main, image: api}], initContainers: %s}
"""


def load(directory: Path, monkeypatch: pytest.MonkeyPatch, name: str, text: str, **selection: object) -> Application:
    monkeypatch.chdir(directory)
    (directory / "Dockerfile").write_text(DOCKERFILE)
    (directory / name).write_text(text)
    return load_application(Selection(**selection), directory, set())


@pytest.mark.parametrize(("worker", "is_shared"), [("image: docker.io/library/app:1", True), ("image: other", False)])
def test_an_image_that_another_service_runs_is_still_built(tmp_path, monkeypatch, worker, is_shared) -> None:
    text = f"services: {{api: {{build: ., image: 'app:1'}}, worker: {{{worker}}}}}"
    application = load(tmp_path, monkeypatch, "compose.yaml", text)
    assert choose(application, "api").is_shared == is_shared
    assert choose(Application(application.project, [], is_compose=True), "api").is_shared == is_shared


@pytest.mark.parametrize(
    ("service", "listening", "is_healthy"),
    [
        ({"expose": [8000]}, [], False),
        ({"expose": [8000]}, [5678], False),
        ({"expose": [8000]}, [5678, 8000], True),
        ({"healthcheck": {"test": ["CMD", "curl", "localhost:8000"]}}, [], False),
        ({"healthcheck": {"test": ["CMD", "celery", "inspect", "ping"]}}, [], True),
    ],
)
def test_a_local_server_is_healthy_once_it_listens(service, listening, is_healthy) -> None:
    assert is_program_healthy(service, listening) == is_healthy


def test_the_last_build_is_used_and_nothing_is_watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    application = load(tmp_path, monkeypatch, "compose.yaml", "services: {api: {build: .}}")
    project = without_build(application, "api", lambda image: "api:earlier", tmp_path).project
    assert (project.image_of("api"), "build" in project.services["api"]) == ("api:earlier", False)
    assert rules_of(project, print) == []
    with pytest.raises(CtlError, match="the application has api"):
        choose(application, "web")


def test_a_placeholder_has_only_the_declarations(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    application = load(tmp_path, monkeypatch, "compose.yaml", "services: {api: {build: .}}")
    service = without_build(application, "api", lambda image: "", tmp_path / "idle").project.services["api"]
    assert service["build"]["dockerfile_inline"].splitlines()[3:] == ["ENV A=1", "EXPOSE 80", "USER 1000"]


def test_a_placeholder_is_built_from_the_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    application = load(tmp_path, monkeypatch, "compose.yaml", "services: {api: {build: .}}")
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    loop = SimpleNamespace(images=SimpleNamespace(last_pinned=lambda image: ""))
    local = LocalService(None, loop, "owner", "api", ["true"])
    with local.attached():  # a killed command never leaves this block
        service = local.adapt(application).project.services["api"]
        context = Path(service["build"]["context"])
        assert context.is_relative_to(tmp_path / "cache")
        assert (context / "idle").read_bytes() == idle_program()
        assert not any(temporary.iterdir())


@pytest.mark.parametrize(("init", "is_shared"), [("[]", False), ("[{name: migrate, image: api}]", True)])
def test_an_image_that_another_container_runs_is_still_built(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, init: str, is_shared: bool
) -> None:
    application = load(tmp_path, monkeypatch, "app.yaml", DEPLOYMENT % init, files=["app.yaml"], images=["api"])
    choice = choose(application, "api")
    assert (choice.container, bool(choice.service), choice.is_shared) == ("main", True, is_shared)
