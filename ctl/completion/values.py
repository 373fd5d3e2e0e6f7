"""Finds completions for the values of options and for the arguments of commands.

It only asks servers that are running, with a short timeout: pressing TAB must not block or start anything.
"""

from __future__ import annotations

import os

from ctl.parsing.cli import PATH, Choice

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from ctl.completion.line import Offer, Spot
    from ctl.connecting.context import Context

    Source = Callable[[Spot], Iterable[Offer]]

PATIENCE_S = 2.0
"""The timeout of requests to a server."""

SCALABLE = "deployments replicasets replicationcontrollers statefulsets"
ROLLED = "deployments daemonsets statefulsets"
EXPOSED = "deployments replicasets replicationcontrollers pods services"
TEMPLATES = "cronjobs daemonsets deployments jobs pods replicasets replicationcontrollers statefulsets"


def offers(spot: Spot) -> Iterable[Offer]:
    """Possible words, each with its description. May raise any exception."""
    if spot.option is not None:
        return _of_option(spot)
    for length in range(len(spot.path), 0, -1):
        if source := ARGUMENTS.get(" ".join(spot.path[:length])):
            return source(spot)
    if spot.command is None:
        return [(":files", "")]
    return _of_type(next((each for each in spot.command.parameters if each.kind == "argument"), None))


# --- options -------------------------------------------------------------------------------------------------------


def _of_option(spot: Spot) -> Iterable[Offer]:
    option = spot.option
    assert option is not None
    text, metavar = str(option.attributes.get("help") or ""), str(option.attributes.get("metavar") or "")
    for name in option.names:
        if source := OPTIONS.get(name):
            return source(spot)
    if text.startswith("One of: "):
        formats = text.removeprefix("One of: ").rstrip(".").split("|")
        return [(each[: each.find("=") + 1] or each, "") for each in formats]
    if any(word in metavar for word in ("FILE", "PATH", "DIR")) or any("file" in name for name in option.names):
        return [(":dirs" if metavar == "DIR" else ":files", "")]
    return _of_type(option)


def _of_type(parameter: object) -> Iterable[Offer]:
    kind = getattr(parameter, "attributes", {}).get("type")
    if kind is PATH:
        return [(":files", "")]
    return [(each, "") for each in kind.choices] if isinstance(kind, Choice) else []


# --- objects of the cluster ----------------------------------------------------------------------------------------


def context_of(spot: Spot) -> Context:
    """The context with the global options that were typed so far."""
    from pathlib import Path

    from ctl.connecting.context import Context

    given = {name: texts[-1] for name, texts in spot.given.items()}
    state_dir, config = given.get("state_dir") or os.environ.get("KNARR_STATE_DIR"), given.get("config")
    return Context(
        config=Path(config).expanduser() if config else None,
        state_dir=Path(state_dir).expanduser() if state_dir else None,
        context_name=given.get("context_name"),
        server=given.get("server"),
        namespace=given.get("namespace"),
        runtime_flag=given.get("runtime_flag"),
    )


def _objects(spot: Spot, word: str, everywhere: bool = False) -> list[object]:
    """All objects of a kind in the selected namespace."""
    from control.client import Client
    from ctl.objects.learning import Learning
    from ctl.objects.resources import kind_named
    from knarr.rpc.calls import finish

    context = context_of(spot)
    target = context.target()

    async def ask() -> list[object]:
        async with Client(target.server, tls=target.tls, blocking=True, timeout_s=PATIENCE_S) as client:
            namespace = target.namespace if kind.namespaced and not everywhere else ""
            return list((await client.list(kind.message, namespace)).items)

    with Learning(context):
        kind = kind_named(word)
        return finish(ask())


def named(kind: str) -> Source:
    """The names of all objects of a kind, without those that were typed already."""

    def source(spot: Spot) -> Iterator[Offer]:
        for each in _objects(spot, kind):
            if (name := each.metadata.name) not in spot.arguments:  # type: ignore[attr-defined]
                yield name, ""

    return source


def _kinds(spot: Spot, allowed: str = "") -> Iterator[Offer]:
    from control.api.kinds import KINDS

    before, comma, word = spot.word.rpartition(",")
    wanted = allowed.split()
    kinds = [kind for kind in KINDS if not wanted or kind.plural in wanted]
    for kind in kinds:
        yield f"{before}{comma}{kind.plural}", kind.api_version
    for kind in kinds if word else ():
        for name in (kind.singular, *kind.short_names):
            if name.startswith(word) and not kind.plural.startswith(word):
                yield f"{before}{comma}{name}", kind.api_version
    if word and not wanted and not any(kind.plural.startswith(word) for kind in kinds):
        for each in _objects(spot, "customresourcedefinitions"):
            yield f"{before}{comma}{each.metadata.name}", ""  # type: ignore[attr-defined]


def objects(allowed: str = "") -> Source:
    """Complete ``TYPE`` and then names, or ``TYPE/NAME``. ``allowed``: the kinds that the command supports."""

    def source(spot: Spot) -> Iterator[Offer]:
        kind, slash, _ = spot.word.partition("/")
        if slash:
            yield from ((f"{kind}/{name}", about) for name, about in named(kind)(spot))
        elif not spot.arguments:
            yield from _kinds(spot, allowed)
        elif "/" not in spot.arguments[0]:
            yield from named(spot.arguments[0])(spot)
        else:
            yield from ((f"{name}/", about) for name, about in _kinds(spot, allowed))

    return source


def pods(spot: Spot) -> Iterator[Offer]:
    """Complete a pod, or ``TYPE/NAME`` of an object that has pods; then one of its containers."""
    if spot.arguments:
        yield from containers(spot) if spot.path == ("logs",) else ()
    elif "/" in spot.word:
        yield from objects()(spot)
    else:
        yield from named("pods")(spot)
        if spot.word:
            yield from ((f"{name}/", about) for name, about in _kinds(spot, EXPOSED))


def containers(spot: Spot) -> Iterator[Offer]:
    """The containers of the typed pod; those of all pods if there is none."""
    from ctl.objects.pods import container_names

    word = (spot.arguments or [""])[-1 if spot.path[0] == "set" else 0].removeprefix("pods/").removeprefix("pod/")
    pods = _objects(spot, "pods")
    mine = [each for each in pods if each.metadata.name == word] or pods  # type: ignore[attr-defined]
    for pod in mine:
        yield from ((name, "") for name in container_names(pod))  # type: ignore[arg-type]


def copied(spot: Spot) -> Iterator[Offer]:
    """Complete ``POD:`` or a local path."""
    if ":" not in spot.word:
        if "/" not in spot.word:
            yield from ((f"{name}:", about) for name, about in named("pods")(spot))
        yield ":files", ""


def accounts(spot: Spot) -> Iterator[Offer]:
    """Complete ``NAMESPACE:NAME`` of service accounts."""
    for each in _objects(spot, "serviceaccounts", everywhere=True):
        yield f"{each.metadata.namespace}:{each.metadata.name}", ""  # type: ignore[attr-defined]


def section(name: str) -> Source:
    """Complete the names in one section of the config: contexts, clusters or users."""

    def source(spot: Spot) -> Iterator[Offer]:
        from control.client.kubeconfig import entries
        from ctl.connecting.contexts import Foreign, source_of

        try:
            config = source_of(context_of(spot)).config
        except Foreign as err:
            config = err.source.config
        yield from ((each, str(said.get("cluster", ""))) for each, said in entries(config, name).items())

    return source


# --- the node ------------------------------------------------------------------------------------------------------


def _printed(spot: Spot, *words: str) -> list[str]:
    """The output of another command, as words. Empty if no runtime runs, because the command would start one."""
    import io
    from contextlib import redirect_stdout
    from pathlib import Path

    from ctl.connecting.context import Context
    from ctl.parsing.words import read

    context = context_of(spot)
    endpoint = context.runtime_endpoint
    if not Path(endpoint.removeprefix("unix://")).exists():
        return []
    with redirect_stdout(io.StringIO()) as text:
        place = [f"--runtime-endpoint={endpoint}", f"--state-dir={context.layout.state_dir}"]
        command, context, values = read(spot.root, [*place, *words], Context)
        command.run(context, **values)
    return text.getvalue().split()


def images(spot: Spot) -> Iterator[Offer]:
    """The images of the node, by name."""
    command = spot.command
    if spot.option is not None or not spot.arguments or any(each.is_many for each in command.parameters[:1]):
        for name in _printed(spot, "image", "ls", "--format", "{{.Repository}}:{{.Tag}}"):
            if "<none>" not in name:
                yield name, ""


def node_containers(*flags: str) -> Source:
    """Complete containers of ``ctl container``. ``flags`` are passed to its ``ps``."""

    def source(spot: Spot) -> Iterator[Offer]:
        if not spot.arguments or any(each.name == "names" for each in spot.command.parameters):
            for name in _printed(spot, "container", "ps", *flags, "--format", "{{.Names}}"):
                if name not in spot.arguments:
                    yield name, ""

    return source


def node_objects(kind: str) -> Source:
    """Complete the networks or the volumes of ``ctl container``."""
    return lambda spot: [(name, "") for name in _printed(spot, "container", kind, "ls", "--format", "{{.Name}}")]


def _commands(spot: Spot) -> Iterator[Offer]:
    """Complete names of commands, for ``ctl help``."""
    from ctl.parsing.cli import Group

    command: object = spot.root
    for word in spot.arguments:
        command = command.find(word) if isinstance(command, Group) else None
    if isinstance(command, Group):
        yield from ((name, "") for name in command.commands if not name.startswith("_"))


def _nothing(spot: Spot) -> Iterable[Offer]:
    return ()


def _files(spot: Spot) -> Iterable[Offer]:
    return [(":files", "")]


def _directories(spot: Spot) -> Iterable[Offer]:
    return [(":dirs", "")]


RUNNING, EVERY = node_containers(), node_containers("-a")

ARGUMENTS: dict[str, Source] = {
    **dict.fromkeys(("get", "describe", "delete", "edit", "patch", "label", "annotate", "wait"), objects()),
    **dict.fromkeys(("why", "url", "history", "tree", "trace", "diff", "undo"), objects()),
    "scale": objects(SCALABLE),
    "autoscale": objects(SCALABLE),
    "rollout": objects(ROLLED),
    "expose": objects(EXPOSED),
    "set": objects(TEMPLATES),
    "explain": _kinds,
    **dict.fromkeys(("logs", "exec", "attach", "port-forward", "debug"), pods),
    "cp": copied,
    **dict.fromkeys(("cordon", "uncordon", "drain", "top nodes"), named("nodes")),
    "taint": objects("nodes"),
    "top pods": named("pods"),
    "create token": named("serviceaccounts"),
    "create": _nothing,
    "run": _nothing,
    "config add-user": _nothing,
    **dict.fromkeys(("config set", "config unset"), _nothing),
    **dict.fromkeys(("config set-cluster", "config delete-cluster"), section("clusters")),
    **dict.fromkeys(("config set-credentials", "config delete-user"), section("users")),
    "config": section("contexts"),
    "help": _commands,
    "image build": _directories,
    "image load": _files,
    **dict.fromkeys(("image login", "image logout", "image pull", "image from-host"), _nothing),
    "image": images,
    **dict.fromkeys(("container create", "container run"), images),
    **dict.fromkeys(("container start", "container rm", "container inspect", "container logs"), EVERY),
    **dict.fromkeys(("container rename", "container diff", "container wait", "container cp"), EVERY),
    **{f"container {kind}": node_objects(kind) for kind in ("network", "volume")},
    **dict.fromkeys(("container network create", "container volume create", "container system"), _nothing),
    "container": RUNNING,
    "store": _nothing,
    "store snapshot": _files,
    "cri": _nothing,
}
"""The completion of arguments by command. An entry of a group is for all its commands without an entry of their own."""

OPTIONS: dict[str, Source] = {
    "--namespace": named("namespaces"),
    "--context": section("contexts"),
    "--cluster": section("clusters"),
    "--user": section("users"),
    "--container": containers,
    "--target": _nothing,
    "--image": images,
    **dict.fromkeys(("--volumes-from", "--link"), EVERY),
    "--network": lambda spot: [
        *(node_objects("network")(spot) or [("bridge", ""), ("host", ""), ("none", "")]),
        ("container:", ""),
    ],
    "--clusterrole": named("clusterroles"),
    "--role": named("roles"),
    "--serviceaccount": accounts,
    "--resource": _kinds,
}
"""The completion of values by option, for all commands."""
