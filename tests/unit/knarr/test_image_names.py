"""The parts of image names, and logins."""

import pytest

from knarr.containers.image_names import base_name, decode_auth, encode_auth, familiar, repository_of, split_name


@pytest.mark.parametrize(
    ("name", "repository"),
    [
        ("nginx:1.27", "docker.io/library/nginx"),
        ("team/app@sha256:ab", "docker.io/team/app"),
        ("index.docker.io/nginx", "docker.io/library/nginx"),
        ("registry-1.docker.io/nginx", "docker.io/library/nginx"),
        ("localhost/app", "localhost/app"),
        ("localhost:5000", "docker.io/library/localhost"),
        ("host:5000/team/app:1", "host:5000/team/app"),
        ("Host/app", "Host/app"),
    ],
)
def test_a_name_belongs_to_a_repository(name: str, repository: str) -> None:
    assert repository_of(name) == repository


def test_a_port_is_not_a_tag() -> None:
    assert split_name("host:5000/app") == ("host:5000/app", "", "")
    assert split_name("host:5000/app:1@sha256:ab") == ("host:5000/app", "1", "sha256:ab")
    assert base_name("host:5000/team/app:1@sha256:ab") == "app"


def test_a_password_may_contain_colons() -> None:
    assert decode_auth(encode_auth("me", "a:b")) == ("me", "a:b")
    with pytest.raises(ValueError, match="base64"):
        decode_auth("bWU6!YQ==", strict=True)


@pytest.mark.parametrize(("path", "short"), [("library/app:1", "app:1"), ("library/team/app:1", "library/team/app:1")])
def test_a_short_name_refers_to_the_same_repository(path: str, short: str) -> None:
    assert familiar(f"docker.io/{path}") == short
    assert repository_of(short) == repository_of(f"docker.io/{path}")
