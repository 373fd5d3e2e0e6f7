"""Finds completions for the values of options and for the arguments of commands.

Only running servers are queried, with a short timeout: pressing TAB must not block or start anything.
"""

import os
lazy import io
lazy from contextlib import redirect_stdout
lazy from pathlib import Path

from knarr.ctl.lib.parsing.cli import PATH, Choice, Group
lazy from knarr.control.api.kinds import KINDS
lazy from knarr.control.client import Client
lazy from knarr.control.client.kubeconfig import entries
lazy from knarr.ctl.client.config_source import UnusableContext, source_of
lazy from knarr.ctl.client.context import Context
lazy from knarr.ctl.client.objects.discovery import KindDiscovery
lazy from knarr.ctl.client.objects.pods import container_names
lazy from knarr.ctl.client.objects.resources import resolve_kind
lazy from knarr.ctl.lib.parsing.parser import read
lazy from knarr.rpc.blocking_client import run_blocking

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from knarr.ctl.completion.cursor import Candidate, Cursor

    Source = Callable[[Cursor], Iterable[Candidate]]

REQUEST_TIMEOUT_S = 2.0
"""The timeout of requests to a server."""

SCALABLE = "deployments replicasets replicationcontrollers statefulsets"
ROLLOUT_KINDS = "deployments daemonsets statefulsets"
EXPOSABLE = "deployments replicasets replicationcontrollers pods services"
TEMPLATES = "cronjobs daemonsets deployments jobs pods replicasets replicationcontrollers statefulsets"


def value_candidates(cursor: Cursor) -> Iterable[Candidate]:
    """Return the candidates, each with its description. May raise any exception."""
    if cursor.option is not None:
        return _complete_option(cursor)
    for length in range(len(cursor.path), 0, -1):
        if source := ARGUMENTS.get(" ".join(cursor.path[:length])):
            return source(cursor)
    if cursor.command is None:
        return [(":files", "")]
    return _complete_type(
        next((parameter for parameter in cursor.command.parameters if parameter.kind == "argument"), None)
    )


# --- options -------------------------------------------------------------------------------------------------------


def _complete_option(cursor: Cursor) -> Iterable[Candidate]:
    option = cursor.option
    assert option is not None
    text = str(option.attributes.get("help") or "")
    metavar = str(option.attributes.get("metavar") or "")
    for name in option.names:
        if source := OPTIONS.get(name):
            return source(cursor)
    if text.startswith("One of: "):
        formats = text.removeprefix("One of: ").rstrip(".").split("|")
        return [(form[: form.find("=") + 1] or form, "") for form in formats]
    if any(word in metavar for word in ("FILE", "PATH", "DIR")) or any("file" in name for name in option.names):
        return [(":dirs" if metavar == "DIR" else ":files", "")]
    return _complete_type(option)


def _complete_type(parameter: object) -> Iterable[Candidate]:
    kind = getattr(parameter, "attributes", {}).get("type")
    if kind is PATH:
        return [(":files", "")]
    return [(choice, "") for choice in kind.choices] if isinstance(kind, Choice) else []


# --- objects of the cluster ----------------------------------------------------------------------------------------


def context_of(cursor: Cursor) -> Context:
    """Build a command context from the global options typed so far."""
    options = {name: texts[-1] for name, texts in cursor.given.items()}
    state_dir = options.get("state_dir") or os.environ.get("KNARR_STATE_DIR")
    config = options.get("config")
    return Context(
        config=Path(config).expanduser() if config else None,
        state_dir=Path(state_dir).expanduser() if state_dir else None,
        context_name=options.get("context_name"),
        server=options.get("server"),
        namespace=options.get("namespace"),
        runtime_flag=options.get("runtime_flag"),
    )


def _objects(cursor: Cursor, word: str, everywhere: bool = False) -> list[object]:
    """All objects of a kind in the selected namespace."""
    context = context_of(cursor)
    target = context.target()

    async def ask() -> list[object]:
        async with Client(target.server, target.tls, REQUEST_TIMEOUT_S, blocking=True, login=target.login) as client:
            namespace = target.namespace if kind.namespaced and not everywhere else ""
            return list((await client.list(kind.message, namespace)).items)

    with KindDiscovery(context):
        kind = resolve_kind(word)
        return run_blocking(ask())


def object_names(kind: str) -> Source:
    """Complete the names of all objects of a kind, except those already typed."""

    def source(cursor: Cursor) -> Iterator[Candidate]:
        for obj in _objects(cursor, kind):
            if (name := obj.metadata.name) not in cursor.arguments:  # type: ignore[attr-defined]
                yield name, ""

    return source


def _kinds(cursor: Cursor, allowed: str = "") -> Iterator[Candidate]:
    before, comma, word = cursor.word.rpartition(",")
    plurals = allowed.split()
    kinds = [kind for kind in KINDS if not plurals or kind.plural in plurals]
    for kind in kinds:
        yield f"{before}{comma}{kind.plural}", kind.api_version
    if word:
        for kind in kinds:
            for name in (kind.singular, *kind.short_names):
                if name.startswith(word) and not kind.plural.startswith(word):
                    yield f"{before}{comma}{name}", kind.api_version
    if word and not plurals and not any(kind.plural.startswith(word) for kind in kinds):
        for crd in _objects(cursor, "customresourcedefinitions"):
            yield f"{before}{comma}{crd.metadata.name}", ""  # type: ignore[attr-defined]


def objects(allowed: str = "") -> Source:
    """Return a completer for ``TYPE NAME`` and ``TYPE/NAME``. If given, ``allowed`` limits the resource types."""

    def source(cursor: Cursor) -> Iterator[Candidate]:
        kind, slash, _ = cursor.word.partition("/")
        if slash:
            yield from ((f"{kind}/{name}", description) for name, description in object_names(kind)(cursor))
        elif not cursor.arguments:
            yield from _kinds(cursor, allowed)
        elif "/" not in cursor.arguments[0]:
            yield from object_names(cursor.arguments[0])(cursor)
        else:
            yield from ((f"{name}/", description) for name, description in _kinds(cursor, allowed))

    return source


def pods(cursor: Cursor) -> Iterator[Candidate]:
    """Complete a pod name or a ``TYPE/NAME``. For ``ctl logs``, complete the second argument as a container name."""
    if cursor.arguments:
        yield from containers(cursor) if cursor.path == ("logs",) else ()
    elif "/" in cursor.word:
        yield from objects()(cursor)
    else:
        yield from object_names("pods")(cursor)
        if cursor.word:
            yield from ((f"{name}/", description) for name, description in _kinds(cursor, EXPOSABLE))


def containers(cursor: Cursor) -> Iterator[Candidate]:
    """Complete the container names of the pod on the command line, or of all pods if no pod matches."""
    word = (cursor.arguments or [""])[-1 if cursor.path[0] == "set" else 0].removeprefix("pods/").removeprefix("pod/")
    pods = _objects(cursor, "pods")
    matching = [pod for pod in pods if pod.metadata.name == word] or pods  # type: ignore[attr-defined]
    for pod in matching:
        yield from ((name, "") for name in container_names(pod))  # type: ignore[arg-type]


def copy_paths(cursor: Cursor) -> Iterator[Candidate]:
    """Complete ``POD:`` or a local path."""
    if ":" not in cursor.word:
        if "/" not in cursor.word:
            yield from ((f"{name}:", description) for name, description in object_names("pods")(cursor))
        yield ":files", ""


def accounts(cursor: Cursor) -> Iterator[Candidate]:
    """Complete ``NAMESPACE:NAME`` of service accounts."""
    for account in _objects(cursor, "serviceaccounts", everywhere=True):
        yield f"{account.metadata.namespace}:{account.metadata.name}", ""  # type: ignore[attr-defined]


def section(name: str) -> Source:
    """Complete the names in one section of the config: contexts, clusters or users."""

    def source(cursor: Cursor) -> Iterator[Candidate]:
        try:
            config = source_of(context_of(cursor)).config
        except UnusableContext as err:
            config = err.source.config
        yield from ((key, str(entry.get("cluster", ""))) for key, entry in entries(config, name).items())

    return source


# --- the node ------------------------------------------------------------------------------------------------------


def _capture_output(cursor: Cursor, *words: str) -> list[str]:
    """Run a ctl command, and split its output into words. Returns an empty list rather than start a stopped runtime."""
    context = context_of(cursor)
    endpoint = context.runtime_endpoint
    if not Path(endpoint.removeprefix("unix://")).exists():
        return []
    with redirect_stdout(io.StringIO()) as text:
        flags = [f"--runtime-endpoint={endpoint}", f"--state-dir={context.layout.state_dir}"]
        command, context, values = read(cursor.root, [*flags, *words], Context)
        command.run(context, **values)
    return text.getvalue().split()


def images(cursor: Cursor) -> Iterator[Candidate]:
    """Complete the names of the images on the node."""
    arguments = [parameter for parameter in cursor.command.parameters if parameter.kind == "argument"]
    if cursor.option is not None or not cursor.arguments or any(first.is_many for first in arguments[:1]):
        for name in _capture_output(cursor, "image", "ls", "--format", "{{.Repository}}:{{.Tag}}"):
            if "<none>" not in name:
                yield name, ""


def node_containers(*flags: str) -> Source:
    """Return a completer for the container names that ``ctl container ps`` lists with ``flags``."""

    def source(cursor: Cursor) -> Iterator[Candidate]:
        if not cursor.arguments or any(parameter.name == "names" for parameter in cursor.command.parameters):
            for name in _capture_output(cursor, "container", "ps", *flags, "--format", "{{.Names}}"):
                if name not in cursor.arguments:
                    yield name, ""

    return source


def node_objects(kind: str) -> Source:
    """Complete the networks or the volumes of ``ctl container``."""
    return lambda cursor: [
        (name, "") for name in _capture_output(cursor, "container", kind, "ls", "--format", "{{.Name}}")
    ]


def _commands(cursor: Cursor) -> Iterator[Candidate]:
    """Complete names of commands, for ``ctl help``."""
    command: object = cursor.root
    for word in cursor.arguments:
        command = command.find(word) if isinstance(command, Group) else None
    if isinstance(command, Group):
        yield from ((name, "") for name in command.commands if not name.startswith("_"))


def _no_candidates(cursor: Cursor) -> Iterable[Candidate]:
    return ()


def _files(cursor: Cursor) -> Iterable[Candidate]:
    return [(":files", "")]


def _directories(cursor: Cursor) -> Iterable[Candidate]:
    return [(":dirs", "")]


RUNNING_CONTAINERS = node_containers()
ALL_CONTAINERS = node_containers("-a")

ARGUMENTS: dict[str, Source] = {
    **dict.fromkeys(("get", "describe", "delete", "edit", "patch", "label", "annotate", "wait"), objects()),
    **dict.fromkeys(("why", "url", "history", "tree", "trace", "diff", "undo"), objects()),
    "scale": objects(SCALABLE),
    "autoscale": objects(SCALABLE),
    "rollout": objects(ROLLOUT_KINDS),
    "expose": objects(EXPOSABLE),
    "set": objects(TEMPLATES),
    "explain": _kinds,
    **dict.fromkeys(("logs", "exec", "attach", "port-forward", "debug"), pods),
    "cp": copy_paths,
    **dict.fromkeys(("cordon", "uncordon", "drain", "top nodes"), object_names("nodes")),
    "taint": objects("nodes"),
    "top pods": object_names("pods"),
    "create token": object_names("serviceaccounts"),
    "create": _no_candidates,
    "run": _no_candidates,
    "config add-user": _no_candidates,
    **dict.fromkeys(("config set", "config unset"), _no_candidates),
    **dict.fromkeys(("config set-cluster", "config delete-cluster"), section("clusters")),
    **dict.fromkeys(("config set-credentials", "config delete-user"), section("users")),
    "config": section("contexts"),
    "help": _commands,
    "image build": _directories,
    "image load": _files,
    **dict.fromkeys(("image login", "image logout", "image pull", "image from-host"), _no_candidates),
    "image": images,
    **dict.fromkeys(("container create", "container run"), images),
    **dict.fromkeys(("container start", "container rm", "container inspect", "container logs"), ALL_CONTAINERS),
    **dict.fromkeys(("container rename", "container diff", "container wait", "container cp"), ALL_CONTAINERS),
    **{f"container {kind}": node_objects(kind) for kind in ("network", "volume")},
    **dict.fromkeys(("container network create", "container volume create", "container system"), _no_candidates),
    "container": RUNNING_CONTAINERS,
    "store": _no_candidates,
    "store snapshot": _files,
    "cri": _no_candidates,
}
"""Maps each command to the function that completes its arguments. Subcommands default to their group's entry."""

OPTIONS: dict[str, Source] = {
    "--namespace": object_names("namespaces"),
    "--context": section("contexts"),
    "--cluster": section("clusters"),
    "--user": section("users"),
    "--container": containers,
    "--target": _no_candidates,
    "--image": images,
    **dict.fromkeys(("--volumes-from", "--link"), ALL_CONTAINERS),
    "--network": lambda cursor: [
        *(node_objects("network")(cursor) or [("bridge", ""), ("host", ""), ("none", "")]),
        ("container:", ""),
    ],
    "--clusterrole": object_names("clusterroles"),
    "--role": object_names("roles"),
    "--serviceaccount": accounts,
    "--resource": _kinds,
}
"""Maps an option name to the function that completes its value."""
