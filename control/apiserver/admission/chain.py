"""The order of admission, which is kube-apiserver's.

| step | create, update and patch | delete |
| --- | --- | --- |
| 1 | ``receive``: field ownership and defaults | preconditions |
| 2 | mutating hooks, and the ServiceAccount of a new pod | all hooks |
| 3 | mutating policies and webhooks; after a change, step 2 and those that ask for it run again | the same, once |
| 4 | ``prepare``: resourceVersion check, generated name, server-owned fields | |
| 5 | checking hooks, then validation, limit ranges and Pod Security | |
| 6 | validating policies and webhooks | the same |
| 7 | quotas | |

So a mutating webhook sees what the client sent, and cannot set what a client could not. The writer has steps 1, 4, 7
and the validation. Source: apiserver, endpoints/handlers and registry/generic/registry/store.go.
"""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Any

from control.api import meta
from control.api.admission.normalization import normalize
from control.api.fieldmanager import managedfields
from control.api.meta import ApiObject
from control.api.support.check import Finding
from control.apiserver.admission import admission, plugins, warnings
from control.apiserver.admission.podsecurity import check_security
from control.apiserver.admission.webhooks import Webhooks
from control.apiserver.requests.request import Request
from control.apiserver.store.feed import Feed
from control.apiserver.store.preconditions import NOTHING, Basis
from knarr.concurrency.offload import compute, edit
from protos.k8s.core_v1_pb2 import Pod

Step = Callable[[Any], None]
"""Changes an object in place."""


class AdmissionChain:
    """The enabled admission plugins of a server. ``assign_account`` is the plugin ServiceAccount."""

    def __init__(self, feed: Feed, enabled: Collection[str], assign_account: Callable[[Pod], Awaitable[Basis]]) -> None:
        self._feed, self.enabled, self._assign_account = feed, enabled, assign_account
        self.webhooks = Webhooks(feed, enabled)
        self.disabled_gates: frozenset[str] = frozenset()
        """The feature gates whose fields are dropped. A cluster keeps and reports these fields instead."""

    async def mutate(self, request: Request, receive: Step, prepare: Step, is_dynamic: bool) -> Basis:
        """Run steps 1 to 4 and the checking hooks on ``request.obj``; step 3 only if ``is_dynamic``.

        Raises ApiError.
        """
        obj: Any = request.obj
        mutating = partial(self._run_hooks, admission.MUTATING_HOOKS, request)
        checking = partial(self._run_hooks, admission.CHECKING_HOOKS, request)
        normalizing = partial(self._normalize, request)
        is_new_pod = request.verb == "create" and request.kind.native == "Pod"
        needs_account = is_new_pod and plugins.SERVICE_ACCOUNT in self.enabled
        basis = NOTHING
        if not is_dynamic and not needs_account:
            await _edit(obj, receive, mutating, normalizing, prepare, checking)  # each edit copies the object
            return basis

        async def run_built_in(first: Step) -> None:
            nonlocal basis
            await _edit(obj, first, mutating)
            if needs_account:
                basis |= await self._assign_account(obj)

        await run_built_in(receive)
        if is_dynamic:
            restore = partial(_restore_invalid_entries, await compute(meta.copy_of, obj))
            await self.webhooks.mutate(request, lambda: run_built_in(restore))
        await _edit(obj, normalizing, prepare, checking)
        return basis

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
        """Collect the warnings about a valid object, and check the rules of its namespace. Raises ApiError.

        Returns the unsupported settings that the request adds.
        """
        findings = []
        if request.subresource in ("", "ephemeralcontainers"):
            reports_unsupported = plugins.UNSUPPORTED_SETTINGS in self.enabled
            findings = warnings.check_and_warn(request.kind, request.obj, request.old, reports_unsupported)
            if reports_unsupported and (warning := admission.ingress_class_warning(request, self._feed)):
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
        """Run steps 3 and 6 for a request whose object, if it has one, is not stored. Raises ApiError."""
        await self.webhooks.mutate(request)
        await self.webhooks.validate(request)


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
