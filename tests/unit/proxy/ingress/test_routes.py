"""Hosts and paths mean what the tables of Kubernetes' page "Ingress" say."""

from urllib.parse import unquote

import pytest

from proxy.ingress.routes import Route, Router, is_host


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
    assert Router([["", path, is_exact, "found"]], "default").find("any", asked) == ("found" if matches else "default")


def test_a_wildcard_stands_for_one_label() -> None:
    answers = [is_host("*.foo.com", host) for host in ("bar.foo.com", "baz.bar.foo.com", "foo.com")]
    assert answers == [True, False, False]


def test_the_most_particular_route_wins() -> None:
    router = Router(
        [
            ["", "/", False, "any"],
            ["*.foo.com", "/", False, "wild"],
            ["bar.foo.com", "/", False, "root"],
            ["bar.foo.com", "/a", False, "prefix"],
            ["bar.foo.com", "/a", True, "exact"],
            ["bar.foo.com", "/a", True, "younger"],
            ["bar.foo.com", "/a/b", False, "longer"],
        ]
    )
    asked = [("BAR.foo.com:8080", "/a"), ("bar.foo.com", "/a/"), ("bar.foo.com", "/a/b/c"), ("bar.foo.com", "/x")]
    assert [router.find(*each) for each in asked] == ["exact", "prefix", "longer", "root"]
    assert [router.find(host, "/a/b") for host in ("x.foo.com", "foo.com", "[::1]:80", "")] == [
        "wild",
        "any",
        "any",
        "any",
    ]
    assert Router().find("any", "/") == ""


@pytest.mark.parametrize(
    ("path", "rewrite", "asked", "sent"),
    [
        ("/shop", "", "/shop/cart?a=/shop", "/shop/cart?a=/shop"),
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
    assert Route("", path, False, "t", rewrite=rewrite).rewritten(asked.encode()) == sent.encode()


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
    route = Router([["", path, False, "t", False, "", template, True]]).route("", unquote(asked.partition("?")[0]))
    assert (route.rewritten(asked.encode()).decode() if route.target else None) == sent


def test_the_whole_path_is_replaced_without_an_expression() -> None:
    route = Router([["", "/a", False, "t", False, "", "/b", False]]).route("", "/a/x")
    assert route.rewritten(b"/a/x?y") == b"/b?y"
