"""Applies the labels and taints from ``--node-spec`` to the nodes.

This needs admin credentials, because a kubelet may not change its own taints or role labels. An annotation records what
was last applied, so that a new spec can replace the old values and keep the user's other changes.
"""

from collections.abc import Sequence

from knarr.control.api import errors
from knarr.control.client import Client
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.node_specs import NodeSpec, spec_of
from knarr.protos.k8s import core_v1_pb2 as core

APPLIED = "knarr.io/node-spec"


def update_marks(node: core.Node, spec: NodeSpec) -> bool:
    """Replace the labels and taints that were last applied to ``node``. Returns whether it has changed."""
    applied = node.metadata.annotations.get(APPLIED, "")
    if applied == spec.marks_text:
        return False
    try:
        before = spec_of([applied], 1)
    except ValueError:  # a user has edited the annotation
        before = NodeSpec()
    for key in before.labels:
        node.metadata.labels.pop(key, None)
    node.metadata.labels.update(spec.labels)
    for taint in [taint for taint in node.spec.taints if (taint.key, taint.effect) in before.taints | spec.taints]:
        node.spec.taints.remove(taint)
    for (key, effect), value in spec.taints.items():
        node.spec.taints.add(key=key, value=value or None, effect=effect)
    node.metadata.annotations[APPLIED] = spec.marks_text
    if not spec.marks_text:
        del node.metadata.annotations[APPLIED]
    return True


async def mark_nodes(client: Client, names: Sequence[str], texts: Sequence[str]) -> None:
    """Apply the labels and taints in the ``--node-spec`` values ``texts`` to the nodes. Raises LocalClusterError."""
    for number, name in enumerate(names, 1):
        try:
            await _mark(client, name, spec_of(texts, number))
        except errors.ApiError as err:
            raise LocalClusterError(f"cannot set the labels and taints of node {name}: {err}") from err


async def _mark(client: Client, name: str, spec: NodeSpec) -> None:
    while update_marks(node := await client.get(core.Node, name), spec):
        try:
            await client.update(node)
            return
        except errors.Conflict:  # its kubelet has reported in the meantime
            continue
