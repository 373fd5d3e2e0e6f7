"""Run the admission steps in the same order as kube-apiserver.

| step | create, update and patch | delete |
| --- | --- | --- |
| 1 | ``receive``: field ownership and defaults | preconditions |
| 2 | mutating hooks, and the ServiceAccount of a new pod | all hooks |
| 3 | mutating policies and webhooks | mutating webhooks |
| 4 | ``prepare``: resourceVersion check, generated name, server-owned fields | |
| 5 | checking hooks, then validation, limit ranges and Pod Security | |
| 6 | validating policies and webhooks | validating policies and webhooks |
| 7 | quotas | |

If step 3 changes the object, step 2 is repeated, and so are the policies and webhooks that request reinvocation. In
this order, a mutating webhook sees what the client sent, and cannot set fields that a client could not set. The
``objects`` package implements steps 1, 4 and 7, and the validation.

Source: apiserver, endpoints/handlers and registry/generic/registry/store.go.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, Protocol

from knarr.concurrency.cpu_budget import check_size
from knarr.concurrency.offload import compute, edit
from knarr.control.api import meta
from knarr.control.api.admission.normalization import normalize
from knarr.control.api.fieldmanager import managedfields
from knarr.control.api.meta import ApiObject
from knarr.control.api.support.check import Finding
from knarr.control.apiserver.admission import admission, plugins, policies, warnings
from knarr.control.apiserver.admission.podsecurity import check_security
from knarr.control.apiserver.admission.webhooks import MUTATING, VALIDATING, Webhooks
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.preconditions import NOTHING, Basis
from knarr.protos.k8s.core_v1_pb2 import Pod

DYNAMIC_ADMISSION_KINDS = (MUTATING, VALIDATING, *policies.MUTATING, *policies.VALIDATING)
Step = Callable[[Any], None]
"""A function that changes an object in place."""


class Steps(NamedTuple):
    """The functions that edit an object. ``receive`` runs before mutating admission, and ``prepare`` after it."""

    receive: Sequence[Step]
    prepare: Sequence[Step]


class Write(Protocol):
    """The interface of a create or update operation, which ``objects/writes.py`` implements."""

    request: Request

    def steps(self) -> Steps: ...
    def steps_around_webhooks(self) -> Steps: ...


class AdmissionChain:
    """Runs the enabled admission plugins. ``assign_account`` implements the ServiceAccount plugin."""

    def __init__(self, feed: Feed, enabled: Collection[str], assign_account: Callable[[Pod], Awaitable[Basis]]) -> None:
        self._feed = feed
        self.enabled = enabled
        self._assign_account = assign_account
        self.webhooks = Webhooks(feed, enabled)
        self.disabled_gates: frozenset[str] = frozenset()
        """The disabled feature gates, whose fields are dropped from objects. Empty in a normal knarr cluster."""

    async def mutate(self, write: Write) -> Basis:
        """Run mutating admission on the object being written, and then the built-in checks. Raises ApiError."""
        request = write.request
        normalizing = partial(self._normalize, request)
        checking = partial(self._run_hooks, admission.CHECKING_HOOKS, request)
        if not self._calls_webhooks(request):
            receive, prepare = write.steps()
            return await self._mutate_built_in(request, receive, (normalizing, *prepare, checking))
        receive, prepare = write.steps_around_webhooks()
        basis = await self._mutate_built_in(request, receive)
        received = await compute(meta.copy_of, request.obj)

        async def readmit() -> None:
            nonlocal basis
            basis |= await self._mutate_built_in(request, (partial(_restore_invalid_entries, received),))

        await self.webhooks.mutate(request, readmit)
        await _edit(request.obj, normalizing, *prepare, checking)
        return basis

    async def _mutate_built_in(self, request: Request, before: Sequence[Step], after: Sequence[Step] = ()) -> Basis:
        """Run the ``before`` steps, the built-in mutating hooks, and then the ``after`` steps."""
        # Each call of _edit copies the object, so the steps are combined into as few calls as possible.
        mutating = partial(self._run_hooks, admission.MUTATING_HOOKS, request)
        if request.verb != "create" or request.kind.native != "Pod" or plugins.SERVICE_ACCOUNT not in self.enabled:
            await _edit(request.obj, *before, mutating, *after)
            return NOTHING
        await _edit(request.obj, *before, mutating)
        basis = await self._assign_account(request.obj)
        if after:
            await _edit(request.obj, *after)
        return basis

    async def validate(self, request: Request) -> list[Finding]:
        """Check limit ranges and Pod Security, then run the validating policies and webhooks.

        Return the unsupported settings that the request adds. Raises ApiError.
        """
        findings = await compute(self.check, request)
        if self._calls_webhooks(request):
            await self.webhooks.validate(request)
        return findings

    def _calls_webhooks(self, request: Request) -> bool:
        return not request.is_reviewed and has_webhooks_or_policies(self._feed)

    def _normalize(self, request: Request, obj: Any) -> None:
        if request.kind.custom:
            return
        old: Any = request.old
        if request.subresource in ("", "resize", "ephemeralcontainers"):
            normalize(obj, old, self.disabled_gates)
        elif request.subresource == "status" and self.disabled_gates:
            normalize(obj.status, old.status, self.disabled_gates)

    def _run_hooks(self, hooks: tuple[tuple[str, admission.Hook], ...], request: Request, obj: ApiObject) -> None:
        name = request.name if request.old is not None else obj.metadata.name or obj.metadata.generateName
        admission.run_hooks(hooks, self.enabled, replace(request, name=name, obj=obj), self._feed)

    def check(self, request: Request) -> list[Finding]:
        """Collect the warnings about a valid object, and enforce LimitRanges and Pod Security. Raises ApiError.

        Return the settings that the request adds and that knarr does not support.
        """
        check_size(request.obj)
        request.check_old_size()
        findings = []
        if request.subresource in ("", "ephemeralcontainers"):
            reports_unsupported = plugins.UNSUPPORTED_SETTINGS in self.enabled
            findings = warnings.check_and_warn(request.kind, request.obj, request.old, reports_unsupported)
            if reports_unsupported:
                for warning in admission.ingress_warnings(request, self._feed):
                    warnings.add(warning)
        if (request.verb == "create" or request.subresource == "resize") and plugins.LIMIT_RANGER in self.enabled:
            admission.check_limits(request.kind, request.obj, self._feed)
        if plugins.POD_SECURITY in self.enabled:
            check_security(request, self._feed)
        return findings

    def check_deletion(self, request: Request) -> None:
        """Run all hooks for a deletion. Raises ApiError."""
        admission.run_hooks((*admission.MUTATING_HOOKS, *admission.CHECKING_HOOKS), self.enabled, request, self._feed)

    async def review(self, request: Request) -> None:
        """Run only the policies and webhooks, for a request that does not store an object. Raises ApiError."""
        await self.webhooks.mutate(request)
        await self.webhooks.validate(request)


def has_webhooks_or_policies(feed: Feed) -> bool:
    """Whether any admission webhook or policy is configured."""
    return any(len(feed.cache(configuration)) for configuration in DYNAMIC_ADMISSION_KINDS)


async def _edit(obj: ApiObject, *steps: Step) -> None:
    def run(new: ApiObject) -> None:
        for step in steps:
            step(new)

    await edit(obj, run)


def _restore_invalid_entries(before: ApiObject, new: ApiObject) -> None:
    error = managedfields.find_error(new)
    if error:
        warnings.add(f"mutating admission left invalid metadata.managedFields, which were restored: {error}")
    managedfields.write(new, managedfields.read(before if error else new))
