"""Admission webhooks: calls the servers that users have registered to validate or mutate requests.

Mutating webhooks are called in sequence before the object is validated; validating webhooks in parallel afterwards.
Source: Kubernetes' pages "Dynamic Admission Control" and "Admission Webhook Good Practices".
"""

import base64
import binascii
import json
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from knarr.concurrency.offload import compute
from knarr.concurrency.tasks import run_all
from knarr.control.api import errors
from knarr.control.api.admission.matching import EXEMPT, matches_rules
from knarr.control.api.cel.budget import ExpressionError
from knarr.control.api.codec import DecodeError, from_json
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.api.patching import patch
from knarr.control.api.serialization.scalars import JSON
from knarr.control.api.status import from_status
from knarr.control.apiserver.admission import plugins, policies
from knarr.control.apiserver.admission.admission_review import matched_kind, replace_object, review_of
from knarr.control.apiserver.admission.warnings import add
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.requests import audit
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.webhook_client import WebhookClient
from knarr.protos.k8s.admissionregistration_v1_pb2 import MutatingWebhook, ValidatingWebhook
from knarr.protos.k8s.meta_v1_pb2 import Status
lazy from knarr.control.apiserver.admission.expressions import run

MUTATING = by_name("mutatingwebhookconfigurations")
VALIDATING = by_name("validatingwebhookconfigurations")
STREAM_OPTIONS = {
    "exec": ("PodExecOptions", ("stdin", "stdout", "stderr", "tty", "container", "command")),
    "attach": ("PodAttachOptions", ("stdin", "stdout", "stderr", "tty", "container")),
    "portforward": ("PodPortForwardOptions", ("ports",)),
}
"""For each streaming subresource, the kind of its options object and the names of the options."""


@dataclass(frozen=True)
class Call:
    """A webhook and the review to send to it. ``kind`` is the version of the object that the webhook expects."""

    hook: Any
    kind: Kind
    review: dict[str, JSON]


class Webhooks:
    """Calls the webhooks that are registered in a cluster. ``aclose`` closes the connections."""

    def __init__(self, feed: Feed, enabled: Collection[str]) -> None:
        self._feed = feed
        self._enabled = enabled
        self._client = WebhookClient(feed)

    async def aclose(self) -> None:
        """Close all connections."""
        await self._client.aclose()

    async def mutate(self, request: Request, readmit: Callable[[], Awaitable[None]] | None = None) -> None:
        """Apply mutating policies and then webhooks to ``request.obj`` in place. Raises ApiError.

        ``readmit`` is called after each of the two passes in which the object has changed. The second pass is for the
        policies and webhooks with ``reinvocationPolicy: IfNeeded``.
        """
        hooks = list(self._hooks(MUTATING, request.kind)) if plugins.MUTATING_WEBHOOK in self._enabled else []
        has_policies = request.obj is not None and plugins.MUTATING_POLICY in self._enabled
        last_seen: dict[int, Any] = {}
        results: dict[str, Any] = {}
        for is_reinvocation in (False, True):
            changed = has_policies and await policies.mutate(
                request, self._feed, self._client, results, is_reinvocation
            )
            for index, hook in enumerate(hooks):
                if is_reinvocation and (
                    hook.reinvocationPolicy != "IfNeeded" or last_seen.get(index) in (None, _content(request))
                ):
                    continue
                if await self._mutate(hook, request):
                    changed = True
                last_seen[index] = _content(request)
            if not changed:
                break
            if readmit is not None:
                await readmit()

    async def _mutate(self, hook: MutatingWebhook, request: Request) -> bool:
        call = await self._call(hook, request)
        response = None if call is None else await self._invoke(call, request, is_mutating=True)
        if call is None or response is None or not response.get("patch"):
            return False
        before = _content(request)
        await _apply(call, request, response, self._client)
        return _content(request) != before

    async def validate(self, request: Request) -> None:
        """Run the validating policies, and then the validating webhooks. Raises ApiError if the request is denied."""
        if plugins.VALIDATING_POLICY in self._enabled:
            await policies.validate(request, self._feed, self._client)
        hooks = list(self._hooks(VALIDATING, request.kind)) if plugins.VALIDATING_WEBHOOK in self._enabled else []
        calls = [call for hook in hooks if (call := await self._call(hook, request))]
        if calls:
            await run_all(*(self._invoke(call, request, is_mutating=False) for call in calls))

    def _hooks(self, configurations: Kind, kind: Kind) -> Iterator[Any]:
        """Yield the registered webhooks, ordered by configuration name."""
        if kind.group != EXEMPT:
            for item in self._feed.cache(configurations).items(configurations.registry_prefix):
                yield from item.obj.Webhooks

    async def _call(self, hook: MutatingWebhook | ValidatingWebhook, request: Request) -> Call | None:
        """Prepare the call to a webhook, or return None if the webhook does not match the request."""
        kind = await compute(
            matched_kind, hook, partial(matches_rules, hook.rules, request.operation), request, self._feed
        )
        if kind is None:
            return None
        call = Call(hook, kind, await review_of(request, kind, self._client))
        if not hook.matchConditions:
            return call
        try:
            inputs = {"request": call.review, "namespaceObject": None}
            is_matched = await run(
                lambda expressions: expressions.match(hook.matchConditions), inputs, request, self._feed
            )
            return call if is_matched else None
        except ExpressionError as err:
            if hook.failurePolicy == "Ignore":
                return None
            message = f'failed to evaluate the match conditions of webhook "{hook.name}": {err}'
            raise errors.forbidden(request.kind, request.name, message) from err

    # -- calling -------------------------------------------------------------------------------------------------

    async def _invoke(self, call: Call, request: Request, is_mutating: bool) -> dict[str, Any] | None:
        """Call a webhook and return its response. Raises ApiError if the request is denied.

        Return None if the call fails and the failure policy is Ignore.
        """
        hook = call.hook
        if request.dry_run and hook.sideEffects not in ("None", "NoneOnDryRun"):
            raise errors.BadRequest(f'admission webhook "{hook.name}" does not support dry run')
        try:
            response = await self._client.post(hook, call.review, is_mutating)
        except (OSError, ValueError, errors.ApiError) as err:
            if hook.failurePolicy == "Ignore":
                return None
            cause = err.message if isinstance(err, errors.ApiError) else str(err) or type(err).__name__
            text = f'Internal error occurred: failed calling webhook "{hook.name}": failed to call webhook: {cause}'
            raise errors.InternalError(text) from err
        for key, value in (response.get("auditAnnotations") or {}).items():
            audit.annotate(f"{hook.name}/{key}", str(value))
        for warning in response.get("warnings") or ():
            add(str(warning))
        if response.get("allowed") is not True:
            raise _denial_error(hook.name, response.get("status") or {})
        return response


def _content(request: Request) -> bytes:
    return b"" if request.obj is None else request.obj.SerializeToString(deterministic=True)


async def _apply(call: Call, request: Request, response: Mapping[str, Any], client: WebhookClient) -> None:
    """Apply the webhook's JSON patch to ``request.obj``. Raises InternalError."""
    try:
        operations = json.loads(base64.b64decode(response["patch"], validate=True))
        if not operations or request.body:
            return
        if request.obj is None:
            raise ValueError("it attempted to modify the object, which is not supported for this operation")
        data = await compute(patch.apply_operations, call.review["object"], operations)
        await replace_object(request, data, call.kind, client, is_strict=False)
    except (binascii.Error, ValueError, DecodeError, patch.PatchError) as err:
        message = f'Internal error occurred: the patch of admission webhook "{call.hook.name}" cannot be applied: {err}'
        raise errors.InternalError(message) from err


def _denial_error(name: str, status: Mapping[str, Any]) -> errors.ApiError:
    """The error for a denied request, with the code, reason and details from the webhook's response."""
    message = status.get("message") or status.get("reason")
    denied = f'admission webhook "{name}" denied the request'
    code = status.get("code")
    error = errors.ApiError(f"{denied}: {message}" if message else f"{denied} without explanation", _details(status))
    error.code = code if isinstance(code, int) and 400 <= code < 600 else 400
    error.reason = str(status.get("reason") or "")
    return error


def _details(status: Mapping[str, Any]) -> errors.Details | None:
    """Parse the details of a webhook's Status, or return None if they are malformed."""
    try:
        return from_status(from_json({"details": status.get("details")}, Status, unknown=[])).details
    except DecodeError:
        return None


def connect_request(
    kind: Kind, namespace: str, name: str, subresource: str, user: User, options: dict[str, JSON]
) -> Request:
    """The admission request for opening a stream, such as an exec, with the client's ``options``."""
    options_kind, fields = STREAM_OPTIONS.get(subresource, (f"{kind.kind}ProxyOptions", ("path",)))
    body = {"kind": options_kind, "apiVersion": "v1", **{key: options[key] for key in fields if options.get(key)}}
    return Request("connect", kind, namespace, name, user, subresource=subresource, body=body)
