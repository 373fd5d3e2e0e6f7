"""``ctl setup`` adds only what is missing, gives way to real programs, and removes exactly what it has added."""

import json
import shutil
import subprocess
from pathlib import Path

import docker
import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.real_programs import NAMES, find_real, supply_missing
from knarr.ctl.main import run


class Host:
    """A home directory, a PATH of two directories, and an engine that only records its start."""

    def __init__(self, top: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.top, self._capsys = top, capsys
        self.home, self.first, self.second = top / "home", top / "first dir's", top / "second"
        self.socket, self.config = top / "state/run/docker.sock", self.home / ".docker/config.json"
        self.starts = 0
        for name in (self.home, self.first, self.second, top / "run", top / "xdg"):
            name.mkdir()

    def setup(self, *words: str) -> str:
        run(["--state-dir", str(self.top / "state"), "setup", "--dir", str(self.first), *words])
        return " ".join(self._capsys.readouterr().out.split())

    def files(self) -> dict[str, object]:
        paths = (path for path in self.top.rglob("*") if not {"record", "state"} & {*path.relative_to(self.top).parts})
        return {
            str(path): path.readlink() if path.is_symlink() else path.is_dir() or path.read_bytes() for path in paths
        }

    def call(self, *words: str) -> str:
        return subprocess.run(words, input="in", capture_output=True, text=True, timeout=60, check=True).stdout


def install(path: Path, body: str = 'read -r line; echo real "$line" "$#" "$@"') -> None:
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.fixture(params=[0, 1000], ids=["root", "user"])
def host(request, tmp_path, monkeypatch, capsys) -> Host:
    host = Host(tmp_path, capsys)
    host.is_root = not request.param
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_CONFIG", "PYENV_ROOT"):
        monkeypatch.delenv(name, raising=False)
    places = {"HOME": host.home, "XDG_STATE_HOME": tmp_path / "record", "XDG_RUNTIME_DIR": tmp_path / "xdg"}
    for name, value in {**places, "PATH": f"{host.first}:{host.second}"}.items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.setattr("knarr.ctl.setup.clients.rootless_user", lambda: request.param)
    monkeypatch.setattr("knarr.ctl.setup.clients.DEFAULT_SOCKET", tmp_path / "run/docker.sock")
    monkeypatch.setattr("knarr.ctl.setup.clients.ADMIN_PATH", "")
    monkeypatch.setattr("knarr.ctl.setup.command.sandbox_proxy.configure", lambda *_: [])
    monkeypatch.setattr("knarr.ctl.setup.command.ensure_runtime", lambda _: setattr(host, "starts", host.starts + 1))
    return host


def test_setup_can_be_repeated_and_undone(host: Host) -> None:
    before = host.files()
    first = host.setup()
    assert "docker, docker-compose, kubectl, kind, minikube." in first and "does not include helm" in first
    assert sorted(path.name for path in host.first.iterdir()) == sorted(NAMES) and host.starts == 1
    places = ["run/docker.sock"] if host.is_root else ["home/.docker/run/docker.sock", "xdg/docker.sock"]
    assert {(host.top / place).readlink() for place in places} == {host.socket}
    if not host.is_root:
        assert docker.ContextAPI.get_current_context().Host == f"unix://{host.socket}"
    after = host.files()
    assert (host.setup(), host.files()) == (first, after)
    assert f"Removed {host.first}/kind." in host.setup("--undo")
    assert host.files() == before and host.setup("--undo") == "There is nothing to undo."


def test_other_programs_are_neither_hidden_nor_replaced(host: Host) -> None:
    install(host.second / "kubectl")
    (host.first / "kind").write_text("not even executable")
    (host.first / "minikube").symlink_to("missing")
    before = host.files()
    assert "Provided in" in (output := host.setup()) and f"Kept {host.second}/kubectl" in output
    assert before.items() < host.files().items() and not (host.first / "kubectl").exists()
    install(host.first / "docker")  # a download over knarr's script
    host.setup()
    host.setup("--undo")
    assert host.call("docker") == "real in 0\n"
    (host.first / "docker").unlink()
    assert host.files() == before


def test_a_script_hands_over_to_a_program_that_is_installed_later(host: Host) -> None:
    host.setup()
    assert "+knarr" in host.call("docker", "--version") and not find_real("docker")
    install(host.second / "docker")
    assert host.call("docker", "a b", "*") == "real in 2 a b *\n" and find_real("docker") == str(host.second / "docker")
    shutil.copy("/bin/cat", host.second / "kind")
    assert host.call("kind") == "in"
    assert f"hands over to {host.second}/docker" in host.setup()


def test_a_shim_that_leads_back_to_the_script_is_no_real_program(host: Host) -> None:
    host.setup()
    install(host.second / "docker", f'exec "{host.first}/docker" "$@"')
    assert "+knarr" in host.call("docker", "--version")


@pytest.mark.parametrize("rival", ["dockerd", "DOCKER_HOST", "DOCKER_CONTEXT", "context", "docker.sock"])
def test_the_clients_of_another_engine_are_left_alone(host: Host, rival: str, monkeypatch) -> None:
    install(host.second / "docker")
    if rival == "dockerd":
        install(host.second / rival)
    elif rival == "context":
        host.config.parent.mkdir()
        host.config.write_text('{"currentContext": "production"}')
    elif rival == "docker.sock":
        (host.top / "run" / rival).touch()
    else:
        monkeypatch.setenv(rival, "tcp://production")
    before = host.files()
    assert "are not pointed at knarr, because" in host.setup() and host.starts == 0
    assert {Path(path).name for path in host.files().keys() - before.keys()} == {"kubectl", "kind", "minikube"}
    assert before.items() < host.files().items()


def test_another_setup_gives_way_to_a_dockerd_that_was_installed_meanwhile(host: Host) -> None:
    host.setup()
    install(host.second / "dockerd")
    host.setup()
    assert not [*host.top.rglob("docker.sock"), *host.top.rglob("meta.json"), *host.top.rglob("config.json")]


def test_undo_keeps_what_the_user_has_changed(host: Host) -> None:
    host.setup()
    link = host.top / ("run/docker.sock" if host.is_root else "xdg/docker.sock")
    link.unlink()
    link.symlink_to("/other.sock")
    host.config.parent.mkdir(exist_ok=True)
    settings = {"auths": {"registry.test": {"auth": "YTpi"}}, "currentContext": "production"}
    host.config.write_text(json.dumps(settings))
    host.setup("--undo")
    assert link.readlink() == Path("/other.sock") and json.loads(host.config.read_text()) == settings


def test_a_directory_that_cannot_be_written_is_named_with_the_remedy(host: Host) -> None:
    host.first.rmdir()
    host.first.touch()
    with pytest.raises(CtlError, match=r"cannot write to .*first dir's: Not a directory; choose another .* --dir"):
        host.setup()


def test_a_test_run_supplies_what_is_missing_or_belongs_to_podman(host: Host) -> None:
    host.setup()
    install(host.second / "kubectl")
    install(host.second / "docker", 'exec podman "$@"')
    supply_missing(host.top / "bin", {})
    assert {path.name for path in (host.top / "bin").iterdir()} == {*NAMES} - {"kubectl"}
    assert "+knarr" in host.call(str(host.top / "bin/docker"), "--version")
