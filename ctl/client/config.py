"""Builds ctl's kubeconfig-style config file, and resolves the server and credentials that a command uses."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
lazy import shlex
lazy from copy import deepcopy
lazy from functools import partial

from knarr.ctl.lib.defaults import may_have_moved
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.sudo import with_sudo
from knarr.ctl.local.state.layout import Layout
from knarr.storage.user_files import is_pipe
lazy from knarr.control.client.config import HttpApiRequired, Target, target_in
lazy from knarr.control.client.http.login import Login
lazy from knarr.control.client.kubeconfig import EXTENSION, entries, mark_of
lazy from knarr.ctl.client.config_source import (
    UnusableContext,
    is_served_at,
    local_addresses,
    marked_state_dir,
    source_of,
    warn_about_source,
)
lazy from knarr.ctl.client.kubeconfig import change_merged
lazy from knarr.ctl.client.revival import revive
lazy from knarr.ctl.local.state.location import stopped_after_move

if TYPE_CHECKING:
    from knarr.ctl.client.config_source import Source
    from knarr.ctl.client.global_flags import GlobalFlags


class NoCluster(CtlError):
    """There is no cluster to connect to. The message includes the remedy."""


class MovedCluster(NoCluster):
    """The cluster was moved or copied and is stopped. Its original may be running with the same keys and ports."""


def check_not_moved(layout: Layout) -> None:
    """Raise MovedCluster if the state directory is a copy, and a command could reach the original cluster instead."""
    if os.access(layout.settings, os.F_OK) and (message := stopped_after_move(layout)):
        raise MovedCluster(message)


def render_config(
    server: str, ca: Path, cert: Path, key: Path, name: str = "knarr", marks: Sequence[Any] = ()
) -> dict[str, Any]:
    """Return the config that ``ctl up`` writes, with one cluster, an admin user and a current context.

    ``marks`` becomes the ``extensions`` field of the cluster entry.
    """
    user = "kubernetes-admin"
    cluster = {"server": server, "certificate-authority": str(ca), **({"extensions": [*marks]} if marks else {})}
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": user, "user": {"client-certificate": str(cert), "client-key": str(key)}}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": user, "namespace": "default"}}],
        "current-context": name,
    }


def merge_config(fresh: dict[str, Any], old: dict[str, Any]) -> dict[str, Any]:
    """Merge a newly generated config with the ``old`` config, keeping user-added entries and the current context."""
    merged = {**fresh, "current-context": old.get("current-context") or fresh["current-context"]}
    for section in ("clusters", "users", "contexts"):
        existing = {entry["name"]: entry for entry in old.get(section) or []}
        generated = {entry["name"]: entry for entry in fresh[section]}
        # Users may also change the admin's context, for example its namespace.
        merged[section] = [*((existing | generated) if section != "contexts" else (generated | existing)).values()]
    return merged


def target_of(context: GlobalFlags) -> Target:
    """Return the server, credentials and namespace that the flags and the config select. Raises NoCluster."""
    path = context.config or context.layout.config
    try:
        target = configured_target(context)
    except (FileNotFoundError, UnusableContext) as err:
        if context.server and context.config is None and not context.context_name:
            login = Login(context.server) if context.program.follows_kubeconfig else None
            target = Target(context.server, None, login=login)
        elif isinstance(err, CtlError):
            raise
        else:
            raise NoCluster(_missing_config_message(context, path)) from None
    except PermissionError as err:
        raise NoCluster(
            f"permission denied reading the config {path}: run {with_sudo(['...'])}, or specify your own with --config"
        ) from err
    except (ValueError, OSError) as err:
        raise NoCluster(f"the config {path} cannot be used: {err}") from err
    if context.proxy_url:
        target = _through_proxy(context, target, context.proxy_url)
    server = context.server or target.server
    login = target.login
    name = context.act_as or target.act_as.name
    groups = context.act_as_groups or target.act_as.groups
    return target._replace(
        server=server if login else server.removeprefix("https://"),
        namespace=context.namespace or target.namespace,
        login=replace(login, server=server.rstrip("/")) if login else None,
        act_as=target.act_as._replace(name=name, groups=groups),
    )


def _through_proxy(context: GlobalFlags, target: Target, proxy: str) -> Target:
    """Return a target for the cluster's HTTP API, because gRPC connections cannot use a proxy. Raises NoCluster."""
    if target.login is not None:
        return target._replace(login=replace(target.login, proxy=proxy))
    url = context.server or target.http
    if not url and target.server == (local := local_addresses(context)).grpc:
        url = local.http
    if not url.startswith(("http://", "https://")):
        raise NoCluster("--proxy-url needs the cluster's HTTP API: give its https:// URL with --server")
    login = Login(url, proxy=proxy)
    if target.tls is not None:
        login = replace(login, ca=target.tls.ca, cert=target.tls.cert, key=target.tls.key)
    return target._replace(server=url, tls=None, login=login)


def configured_target(context: GlobalFlags) -> Target:
    """Return the selected context's server, credentials and namespace, without overrides such as ``--server``."""
    return context.resolve_once("target", _resolve_target)


def _resolve_target(context: GlobalFlags) -> Target:
    source = source_of(context)
    warn_about_source(context)
    try:
        if context.program.follows_kubeconfig:
            source = _prepare_for_kubectl(context, source)
        target = target_in(source.files[0], source.config, source.name)
    except HttpApiRequired as err:
        local = local_addresses(context)
        if err.server != local.grpc:
            raise
        target = target_in(source.files[0], source.config, source.name, local.http)
    file = source.files[0]
    owner = Layout(file.parent)
    access = target.tls or target.login
    if access and file in (owner.config, owner.kubeconfig) and may_have_moved(str(file), str(access.ca)):
        check_not_moved(owner)
    # A renewal invalidates the old refresh token, so it is attempted only if the new one can be saved.
    if target.login is not None and target.login.provider is not None and not any(map(is_pipe, source.files)):
        target.login.provider.save = partial(_save_tokens, source)
    return target


def _prepare_for_kubectl(context: GlobalFlags, source: Source) -> Source:
    """Revive the selected cluster if it was killed, and keep its gRPC address only if that leads to the same server."""
    directory = "" if context.server else marked_state_dir(source)
    if directory:
        revive(directory)
    if not mark_of(source.cluster) or (directory and is_served_at(directory, source.cluster.get("server"))):
        return source
    copy = source._replace(config=deepcopy(source.config))
    copy.cluster["extensions"] = [item for item in copy.cluster["extensions"] if item.get("name") != EXTENSION]
    return copy


def _save_tokens(source: Source, tokens: Mapping[str, str]) -> None:
    """Store renewed OpenID Connect tokens in the file that defines the context's user, as kubectl does."""
    name = str(entries(source.config, "contexts")[source.name]["user"])

    def edit(config: dict[str, Any]) -> None:
        user = entries(config, "users")[name]
        provider = user["auth-provider"]
        user["auth-provider"] = {**provider, "config": {**provider["config"], **tokens}}

    change_merged(source.files, edit)


def _missing_config_message(context: GlobalFlags, path: Path) -> str:
    if context.config is not None:
        return f"the config file {path} does not exist"
    flag = "" if context.layout.is_default else f" --state-dir {shlex.quote(str(context.state_dir))}"
    return f"no cluster is up: {path} does not exist; start one with 'ctl{flag} up', or specify one with --config"
