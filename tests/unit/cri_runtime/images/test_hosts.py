"""The registries file, and the defaults without it."""

from pathlib import Path

import pytest

from knarr.cri_runtime.images.client.hosts import (
    Auth,
    Registries,
    RegistriesFileError,
    is_loopback,
    load_registries,
    with_fallback,
)


def load(tmp_path: Path, text: str) -> Registries:
    """Load a registries file with this content."""
    (tmp_path / "registries.toml").write_text(text)
    return load_registries(tmp_path / "registries.toml")


@pytest.mark.parametrize(
    ("registry", "url"),
    [
        ("localhost:5000", "http://localhost:5000"),
        ("127.0.0.1:5000", "http://127.0.0.1:5000"),
        ("127.1.2.3", "http://127.1.2.3"),
        ("[::1]:5000", "http://[::1]:5000"),
        ("ghcr.io", "https://ghcr.io"),
        ("10.0.0.1:5000", "https://10.0.0.1:5000"),
        ("localhost.example.com", "https://localhost.example.com"),
        ("docker.io", "https://registry-1.docker.io"),
    ],
)
def test_loopback_is_plain_http_and_all_else_is_not(registry: str, url: str) -> None:
    assert Registries().url(registry) == url
    assert is_loopback(registry) == url.startswith("http:")


def test_mirrors_come_first_and_get_no_credentials(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("s3cret\n")
    hosts = load(
        tmp_path,
        '["registry.k8s.io"]\nmirrors = ["http://127.0.0.1:5000/"]\nusername = "robot"\npassword_file = "secret"\n'
        '["10.0.0.1:5000"]\ninsecure = true\n',
    )
    mirror, own = hosts.endpoints("registry.k8s.io")
    assert (mirror.url, mirror.is_mirror, mirror.auth) == ("http://127.0.0.1:5000", True, Auth())
    assert (own.url, own.auth) == ("https://registry.k8s.io", Auth("robot", "s3cret"))
    assert hosts.endpoints("registry.k8s.io", Auth("me", "x"))[1].auth == Auth("me", "x")
    assert hosts.url("10.0.0.1:5000") == "http://10.0.0.1:5000"
    assert "s3cret" not in repr(own)


def test_a_change_takes_effect_at_the_next_use(tmp_path: Path) -> None:
    hosts = load(tmp_path, '["a.test"]\nmirrors = ["http://one.test"]')
    load(tmp_path, '["a.test"]\nmirrors = ["http://other.test"]')
    assert hosts.endpoints("a.test")[0].url == "http://other.test"
    (tmp_path / "registries.toml").write_text("[")
    with pytest.raises(RegistriesFileError, match="cannot read"):
        hosts.endpoints("a.test")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("[", "cannot read"),
        ("a = 1", '"a".* is not a table'),
        ('["a"]\nmirorrs = []', "unknown key mirorrs"),
        ('["a"]\nmirrors = ["localhost:5000"]', "http:// or https://"),
        ('["a"]\nmirrors = "http://x"', "mirrors must be a list"),
        ('["a"]\ninsecure = "yes"', "true or false"),
        ('["a"]\npassword_file = "nosuch"', "password_file"),
    ],
)
def test_errors_in_the_file_are_reported(tmp_path: Path, text: str, says: str) -> None:
    with pytest.raises(RegistriesFileError, match=says):
        load(tmp_path, text)


def test_a_missing_ca_is_named(tmp_path: Path) -> None:
    hosts = load(tmp_path, '["a.example"]\nca = "nosuch.pem"')
    with pytest.raises(RegistriesFileError, match=r"CA file .*nosuch\.pem"):
        hosts.endpoints("a.example")


def test_a_test_run_falls_back_to_the_users_settings(tmp_path: Path) -> None:
    own, user = tmp_path / "own.toml", tmp_path / "user/registries.toml"
    own.write_text('["a.test"]\nmirrors = ["https://own.test"]\n')
    assert tmp_path / "user/certs.d" in with_fallback(load_registries(own), user).directories
    user.parent.mkdir()
    user.with_name("secret").write_text("word")
    user.write_text(
        '["a.test"]\nmirrors = ["https://user.test"]\n'
        '["b.test"]\nmirrors = ["https://user.test"]\nusername = "me"\npassword_file = "secret"\n'
    )
    hosts = with_fallback(load_registries(own), user)
    assert [hosts.endpoints(name)[0].url for name in ("a.test", "b.test")] == ["https://own.test", "https://user.test"]
    assert hosts.endpoints("b.test")[-1].auth.password == "word"
