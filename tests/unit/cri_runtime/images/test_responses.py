"""Response headers and error bodies of registries, and the selection of proxies from the environment."""

import json
from datetime import UTC, datetime

import pytest

from knarr.cri_runtime.images.client.challenges import Challenge, parse_challenges, scopes
from knarr.cri_runtime.images.client.responses import error_from_response, message, retry_after_s
from knarr.cri_runtime.images.errors import RegistryUnavailable
from knarr.network.http_proxy import is_exempt, proxy_of


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        (
            ['Bearer realm="https://a/token",service="a",scope="repository:x/y:pull,push"'],
            [("bearer", {"realm": "https://a/token", "service": "a", "scope": "repository:x/y:pull,push"})],
        ),
        (
            ['Basic realm="Artifactory Realm", Bearer realm="https://a/token" , service="a"'],
            [("basic", {"realm": "Artifactory Realm"}), ("bearer", {"realm": "https://a/token", "service": "a"})],
        ),
        (
            ["Negotiate", 'BASIC Realm = "x"'],
            [("negotiate", {}), ("basic", {"realm": "x"})],
        ),
        (["Bearer realm=https://a/t,service='b c'"], [("bearer", {"realm": "https://a/t", "service": "b c"})]),
        ([r'Basic realm="a \"b\", c"'], [("basic", {"realm": 'a "b", c'})]),
        ([", ,,", ""], []),
        (["Basic"], [("basic", {})]),
    ],
)
def test_challenges(headers: list[str], expected: list[tuple[str, dict[str, str]]]) -> None:
    assert parse_challenges(headers) == [Challenge(*challenge) for challenge in expected]


@pytest.mark.parametrize(
    ("asked", "actions", "sources", "expected"),
    [
        ("", "pull", (), ["repository:a/b:pull"]),
        ("repository:a/b:pull", "pull,push", (), ["repository:a/b:pull,push"]),
        ("repository:a/b:pull,push", "pull", (), ["repository:a/b:pull,push"]),
        ("repository:hub/a/b:pull", "pull", (), ["repository:hub/a/b:pull"]),  # a mirror behind a path
        ("repository:a/b:pull", "pull,push", ("c",), ["repository:a/b:pull,push", "repository:c:pull"]),
        (
            "repository:a/b:pull,push repository:c:pull",
            "pull,push",
            ("c",),
            ["repository:a/b:pull,push", "repository:c:pull"],
        ),
    ],
)
def test_scopes(asked: str, actions: str, sources: tuple[str, ...], expected: list[str]) -> None:
    assert scopes(asked, "a/b", actions, sources) == expected


NOW_S = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("7", 7),
        (" 1.5 ", 1.5),
        ("Fri, 02 Jan 2026 03:05:05 GMT", 60),
        ("Fri, 02 Jan 2026 03:00:00 GMT", 0),
        pytest.param("9" * 400, 2**63 - 1, id="huge"),
        ("-5", None),
        ("soon", None),
        ("", None),
    ],
)
def test_retry_after_is_read_as_seconds_or_as_a_date(value: str, expected: float | None) -> None:
    assert retry_after_s({"Retry-After": value}, NOW_S) == expected


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"errors": [{"code": "DENIED", "message": "no"}]}, " (DENIED: no)"),
        ({"errors": [{"code": "DENIED"}]}, " (DENIED)"),
        ({"errors": ["no"]}, " (no)"),
        ({"errors": []}, ""),
        ({"details": "incorrect username or password"}, " (incorrect username or password)"),
        ({"error": "invalid_grant", "error_description": "too old"}, " (invalid_grant: too old)"),
        ({"message": "a\x1b[31mred\r\n"}, " (a [31mred)"),
        ([], ""),
    ],
)
def test_error_bodies_give_their_message(body: object, expected: str) -> None:
    assert message(json.dumps(body).encode()) == expected


def test_a_rate_limit_is_reported_with_its_remedy() -> None:
    body = b'{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your pull rate limit."}]}'
    err = error_from_response(429, body, "nginx", "registry-1.docker.io", "docker.io/library/nginx", wait_s=21600)
    assert isinstance(err, RegistryUnavailable)
    for part in ("TOOMANYREQUESTS: You have reached", "try again later, in 6 hours", "'ctl image login docker.io'"):
        assert part in str(err)
    assert "login" not in str(error_from_response(429, body, "nginx", "r", "docker.io/library/nginx", "me"))


@pytest.mark.parametrize(
    ("host", "port", "no_proxy", "expected"),
    [
        ("registry.corp", 443, "registry.corp", True),
        ("registry.corp", 443, "corp", True),
        ("registry.corp", 443, ".corp", True),
        ("registry.corp", 443, "*.corp", True),
        ("registry.corp", 443, ".CORP , other", True),
        ("Registry.Corp.", 443, "registry.corp", True),
        ("registry.corp", 443, "a.test registry.corp", True),
        ("registry.corp", 443, "istry.corp", False),
        ("registry.corp", 443, "registry.corp:443", True),
        ("registry.corp", 5000, "registry.corp:443", False),
        ("registry.corp", 5000, "*", True),
        ("10.1.2.3", 5000, "10.0.0.0/8", True),
        ("10.1.2.3", 5000, "10.1.2.3", True),
        ("10.1.2.3", 5000, "10.1.2.3:5000", True),
        ("10.1.2.3", 5000, "10.1.2.3:443", False),
        ("11.1.2.3", 5000, "10.0.0.0/8,192.168.0.0/16", False),
        ("fd00::5", 443, "fd00::/8", True),
        ("fd00::5", 443, "[fd00::5]:443", True),
        ("fd00::5", 443, "fd00::6", False),
        ("registry.corp", 443, "10.0.0.0/8", False),
        ("registry.corp", 443, "", False),
    ],
)
def test_exempt_hosts_bypass_the_proxies(host: str, port: int, no_proxy: str, expected: bool) -> None:
    assert is_exempt(host, port, no_proxy) == expected


@pytest.mark.parametrize(
    ("url", "environment", "expected"),
    [
        ("https://r.corp/v2/", {"HTTPS_PROXY": "http://p:3128"}, "http://p:3128"),
        ("https://r.corp/v2/", {"https_proxy": "p:3128"}, "http://p:3128"),
        ("https://r.corp/v2/", {"HTTP_PROXY": "http://p:3128"}, ""),
        ("http://r.corp/v2/", {"http_proxy": "", "HTTP_PROXY": "http://p:3128"}, ""),
        ("https://localhost:5000/", {"HTTPS_PROXY": "http://p"}, ""),
        ("https://127.0.0.9/", {"HTTPS_PROXY": "http://p"}, ""),
        ("https://[::1]:5000/", {"HTTPS_PROXY": "http://p"}, ""),
        ("https://10.9.8.7:5000/", {"HTTPS_PROXY": "http://p", "NO_PROXY": "10.0.0.0/8"}, ""),
        ("https://10.9.8.7:5000/", {"HTTPS_PROXY": "http://p", "no_proxy": "10.9.8.7:443"}, "http://p"),
    ],
)
def test_the_proxy_of_a_url_comes_from_the_environment(url: str, environment: dict[str, str], expected: str) -> None:
    assert proxy_of(url, environment) == expected
