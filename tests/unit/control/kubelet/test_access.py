"""Who may call the kubelet. Source: Kubernetes' reference "Kubelet authentication/authorization"."""

import inspect
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from support.watch_caches import feed_of, granting

from knarr.control.api import errors
from knarr.control.apiserver.admission.access_reviews import evaluate_review
from knarr.control.apiserver.identity import LOCAL
from knarr.control.kubelet.api import access
from knarr.control.kubelet.api.rpc import NodeService
from knarr.protos.k8s.authentication_v1_pb2 import TokenReview
from knarr.protos.knarr import node_pb2


class ApiServer:
    """Evaluates reviews. Each token is the name of its user, and ann may get the metrics of node n1."""

    def __init__(self):
        self.feed = feed_of(*granting("ann", "get - nodes/metrics n1"))
        self.users = {"ann", "bob"}

    async def create(self, review):
        if not isinstance(review, TokenReview):
            return evaluate_review(review, LOCAL, self.feed)
        return TokenReview(
            status={"authenticated": review.spec.token in self.users, "user": {"username": review.spec.token}}
        )


async def status(checker, authorization="Bearer ann", method="GET", path="/metrics", certificate=None):
    try:
        await checker.admit(certificate, authorization, method, path)
    except errors.ApiError as err:
        return err.code
    return 200


async def test_a_permission_covers_only_its_user_verb_subresource_and_node():
    checker = access.Access(ApiServer(), "n1")
    assert await status(checker) == 200
    assert [await status(checker, text) for text in ("Bearer bob", "Bearer eve", "Basic ann", "")] == [
        403,
        401,
        401,
        401,
    ]
    assert [await status(checker, method=method) for method in ("POST", "TRACE")] == [403, 403]
    assert [await status(checker, path=path) for path in ("/exec/a/web/c", "/logs/", "/pods")] == [403] * 3
    assert await status(checker, "Bearer bob") == 403
    assert await status(access.Access(ApiServer(), "n2")) == 403
    for name, group, expected in (("root", "system:masters", 200), ("system:masters", "system:nodes", 403)):
        certificate = {"subject": [[("commonName", name)], [("organizationName", group)]]}
        assert await status(checker, "", certificate=certificate) == expected


async def test_a_cached_token_expires_after_two_minutes_and_a_cached_permission_after_five(monkeypatch):
    server = ApiServer()
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(access, "time", clock)
    checker = access.Access(server, "n1")
    assert await status(checker) == 200
    server.feed = feed_of()
    server.users = set()
    assert await status(checker) == 200
    clock.monotonic = lambda: 120
    assert await status(checker) == 401
    server.users = {"ann"}
    clock.monotonic = lambda: 300
    assert await status(checker) == 403


class Denied(Exception):
    pass


def call_of(pem):
    async def abort(code, text):
        raise Denied(code.name)

    return SimpleNamespace(abort=abort, auth_context=lambda: {"x509_pem_cert": [pem]} if pem else {})


async def test_only_the_api_server_may_use_the_node_api_and_other_nodes_only_to_copy_images(authority):
    service = NodeService(MagicMock(), None, secure=True)
    user, node, root = (
        authority.issue("system:masters", group).cert.read_bytes()
        for group in ("team", "system:nodes", "system:masters")
    )
    await service.Moved(node_pb2.MovedRequest(), call_of(root))
    for method in node_pb2.DESCRIPTOR.services_by_name["Node"].methods:
        for pem in (None, user) if method.name == "Image" else (None, user, node):
            result = getattr(service, method.name)(None, call_of(pem))
            with pytest.raises(Denied, match="PERMISSION_DENIED"):
                await (anext(result) if inspect.isasyncgen(result) else result)
