"""Finds the objects of a command: by name, file, labels, or all of a kind."""

from collections.abc import Sequence
from dataclasses import dataclass

from control.answers.listing import list_all
from control.api.kind import Kind
from control.client import Client
from ctl.connecting.context import Context
from ctl.errors import CtlError
from ctl.objects.manifests import requests_of
from ctl.parsing.flags import selection

__all__ = ["Target", "find_targets", "selection"]


@dataclass(frozen=True)
class Target:
    """One object, which may not exist. ``namespace`` is "" for kinds without namespaces."""

    kind: Kind
    name: str
    namespace: str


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
) -> list[Target]:
    """The objects that ``words`` and the options of :func:`selection` select. Raises CtlError, ApiError."""
    targets: list[Target] = []
    for request in requests_of(context, words, files, recursive):
        namespace = request.within("" if all_namespaces else context.current_namespace())
        if request.names:
            if selector or field_selector or everything:
                raise CtlError("name cannot be provided when a selector is specified")
            targets += [Target(request.kind, name, namespace) for name in request.names]
        elif selector or field_selector or everything:
            listed = await list_all(client, request.kind, namespace, selector, field_selector)
            targets += [Target(request.kind, obj.metadata.name, obj.metadata.namespace) for obj in listed]
        else:
            raise CtlError("resource(s) were provided, but no name was specified: name objects, or use -l or --all")
    return targets
