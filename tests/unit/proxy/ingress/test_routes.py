"""Host and path matching follows the tables on the Kubernetes page "Ingress"."""

from urllib.parse import unquote

import pytest
from support.routing import route

from knarr.control.api.networking.hostnames import patterns_of
from knarr.proxy.ingress.filters import modify_path
from knarr.proxy.ingress.messages import Request
from knarr.proxy.ingress.routes import Router


def is_routed(path_type: str, path: str, requested: str) -> bool:
    router = Router({"": [route("", path, path_type=path_type)]})
    return router.route("any", requested, Request()) is not None


@pytest.mark.parametrize(
    ("path", "is_exact", "asked", "matches"),
    [
        ("/", False, "/anything", True),
        ("/foo", True, "/foo", True),
        ("/foo", True, "/bar", False),
        ("/foo", True, "/foo/", False),
        ("/foo/", True, "/foo", False),
        ("/foo", False, "/foo/", True),
        ("/foo/", False, "/foo", True),
        ("/aaa/bb", False, "/aaa/bbb", False),
        ("/aaa/bbb", False, "/aaa/bbb", True),
        ("/aaa/bbb/", False, "/aaa/bbb", True),
        ("/aaa/bbb", False, "/aaa/bbb/ccc", True),
        ("/aaa/bbb", False, "/aaa/bbbxyz", False),
    ],
)
def test_paths_match_by_their_type(path: str, is_exact: bool, asked: str, matches: bool) -> None:
    assert is_routed("Exact" if is_exact else "PathPrefix", path, asked) == matches


def test_wildcards_stand_for_one_label_or_for_several() -> None:
    hosts = ("bar.foo.com", "baz.bar.foo.com", "foo.com")
    assert ["*.foo.com" in patterns_of(host) for host in hosts] == [True, False, False]
    assert ["**.foo.com" in patterns_of(host) for host in hosts] == [True, True, False]


@pytest.mark.parametrize(
    ("path", "rewrite", "asked", "sent"),
    [
        ("/shop", "", "/shop/cart?a=/shop", "/cart?a=/shop"),
        ("/shop", "/a b", "/shop/", "/a%20b/"),
        ("/shop", "/", "/shop/cart?a=/shop", "/cart?a=/shop"),
        ("/shop", "/", "/shop", "/"),
        ("/shop/", "/v1/", "/shop/a%2Fb", "/v1/a%2Fb"),
        ("/shop", "/v1", "/shop", "/v1"),
        ("/shop", "/v1", "/sh%6Fp/a%20b?c", "/v1/a%20b?c"),
        ("/", "/v1", "/a", "/v1/a"),
        ("/", "/v1", "/", "/v1/"),
    ],
)
def test_the_path_of_a_rule_is_replaced(path: str, rewrite: str, asked: str, sent: str) -> None:
    modifier = {"type": "ReplacePrefixMatch", "replacePrefixMatch": rewrite}
    assert modify_path(asked.encode(), modifier, {"type": "PathPrefix", "value": path}) == sent.encode()


@pytest.mark.parametrize(
    ("path", "template", "asked", "sent"),
    [
        ("/a(/|$)(.*)", "/$2", "/a/b/c?q=$1", "/b/c?q=$1"),
        ("/a(/|$)(.*)", "/$2", "/A", "/"),
        ("/a(/|$)(.*)", "/$2", "/ab", None),
        ("/v([0-9]+)/(x|y)", "/$2/$1$3", "/v12/y/z", "/y/12"),
        ("/a/(.*)", "/$1", "/a/%C3%BC%20%FF", "/%C3%BC%20%FF"),
        ("/a/(.*)", "$1", "/a/b", "/b"),
        ("/a(", "/", "/a(", None),
        ("/(a+)+$", "/", f"/{'a' * 40}b", None),  # would take years
    ],
)
def test_paths_may_be_regular_expressions(path: str, template: str, asked: str, sent: str | None) -> None:
    assert is_routed("RegularExpressionPrefix", path, unquote(asked.partition("?")[0])) == (sent is not None)
    if sent is not None:
        modifier = {"type": "ReplaceWithGroups", "template": template}
        assert (
            modify_path(asked.encode(), modifier, {"type": "RegularExpressionPrefix", "value": path}) == sent.encode()
        )


def test_the_whole_path_is_replaced_without_an_expression() -> None:
    modifier = {"type": "ReplaceWithGroups", "template": "/b"}
    assert modify_path(b"/a/x?y", modifier, {"type": "PathPrefix", "value": "/a"}) == b"/b?y"
