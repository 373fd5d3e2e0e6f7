"""Adds the cluster to the user's kubeconfig during ``ctl up``, and removes it during ``ctl down --purge``.

As with minikube, the cluster becomes the current context. A plain ``ctl down`` keeps the entries, but leaves no
context selected. The changed files are listed in kubectl.json in the state directory. Each file is written with the
invoking user's permissions, so that ``sudo ctl up`` does not leave root-owned files in a home directory.
"""

import base64
import json
import os
import pwd
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from itertools import chain, count
from pathlib import Path

from knarr.control.client.config import read_config
from knarr.control.client.kubeconfig import EXTENSION, SECTIONS, entries, extension, mark_of, merge
from knarr.ctl.client.config_source import kubeconfig_env_files
from knarr.ctl.client.context import KUBECONFIG_VARIABLE
from knarr.ctl.client.kubeconfig import Config, change, put
from knarr.ctl.lib.console.details import shows_details
from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.sudo import caller
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.rpc.tls import TLS
from knarr.storage.files import replace_file
from knarr.storage.stored_records import from_stored

EMBEDDED = ("certificate-authority-data", "client-certificate-data", "client-key-data")


@dataclass(frozen=True)
class File:
    """A kubeconfig file with the cluster's entries, and the user whose permissions are needed to change it."""

    path: str
    uid: int


@dataclass(frozen=True)
class Record:
    """The kubeconfig options last given to ``ctl up`` and the files it changed, as stored in kubectl.json."""

    # is_told is false after --no-kubeconfig, and is_current is false after --keep-context.
    is_told: bool = True
    is_current: bool = True
    files: tuple[File, ...] = field(default=())


options = cli.options(
    cli.option(
        "--kubeconfig/--no-kubeconfig",
        default=None,
        envvar=KUBECONFIG_VARIABLE,
        help="Add the cluster to kubectl's config (default), or leave that file alone.",
    ),
    cli.option(
        "--keep-context/--switch-context",
        default=None,
        help="Keep kubectl's current context, or switch to this cluster's context (default).",
    ),
)
"""The flags of ``ctl up`` for kubectl's config."""


# --- the rules, pure -----------------------------------------------------------------------------------------------


def names_of(layout: Layout) -> list[str]:
    """Return candidate names for the cluster's kubeconfig entries, in order of preference.

    The default cluster is named ``knarr``. Other clusters are named after the last components of their state directory.
    """
    parts = layout.state_dir.absolute().parts[1:]
    return ["knarr"] if layout.is_default else ["-".join(("knarr", *parts[-length:])) for length in (1, 2)]


def free_name(names: Sequence[str], *configs: Config) -> str:
    """Return the first of ``names`` that is unused in ``configs``.

    If all are taken, append a number to the last name.
    """
    taken = {name for config in configs for section in SECTIONS for name in entries(config, section)}
    return next(name for name in chain(names, (f"{names[-1]}-{number}" for number in count(2))) if name not in taken)


def belongs_to(entry: Config, state_dir: str) -> bool:
    """Return whether knarr added this kubeconfig cluster, user or context for the cluster in ``state_dir``."""
    return mark_of(entry).get("state-dir") == state_dir


def own_name(config: Config, section: str, state_dir: str, user: str | None = None) -> str:
    """Return the name of the kubeconfig entry that knarr added for ``user`` (by default the admin), or ""."""
    own = ((name, entry) for name, entry in entries(config, section).items() if belongs_to(entry, state_dir))
    return next((name for name, entry in own if mark_of(entry).get("user") == user), "")


def add(config: Config, others: Config, layout: Layout, new_entries: dict[str, Config], is_current: bool) -> str:
    """Add or update the local cluster's cluster, user and context entries, and return the context's name.

    ``others`` is the merged content of the user's other kubeconfig files, which is checked for name collisions. If the
    user has renamed the context or changed its namespace, those changes are kept.
    """
    state_dir = str(layout.state_dir.absolute())
    names = {section: own_name(config, section, state_dir) for section in SECTIONS}
    free = names["clusters"] if not names["contexts"] and names["clusters"] not in entries(config, "contexts") else ""
    free = free or free_name(names_of(layout), config, others)
    names = {section: key or free for section, key in names.items()}
    old = entries(config, "contexts").get(names["contexts"], {})
    current = str(config.get("current-context") or "")
    context = {**old, **new_entries["contexts"], "cluster": names["clusters"], "user": names["users"]}
    context["namespace"] = old.get("namespace") or context["namespace"]
    for key, value in (("apiVersion", "v1"), ("kind", "Config")):
        config.setdefault(key, value)
    if is_current or not (current or others.get("current-context")):
        config["current-context"] = names["contexts"]
        was_own = belongs_to(entries(config, "contexts").get(current, {}), state_dir)
        if before := mark_of(old).get("before") if was_own or not current else current:
            context = _with_extension(context, before=before)
    for section, entry in {**new_entries, "contexts": context}.items():
        put(config, section, names[section], entry)
    return names["contexts"]


def put_current(config: Config, name: str, new_entries: dict[str, Config]) -> None:
    """Add a cluster, a user and a context, all called ``name``, to ``config``, and make that context current."""
    for key, value in (("apiVersion", "v1"), ("kind", "Config")):
        config.setdefault(key, value)
    context = {**new_entries["contexts"], "cluster": name, "user": name}
    for section, entry in {**new_entries, "contexts": context}.items():
        put(config, section, name, entry)
    config["current-context"] = name


def _with_extension(entry: Config, **fields: str) -> Config:
    """Return a copy of a kubeconfig entry with ``fields`` added to knarr's extension."""
    return {**entry, "extensions": [{"name": EXTENSION, "extension": {**mark_of(entry), **fields}}]}


def unset(config: Config, others: Config, state_dir: str, selected: str = "") -> str:
    """Deselect the current context if it belongs to this cluster. Return a message for the user, or "".

    No other context is selected instead, because a script that keeps running must not act on a different cluster.
    ``selected`` is the current context that kubectl sees after merging all files in $KUBECONFIG.
    """
    contexts = entries(others, "contexts") | entries(config, "contexts")
    current = str(config.get("current-context") or "")
    if not belongs_to(contexts.get(current, {}), state_dir):
        return ""
    fallback = str(others.get("current-context") or current)
    if selected == current != fallback:  # kubectl uses the first file that sets a current context
        return (
            f"kubectl's current context stays {current}, so that kubectl does not fall back to another file's context: "
            f"'kubectl config use-context {shlex.quote(fallback)}' selects that one"
        )
    config["current-context"] = ""
    before = mark_of(contexts.get(own_name(config, "contexts", state_dir), {})).get("before")
    if before not in contexts or belongs_to(contexts[before], state_dir):
        return ""
    command = f"kubectl config use-context {shlex.quote(str(before))}"
    return f"kubectl has no current context now: '{command}' selects the previous one"


def remove(config: Config, state_dir: str) -> None:
    """Remove all entries of the cluster."""
    for section, member in SECTIONS.items():
        if config.get(section):
            config[section] = [entry for entry in config[section] if not belongs_to(entry.get(member) or {}, state_dir)]


# --- the files -----------------------------------------------------------------------------------------------------


def add_cluster(
    cluster: LocalCluster, kubeconfig: bool | None, keep_context: bool | None, is_new: bool = True
) -> Iterator[str]:
    """Add a running cluster to the user's kubeconfig, and yield messages for the user.

    ``kubeconfig`` and ``keep_context`` are the flags of ``ctl up``, where None repeats the previous choice. ``is_new``
    says whether any component was just started. A failure to edit the kubeconfig only yields a message.
    """
    layout = cluster.layout
    record = _read(layout)
    record = replace(record, is_told=record.is_told if kubeconfig is None else kubeconfig)
    record = replace(record, is_current=record.is_current if keep_context is None else not keep_context)
    if cluster.settings.rest and record.is_told:
        file = caller_file()
        file = replace(file, path=read_location(layout).moved_paths.translate(file.path))  # 'ctl env' may be outdated
        if Path(file.path) == layout.kubeconfig.absolute():
            # 'ctl env' has set $KUBECONFIG to the cluster's own file, which needs no second context. Other terminals
            # still use the file in which 'ctl down' has unset the current context.
            file = next((known for known in reversed(record.files) if known.path != file.path), file)
        messages: list[str] = []

        def edit(config: Config) -> None:
            others = _merge_other_files(file)
            before = str(config.get("current-context") or others["current-context"])
            # Only the default cluster takes over the current context, because ctl also uses that cluster by default.
            context_name = add(config, others, layout, new_entries, record.is_current and layout.is_default)
            merged = merge([(Path(), config), (Path(), others)])
            # A user with another cluster must learn which one kubectl now talks to.
            if shows_details() or before not in ("", context_name):
                messages.append(_context_message(merged, before, context_name, file.path))

        new_entries = _build_entries(cluster, layout.admin_tls())
        try:
            with _as_user(file.uid):
                change(Path(file.path), edit)
        except (CtlError, OSError) as err:
            yield f"kubectl {_kubeconfig_flag(layout)} get pods ({file.path} was left alone: {err})"
        else:
            record = replace(record, files=tuple(dict.fromkeys((*record.files, file))))
            yield from messages
    elif cluster.settings.rest and is_new:
        yield f"kubectl {_kubeconfig_flag(layout)} get pods"
    elif is_new and not cluster.settings.joined:  # a worker node has no HTTP API to turn on
        yield "kubectl cannot reach it: Kubernetes' HTTP API is off ('ctl down' and 'ctl up --rest' turn it on)"
    _write(layout, record)


def standalone_config(cluster: LocalCluster, name: str, server: str) -> Config:
    """Return a kubeconfig that contains only the admin's context, with the URL ``server``. Raises OSError."""
    new_entries = _build_entries(cluster, cluster.layout.admin_tls())
    new_entries["clusters"]["server"] = server
    config: Config = {}
    put_current(config, name, new_entries)
    return config


def export(cluster: LocalCluster, name: str, server: str, path: str | None) -> None:
    """Add the cluster's admin context to ``path``, or to the default kubeconfig. Raises CtlError or OSError."""
    own = standalone_config(cluster, name, server)
    new_entries = {section: entries(own, section)[name] for section in SECTIONS}
    file = caller_file(path)
    record = _read(cluster.layout)
    files = tuple(dict.fromkeys((*record.files, file)))
    _write(cluster.layout, replace(record, is_told=False, files=files))
    with _as_user(file.uid):
        change(Path(file.path), lambda config: put_current(config, name, new_entries))


def forget(layout: Layout, path: str | None) -> None:
    """Remove the cluster's entries from ``path``, by default from kubectl's files. Raises CtlError, OSError."""
    state_dir = str(layout.state_dir.absolute())
    file = caller_file(path)

    def edit(config: Config) -> None:
        unset(config, {}, state_dir)
        remove(config, state_dir)

    with _as_user(file.uid):
        for candidate in (Path(file.path), *(() if path else kubeconfig_env_files())):
            clusters = entries(read_config(candidate), "clusters") if candidate.is_file() else {}
            if any(belongs_to(entry, state_dir) for entry in clusters.values()):
                change(candidate, edit)


def _context_message(config: Config, before: str, context_name: str, path: str) -> str:
    if (now := config["current-context"]) != context_name:
        state_dir = mark_of(entries(config, "contexts").get(now, {})).get("state-dir")
        suffix = f", the cluster in {state_dir}" if state_dir else ""
        return f"kubectl --context={context_name} get pods (the current context is still {now}{suffix})"
    previous = f"; previously {before}" if before not in ("", context_name) else ""
    return f"kubectl get pods (context {context_name} in {path}{previous})"


def _kubeconfig_flag(layout: Layout) -> str:
    return f"--kubeconfig={shlex.quote(str(layout.kubeconfig))}"


def release_context(layout: Layout, is_purged: bool) -> Iterator[str]:
    """Deselect the cluster's context, and yield any warnings.

    If ``is_purged`` is set, also remove the cluster's kubeconfig entries.
    """
    state_dir = str(layout.state_dir.absolute())
    selected = str(_merge_other_files(None).get("current-context") or "")

    def edit(config: Config, others: Config) -> str:
        message = unset(config, others, state_dir, selected)
        if is_purged:
            remove(config, state_dir)
        return message

    return _change_all(layout, edit, "still refers to the cluster")


def adopt_entries(layout: Layout) -> Iterator[str]:
    """Reassign the kubeconfig entries of former state directories that no longer hold a cluster. Yields warnings."""
    vacated = [place.state_dir for place in read_location(layout).vacated]

    def edit(config: Config, others: Config) -> str:
        for section in SECTIONS:
            for entry in entries(config, section).values():
                if mark_of(entry).get("state-dir") in vacated:
                    entry.update(_with_extension(entry, **{"state-dir": str(layout.state_dir.absolute())}))
        return ""

    if vacated:
        yield from _change_all(layout, edit, "still refers to the old state directory")


def add_user(layout: Layout, user: str, tls: TLS) -> Iterator[str]:
    """Add a context for ``user`` to each kubeconfig that contains the cluster, and yield any warnings."""
    state_dir = str(layout.state_dir.absolute())

    def edit(config: Config, others: Config) -> str:
        if not (cluster := own_name(config, "clusters", state_dir)):
            return ""
        name = own_name(config, "contexts", state_dir, user) or free_name((user, f"{cluster}-{user}"), config, others)
        new_entries["contexts"].update(cluster=cluster, user=own_name(config, "users", state_dir, user) or name)
        put(config, "users", new_entries["contexts"]["user"], _with_extension(new_entries["users"], user=user))
        put(config, "contexts", name, _with_extension(new_entries["contexts"], user=user))
        return f"kubectl --context={name} get pods"

    new_entries = _build_entries(LocalCluster.load(layout), tls)
    return _change_all(layout, edit, "lacks the user")


def update_certificates(layout: Layout) -> Iterator[str]:
    """Copy renewed certificates into the cluster's entries. Yields warnings.

    A file that is up to date is not rewritten, since that would drop its comments.
    """
    state_dir = str(layout.state_dir.absolute())

    def update(config: Config) -> bool:
        is_changed = False
        for section in ("clusters", "users"):
            for entry in (entry for entry in entries(config, section).values() if belongs_to(entry, state_dir)):
                user = mark_of(entry).get("user")
                tls = layout.tls(f"user-{user}") if user else layout.admin_tls()
                for key, path in zip(EMBEDDED, (tls.ca, tls.cert, tls.key), strict=True):
                    if key in entry and path in current and entry[key] != current[path]:
                        entry[key] = current[path]
                        is_changed = True
        return is_changed

    def edit(config: Config) -> None:
        update(config)

    logins = (path for pattern in ("ca.crt", "admin.*", "user-*") for path in layout.pki.glob(pattern))
    current = {path: base64.b64encode(path.read_bytes()).decode() for path in logins}
    for file in _read(layout).files:
        path = Path(file.path)
        try:
            with _as_user(file.uid):
                if path.exists() and update(read_config(path)):
                    change(path, edit)
        except (CtlError, OSError, ValueError) as err:
            yield f"the certificates in kubectl's config {path} cannot be updated: {err}"


def _change_all(layout: Layout, edit: Callable[[Config, Config], str], otherwise: str) -> Iterator[str]:
    """Apply ``edit`` to each kubeconfig that ``ctl up`` has changed, and yield a warning for each failure.

    ``edit`` receives the file's config and the merged config of the other files. It returns a message to print, or "".
    """
    for file in _read(layout).files:
        messages: list[str] = []
        try:
            with _as_user(file.uid):
                if Path(file.path).exists():
                    others = _merge_other_files(file)
                    change(Path(file.path), lambda config: messages.append(edit(config, others)))  # noqa: B023
        except (CtlError, OSError) as err:
            yield f"kubectl's config {file.path} {otherwise}: {err}"
        else:
            for message in filter(None, messages):
                cli.inform(message)


def _merge_other_files(file: File | None) -> Config:
    """Merge all files in $KUBECONFIG except ``file``, skipping any that cannot be read."""
    configs = []
    for path in kubeconfig_env_files():
        if file is None or path.absolute() != Path(file.path):
            with suppress(OSError, ValueError):
                configs.append((path, read_config(path)))
    return merge(configs)


def _build_entries(cluster: LocalCluster, tls: TLS) -> dict[str, Config]:
    """Build the cluster, user and context entries. Keys are embedded, because only root can read the key files."""
    ca, cert, key = (base64.b64encode(path.read_bytes()).decode() for path in (tls.ca, tls.cert, tls.key))
    mark = {"extensions": extension(cluster.settings.grpc_server, cluster.layout.state_dir)}
    server = f"https://{cluster.settings.address('rest')}"
    return {
        "clusters": {"certificate-authority-data": ca, **mark, "server": server},
        "users": {"client-certificate-data": cert, "client-key-data": key, **mark},
        "contexts": {"cluster": "", **mark, "namespace": "default", "user": ""},
    }


def caller_file(path: str | None = None) -> File:
    """Return ``path`` or the default kubeconfig, with the UID of the user who ran ctl, even through sudo."""
    uid = os.geteuid()
    home = os.environ.get("HOME") or "/"
    if uid == 0 and (user := caller()) is not None:
        with suppress(KeyError):
            uid, home = user, pwd.getpwuid(user).pw_dir
    return File(str(Path(path).absolute() if path else default_file(home)), uid)


def default_file(home: str) -> Path:
    """Return the file that kubectl would edit.

    This is the first existing file in $KUBECONFIG, or the last file listed if none exists. The default is
    ~/.kube/config.
    """
    named = [path.absolute() for path in kubeconfig_env_files()]
    return next((path for path in named if path.exists()), named[-1] if named else Path(home, ".kube/config"))


@contextmanager
def _as_user(uid: int) -> Iterator[None]:
    """Drop root privileges to ``uid`` during the block, so that the user's symlinks cannot redirect writes as root."""
    if uid == 0 or rootless_user():  # the root of a rootless cluster's namespace is that user already
        yield
        return
    try:
        user = pwd.getpwuid(uid)
        groups = os.getgroups()
    except KeyError:
        raise CtlError(f"its user {uid} no longer exists") from None
    try:
        os.initgroups(user.pw_name, user.pw_gid)
        os.setegid(user.pw_gid)
        os.seteuid(uid)
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(groups)


def _read(layout: Layout) -> Record:
    try:
        record = read_location(layout).moved_paths.translate_json(json.loads(_record_path(layout).read_text()))
        return from_stored(Record, {**record, "files": tuple(from_stored(File, file) for file in record["files"])})
    except OSError, ValueError, TypeError, KeyError:
        return Record()


def _write(layout: Layout, record: Record) -> None:
    replace_file(_record_path(layout), json.dumps(asdict(record), indent=2) + "\n")


def _record_path(layout: Layout) -> Path:
    return layout.state_dir / "kubectl.json"
