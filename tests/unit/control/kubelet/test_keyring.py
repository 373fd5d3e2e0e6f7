"""Which pull secret credentials apply to an image, and in which order."""

import json

import pytest

from knarr.control.kubelet.cri.keyring import credentials
from knarr.protos.k8s import core_v1_pb2 as core


def users(image: str, *servers: str) -> list[str]:
    """The servers of one pull secret whose credentials are tried for an image, in order."""
    auths = {server: {"username": server, "password": "x"} for server in servers}
    secret = core.Secret(data={".dockerconfigjson": json.dumps({"auths": auths}).encode()})
    return [auth.username for auth in credentials(image, [secret])]


@pytest.mark.parametrize(
    ("server", "image"),
    [
        ("https://index.docker.io/v1/", "nginx:1.27"),
        ("https://index.docker.io/v1/", "docker.io/library/nginx"),
        ("https://index.docker.io/v1/", "me/app@sha256:ab"),
        ("https://index.docker.io/v2/", "nginx"),
        ("index.docker.io", "index.docker.io/me/app"),
        ("docker.io", "me/app:v1"),
        ("docker.io/me", "me/app"),
        ("docker.io/library/nginx", "nginx"),
        ("https://host.test/v2/", "host.test/a/b:1"),
        ("https://host.test/v1/", "host.test/a"),
        ("http://host.test:5000", "host.test:5000/a:1"),
        ("host.test/path", "host.test/path/a"),
        ("host.test/path/a", "host.test/path/a:v1"),
        ("host.test/v2/path", "host.test/path/a"),
        ("Host.Test", "host.test/a"),
        ("*.azurecr.io", "me.azurecr.io/a"),
        ("*.*.registry.test", "a.b.registry.test/x"),
        ("prefix*.registry.test", "prefix-1.registry.test/x"),
        ("*.registry.test:8443/team", "a.registry.test:8443/team/x"),
    ],
)
def test_credentials_match_any_spelling_of_their_server(server: str, image: str) -> None:
    assert users(image, server) == [server]


@pytest.mark.parametrize(
    ("server", "image"),
    [
        ("docker.io/me", "you/app"),
        ("host.test", "nginx"),
        ("host.test", "host.test:5000/a"),
        ("host.test:5000", "host.test/a"),
        ("host.test/path", "host.test/other/a"),
        ("*.azurecr.io", "azurecr.io/a"),
        ("*.io", "me.azurecr.io/a"),
        ("est", "host.test/a"),
        ("host.test", "host.test.evil.test/a"),
    ],
)
def test_credentials_do_not_match_other_servers(server: str, image: str) -> None:
    assert users(image, server) == []


def test_all_matches_are_tried_most_specific_first() -> None:
    servers = ("*.io", "quay.io", "gcr.io", "quay.io/team", "quay.io/team/app")
    assert users("quay.io/team/app:v1", *servers) == ["quay.io/team/app", "quay.io/team", "quay.io", "*.io"]


def test_a_broken_entry_does_not_hide_the_others() -> None:
    auths = {"a.test": {"auth": 5}, "b.test": {"auth": "dTpw"}}
    secret = core.Secret(data={".dockerconfigjson": json.dumps({"auths": auths}).encode()})
    (auth,) = credentials("b.test/x", [secret, secret])
    assert (auth.username, auth.password) == ("u", "p")


@pytest.mark.parametrize(
    "document",
    [
        b'{"auths": {"a.test": {"username": "old", "password": "old", "auth": "dTpw"}}}',
        b'{"Auths": {"a.test": {"Username": "u", "PASSWORD": "p", "auth": null, "email": "\xe9"}}}',
    ],
)
def test_a_login_is_read_as_the_kubelet_of_kubernetes_reads_it(document: bytes) -> None:
    (auth,) = credentials("a.test/x", [core.Secret(data={".dockerconfigjson": document})])
    assert (auth.username, auth.password) == ("u", "p")
