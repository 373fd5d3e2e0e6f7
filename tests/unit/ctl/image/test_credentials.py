"""docker's config.json and credential helpers."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest
from support.pipes import pipe_with

from knarr.ctl.client.images.credentials import Login, all_logins, find_login
from knarr.ctl.client.images.docker_config import with_proxies
from knarr.ctl.docker.image.credential_store import remove_login, store_login
from knarr.ctl.lib.errors import CtlError


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """``config({...})`` is docker's config.json."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    for name in ("REGISTRY_AUTH_FILE", "SUDO_USER"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return lambda body: (tmp_path / "config.json").write_text(json.dumps(body) if isinstance(body, dict) else body)


def auth(text: str) -> dict[str, str]:
    """Return an entry of ``auths``."""
    return {"auth": base64.b64encode(text.encode()).decode()}


@pytest.mark.parametrize(
    ("name", "login"),
    [
        ("localhost:5000/a:v1", Login("bob", "p:w")),
        ("registry.example/a/b", Login("old", "url")),
        ("busybox", Login("hub", "x")),
        ("docker.io/library/busybox", Login("hub", "x")),
        ("luksa/kubia", Login("hub", "x")),
        ("token.example/a", Login("", "", "tok")),
        ("other.example/a", None),
        ("quay.io/team/app", Login("team", "x")),
        ("quay.io/team/special:v1", Login("special", "x")),
        ("quay.io/teams/app", Login("all", "x")),
        ("bearer.example/a", Login(registry_token="T")),
        ("part.example/other", Login("part", "x")),
    ],
)
def test_entries(config: Any, name: str, login: Login | None) -> None:
    auths = {
        "localhost:5000": auth("bob:p:w"),
        "https://registry.example/v2/": auth("old:url"),
        "https://index.docker.io/v1/refresh-token": auth("hub:refresh"),
        "https://index.docker.io/v1/access-token": auth("hub:access"),
        "https://index.docker.io/v1/": auth("hub:x"),
        "token.example": {"identitytoken": "tok"},
        "quay.io": auth("all:x"),
        "quay.io/team": auth("team:x"),
        "quay.io/team/special": auth("special:x"),
        "bearer.example": {"registrytoken": "T"},
        "part.example/team": auth("part:x"),
    }
    config({"auths": auths})
    assert find_login(name) == login


def test_all_logins_are_collected_for_a_build(config: Any) -> None:
    assert all_logins() == {}
    auths = {
        "localhost:5000": auth("bob:p:w"),
        "https://registry.example/v2/": auth("old:url"),
        "https://index.docker.io/v1/": auth("hub:x"),
        "nobody.example": {},
        "broken.example": {"auth": "%"},
    }
    config({"auths": auths, "credHelpers": {"helped.example": "none-such"}})
    assert all_logins() == {
        "localhost:5000": Login("bob", "p:w"),
        "registry.example": Login("old", "url"),
        "docker.io": Login("hub", "x"),
    }


def test_no_config(config: Any) -> None:
    assert find_login("a") is None


@pytest.mark.parametrize("body", ["{", "[]", pytest.param("[" * 200_000, id="deep"), {"auths": {"a.b": {"auth": "%"}}}])
def test_a_damaged_config_causes_one_warning(config: Any, body: Any, capsys: pytest.CaptureFixture[str]) -> None:
    config(body)
    assert find_login("a.b/c") is None and all_logins() == {}
    assert capsys.readouterr().err.count("config.json") == 1


def test_a_missing_helper_is_reported(config: Any, capsys: pytest.CaptureFixture[str]) -> None:
    config({"credHelpers": {"a.b": "not-installed"}})
    with pytest.raises(CtlError, match=r"config\.json"):
        find_login("a.b/c")
    assert all_logins() == {} and "docker-credential-not-installed" in capsys.readouterr().err


def test_a_missing_auth_file_is_reported_before_another_login_is_used(
    config: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config({"auths": {"a.test": auth("a:x")}})
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "typo"))
    assert find_login("a.test/x") == Login("a", "x") and "typo, which does not exist" in capsys.readouterr().err


def test_an_auth_file_in_a_pipe_serves_every_lookup(config: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    config({"auths": {"a.test": auth("other:x")}})
    with pipe_with(json.dumps({"auths": {"a.test": auth("a:x")}})) as path:
        monkeypatch.setenv("REGISTRY_AUTH_FILE", str(path))
        assert find_login("a.test/x") == find_login("a.test/y") == Login("a", "x")


def test_logout_fails_if_the_helper_keeps_the_login(config: Any, tmp_path: Path) -> None:
    (tmp_path / "docker-credential-locked").write_text('#!/bin/sh\n[ "$1" = get ]\n')
    (tmp_path / "docker-credential-locked").chmod(0o755)
    config({"credsStore": "locked", "auths": {"a.test": {}}})
    with pytest.raises(CtlError, match="still logged in"):
        remove_login("a.test")


def test_helpers(config: Any, tmp_path: Path) -> None:
    helper = tmp_path / "docker-credential-mine"
    helper.write_text('#!/bin/sh\nread -r r; [ "$r" = a.b ] || exit 1\necho \'{"Username":"<token>","Secret":"s"}\'\n')
    helper.chmod(0o755)
    config({"credHelpers": {"a.b": "mine", "c.d": "mine"}})
    assert find_login("a.b/x") == Login(identity_token="s")
    assert find_login("c.d/x") is None


@pytest.mark.parametrize(
    ("words", "shown"),
    [("session ended", ": session ended"), ('{"Secret": "s"}', ""), ("credentials not found in native keychain", None)],
)
def test_a_failing_helper_is_quoted(words: str, shown: str | None, config: Any, tmp_path: Path, capsys: Any) -> None:
    (helper := tmp_path / "docker-credential-cloud").write_text(f"#!/bin/sh\necho '{words}'; exit 1\n")
    helper.chmod(0o755)
    config({"credsStore": "cloud"})
    assert find_login("a.test/x") is None
    warning = f"warning: docker-credential-cloud failed for a.test{shown}\n"
    assert capsys.readouterr().err == ("" if shown is None else warning)


def test_a_build_asks_helpers_only_for_the_images_that_it_pulls(config: Any, tmp_path: Path) -> None:
    script = f"""#!/bin/sh\ncat >>{tmp_path}/asked; echo '{{"Username": "me", "Secret": "s"}}'\n"""
    (helper := tmp_path / "docker-credential-cloud").write_text(script)
    helper.chmod(0o755)
    config({"credsStore": "cloud", "credHelpers": {"b.test": "cloud"}, "auths": {"c.test": auth("c:x"), "d.test": {}}})
    assert all_logins([]) == {"c.test": Login("c", "x")}
    assert all_logins(["a.test/x:1"])["a.test/x"] == Login("me", "s")
    assert (tmp_path / "asked").read_text() == "a.test"


def test_logins_in_the_environment_come_first(config: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    config({"auths": {"a.test": auth("file:x"), "b.test": auth("file:x")}})
    monkeypatch.setenv("DOCKER_AUTH_CONFIG", entries("a.test"))
    assert [find_login(f"{host}/x") for host in ("a.test", "b.test")] == [Login("a.test", "x"), Login("file", "x")]


def test_containers_get_the_proxies_that_they_do_not_set(config: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    config({"proxies": {"default": {"httpProxy": "a"}, "unix:///other": {"noProxy": "b"}}})
    assert with_proxies(["http_proxy=own"]) == ["http_proxy=own", "HTTP_PROXY=a"]
    monkeypatch.setenv("DOCKER_HOST", "unix:///other")
    assert with_proxies(None) == ["NO_PROXY=b", "no_proxy=b"]


def entries(*servers: str) -> str:
    """Return an auth file in which each user name is the name of its server."""
    return json.dumps({"auths": {server: auth(f"{server}:x") for server in servers}})


def test_podman_auth_files_and_their_precedence(config: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config({"auths": {"a.test": auth("docker:x"), "b.test": {}}})
    for directory, servers in (("run", ("a.test", "b.test")), ("config", ("b.test", "docker.io"))):
        (tmp_path / directory / "containers").mkdir(parents=True)
        (tmp_path / directory / "containers/auth.json").write_text(entries(*servers))
    logins = {name: find_login(name) for name in ("a.test/x", "b.test/x", "busybox", "c.test/x")}
    assert {name: login and login.username for name, login in logins.items()} == {
        "a.test/x": "docker",
        "b.test/x": "b.test",
        "busybox": "docker.io",
        "c.test/x": None,
    }
    (tmp_path / "chosen.json").write_text(entries("a.test"))
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "chosen.json"))
    assert find_login("a.test/x") == Login("a.test", "x")
    assert {server: login.username for server, login in all_logins().items()} == {
        "a.test": "a.test",
        "b.test": "b.test",
        "docker.io": "docker.io",
    }


def test_a_helper_that_has_nothing_does_not_hide_an_entry(config: Any, tmp_path: Path) -> None:
    (tmp_path / "docker-credential-empty").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "docker-credential-empty").chmod(0o755)
    config({"credsStore": "empty", "auths": {"a.test": auth("a:x")}})
    assert find_login("a.test/x") == Login("a", "x")
    config({"credsStore": "../../evil", "auths": {}})
    with pytest.raises(CtlError, match="not a valid program name"):
        find_login("a.test/x")


def test_logout_forgets_the_credentials_that_login_stored(config: Any, tmp_path: Path) -> None:
    (tmp_path / "real.json").write_text(json.dumps({"auths": {"https://a.test/v1/": auth("old:x")}, "psFormat": "ü"}))
    (tmp_path / "config.json").symlink_to("real.json")
    for server in ("a.test", "docker.io", "quay.io/team"):
        assert store_login(server, Login("me", f"p:{server}")) == str(tmp_path / "config.json")
    assert find_login("a.test/x") == Login("me", "p:a.test")
    assert find_login("busybox") == Login("me", "p:docker.io")
    stored = json.loads((tmp_path / "real.json").read_text())
    assert (set(stored["auths"]), stored["psFormat"]) == (
        {"a.test", "https://index.docker.io/v1/", "quay.io/team"},
        "ü",
    )
    assert (tmp_path / "real.json").stat().st_mode & 0o777 == 0o600
    (tmp_path / "run/containers").mkdir(parents=True)
    (tmp_path / "run/containers/auth.json").write_text(entries("docker.io"))
    assert remove_login("a.test") == (True, [])
    assert remove_login("docker.io") == (True, [str(tmp_path / "run/containers/auth.json")])
    assert remove_login("a.test") == (False, [])
    assert [*json.loads((tmp_path / "real.json").read_text())["auths"]] == ["quay.io/team"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["config.json", "real.json", "run"]


HELPER = """#!/bin/sh
dir=$(dirname "$0"); input=$(cat)
case $1 in
store) echo "$input" > "$dir/secret" ;;
get) [ -f "$dir/secret" ] && cat "$dir/secret" ;;
erase) rm "$dir/secret" ;;
esac
"""


def test_a_helper_keeps_the_password_out_of_the_file(config: Any, tmp_path: Path) -> None:
    (tmp_path / "docker-credential-safe").write_text(HELPER)
    (tmp_path / "docker-credential-safe").chmod(0o755)
    config({"credsStore": "safe"})
    assert store_login("a.test", Login("me", "s3cret")) == ""
    assert "s3cret" not in (tmp_path / "config.json").read_text()
    assert find_login("a.test/x") == Login("me", "s3cret")
    assert remove_login("a.test") == (True, [])
    assert find_login("a.test/x") is None


@pytest.mark.parametrize("password", ["new", ""])
def test_auth_replaces_both_the_username_and_the_password(config: Any, password: str) -> None:
    config({"auths": {"a.test": {"username": "old", "password": "old", **auth(f"me:{password}")}}})
    assert find_login("a.test/x") == Login("me", password)
