"""A pod behind the API server's proxy does not get the caller's credentials."""

from aiohttp.test_utils import make_mocked_request

from knarr.control.apiserver.rest.proxy import forwardable_headers


def test_credentials_are_not_forwarded():
    credentials = {"Authorization": "Bearer a", "Proxy-Authorization": "Basic b", "Impersonate-User": "c"}
    request = make_mocked_request("GET", "/", {**credentials, "Accept": "text/html"})
    assert forwardable_headers(request) == [("Accept", "text/html")]
