"""Identifies an object in requests for its history or its explanation."""

from collections.abc import Sequence

from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.resources import one_object
from knarr.protos.knarr import insight_pb2 as pb


def reference(context: Context, words: Sequence[str]) -> pb.ObjectRef:
    """Parse ``TYPE/NAME`` or ``TYPE NAME`` into an object reference. Raises CtlError."""
    kind, name = one_object(words)
    namespace = context.current_namespace() if kind.namespaced else ""
    return pb.ObjectRef(api_version=kind.api_version, kind=kind.kind, namespace=namespace, name=name)
