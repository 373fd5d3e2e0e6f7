"""``ctl taint``: sets and removes taints of nodes."""

from collections.abc import Sequence
from typing import Any

from knarr.control.api.kinds import by_name
from knarr.control.client import Client
from knarr.ctl.client.command import cluster_command, dry_run, output
from knarr.ctl.client.context import Context
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.kubectl.common.update_retry import update
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.flags import implied_validation
from knarr.protos.k8s import core_v1_pb2 as core

EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")


def parse_taint(word: str) -> tuple[core.Taint, bool]:
    """Parse ``KEY[=VALUE]:EFFECT`` or ``KEY[:EFFECT]-``. Return the taint and whether to remove it."""
    removes = word.endswith("-")
    label, colon, effect = word.removesuffix("-").partition(":")
    key, _, value = label.partition("=")
    if not key or ((colon or not removes) and effect not in EFFECTS):
        raise CtlError(
            f'"{word}" is not of the form KEY[=VALUE]:EFFECT or KEY[:EFFECT]-; effects are {", ".join(EFFECTS)}'
        )
    return core.Taint(key=key, value=value, effect=effect), removes


def apply_taints(node: core.Node, changes: Sequence[tuple[core.Taint, bool]], overwrite: bool) -> str:
    """Change the node's taints in place, and return "tainted", "untainted" or "modified". Raises CtlError."""
    present = {(existing.key, existing.effect): existing for existing in node.spec.taints}
    outcomes = set()
    for taint, removes in changes:
        same = [key for key in present if key[0] == taint.key and taint.effect in ("", key[1])]
        if removes and not same:
            name = f"{taint.key}:{taint.effect}" if taint.effect else taint.key
            raise CtlError(f'taint "{name}" not found')
        if same and not removes and not overwrite:
            name = node.metadata.name
            raise CtlError(f"node {name} already has {taint.key} taint(s) with same effect(s) and --overwrite is false")
        for key in same:
            del present[key]
        if not removes:
            present[taint.key, taint.effect] = taint
        if removes:
            outcomes.add("untainted")
        else:
            outcomes.add("modified" if same else "tainted")
    added = {(taint.key, taint.effect): taint for taint, removes in changes if not removes}
    keys = [key for key in added | present if key in present]  # new taints come first, as with kubectl
    taints = [core.Taint.FromString(present[key].SerializeToString()) for key in keys]
    del node.spec.taints[:]
    node.spec.taints.extend(taints)
    return outcomes.pop() if len(outcomes) == 1 else "modified"


@cluster_command()
@dry_run
@output()
@implied_validation
async def taint(
    context: Context,
    client: Client,
    dry_run: str,
    output_format: str,
    validate: str | None,
    words: Sequence[str] = cli.argument(nargs=-1, required=True, metavar="nodes NAME... KEY=VALUE:EFFECT... KEY-..."),
    selector: str = cli.option("-l", "--selector", default="", metavar="LABELS", help="Label selector of the nodes."),
    everything: bool = cli.option("--all", help="Select all nodes."),
    overwrite: bool = cli.option("--overwrite", help="Overwrite existing taints."),
) -> None:
    """Add or remove node taints: 'ctl taint nodes a gpu=yes:NoSchedule', 'ctl taint nodes a gpu-'."""
    kind = by_name("nodes")
    if words[0] not in (kind.plural, kind.singular, *kind.short_names):
        raise CtlError(f"invalid resource type {words[0]}, only node types are supported")
    first = next((at for at, word in enumerate(words) if ":" in word or word.endswith("-")), len(words))
    names = list(words[1:first])
    changes = [parse_taint(word) for word in words[first:]]
    if not changes:
        raise CtlError("at least one taint update is required: KEY=VALUE:EFFECT sets, KEY- removes")
    added = {(taint.key, effect) for taint, removes in changes if not removes for effect in (taint.effect, "")}
    if both := [taint.key for taint, removes in changes if removes and (taint.key, taint.effect) in added]:
        raise CtlError(f'cannot both set and remove the taint "{both[0]}" in the same command')
    if bool(names) == bool(selector or everything):
        raise CtlError("specify node names, or use -l or --all")
    if selector and everything:
        raise CtlError("--selector cannot be used with --all")
    if not names:
        names = [node.metadata.name for node in (await client.list(core.Node, label_selector=selector)).items]
    done = ""

    def edit(node: core.Node) -> None:
        nonlocal done
        done = apply_taints(node, changes, overwrite)

    async def update_node(name: str) -> tuple[Any, str]:
        node, _ = await update(client, kind, name, "", edit, dry_run)
        return node, done

    await write_each(names, update_node, output_format, dry_run)
