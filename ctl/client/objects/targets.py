"""Finds the objects of a command: by name, file, labels, or all of a kind.

Manifests, kustomize and selectors are imported where they are used, so that a command for named objects starts faster.
"""

from collections.abc import Sequence
from typing import NamedTuple, TypedDict

from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_message
from knarr.control.client import Client
from knarr.control.commands.listing import list_all
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.resources import Request, apply_namespace, parse_requests
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.flags import refuse_with, selection, warn_ignored
lazy from knarr.control.api.formats.selectors import parse_labels
lazy from knarr.ctl.client.objects.manifests import read_manifests

__all__ = ["Target", "find_targets", "requests_of", "selection"]


class Target(NamedTuple):
    """A reference to an object that may or may not exist. ``namespace`` is empty for cluster-scoped kinds."""

    kind: Kind
    name: str
    namespace: str


class Selection(TypedDict, total=False):
    """The options that select objects, as :func:`find_targets` takes them."""

    files: Sequence[str]
    recursive: bool
    selector: str
    field_selector: str
    everything: bool
    all_namespaces: bool


async def find_targets(
    context: Context,
    client: Client,
    words: Sequence[str],
    files: Sequence[str] = (),
    recursive: bool = False,
    selector: str = "",
    field_selector: str = "",
    everything: bool = False,
    all_namespaces: bool = False,
    by_file_labels: bool = False,
) -> list[Target]:
    """Return the objects that a command's arguments and selection flags refer to. Raises CtlError or ApiError.

    With ``files``, the selector matches the live objects' labels. If ``by_file_labels`` is set, it matches the labels
    in the files instead, as in ``kubectl delete`` and ``kubectl scale``.
    """
    if everything:
        refuse_with("--all", {"--selector": selector, "--field-selector": field_selector})
    if files:
        refuse_with("-f or -k", {"--field-selector": field_selector, "--all-namespaces": all_namespaces})
        warn_ignored("with -f or -k", {"--all": everything})
        requests = requests_of(context, words, files, recursive, selector if by_file_labels else "")
        named = [Target(request.kind, request.names[0], request.namespace) for request in requests]
        return await _filter_by_labels(client, named, selector) if selector and not by_file_labels else named
    targets: list[Target] = []
    for request in requests_of(context, words, files, recursive):
        namespace = request.within("" if all_namespaces else context.current_namespace())
        if request.names:
            if selector or field_selector:
                raise CtlError("name cannot be provided when a selector is specified")
            warn_ignored("with a name", {"--all": everything})
            if all_namespaces and request.kind.namespaced:
                raise CtlError("a resource cannot be retrieved by name across all namespaces")
            targets += [Target(request.kind, name, namespace) for name in request.names]
        elif selector or field_selector or everything:
            objects = await list_all(client, request.kind, namespace, selector, field_selector)
            targets += [Target(request.kind, obj.metadata.name, obj.metadata.namespace) for obj in objects]
        else:
            raise CtlError("resource(s) were provided, but no name was specified: add names, or use -l or --all")
    return targets


def requests_of(
    context: Context, words: Sequence[str], files: Sequence[str], recursive: bool, selector: str = ""
) -> list[Request]:
    """Return the objects requested by the arguments ``words`` or by the manifests in ``files``.

    Raises CtlError unless exactly one of the two is given. ``selector`` filters the manifests by label.
    """
    if not files:
        return parse_requests(words)
    if words:
        raise CtlError(
            "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well"
        )
    namespace = context.current_namespace()
    explicit = context.namespace is not None
    objects = [
        apply_namespace(manifest.obj, namespace, explicit)
        for manifest in read_manifests(files, recursive, selector=selector)
    ]
    return [Request(by_message(obj), (obj.metadata.name,), obj.metadata.namespace) for obj in objects]


async def _filter_by_labels(client: Client, targets: Sequence[Target], selector: str) -> list[Target]:
    """Return the targets whose live labels match ``selector``. Raises NotFound if a target does not exist."""
    labels = parse_labels(selector)
    return [
        target
        for target in targets
        if labels.matches((await client.get(target.kind.message, target.name, target.namespace)).metadata.labels)
    ]
