"""The steps of ``ctl join``, ``ctl leave`` and ``ctl delete node`` for a machine that is a control plane."""

import asyncio
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from control.api import jointokens
from ctl.local.machines import members, parcel
from ctl.local.machines.discovery import Discovered, Refused
from ctl.local.machines.parcel import Parcel
from ctl.local.state.errors import LabError, NotWritable
from ctl.local.state.layout import Layout
from ctl.local.state.pki import ensure_pki, write_private
from ctl.local.state.settings import Settings, check, read_settings
from raftstore import errors
from raftstore.peerclient import Report, leader_of

CALL_S = 25.0
"""How long the store's members may take to call a new one."""
HOW = "run 'ctl token create --control-plane' on a control plane, and copy the whole command that it prints"


def fetch(cluster: Discovered, token: jointokens.Token, key: str | None) -> Parcel:
    """The keys that wait for the holder of ``token``. Raises LabError."""
    if key is None:
        raise LabError(f"--control-plane needs --certificate-key: {HOW}")
    try:
        data = cluster.api.call("GET", parcel.path_of(token))["data"][parcel.DATA]
    except Refused as err:
        raise LabError(f"the token {token.id} is not for control planes: {HOW}") from err
    try:
        return parcel.unseal(b64decode(data), key)
    except ValueError as err:
        raise LabError(f"the --certificate-key does not open the cluster's keys ({err}): {HOW}") from err


def settings_of(node: Settings, received: Parcel) -> Settings:
    """The settings of a control plane, from those that the machine would have as a node. Pure. Raises LabError."""
    wanted = replace(node, **received.settings)
    wanted = replace(wanted, joined="", rest=True, tokens=True, members=",".join(received.members))
    return check(replace(wanted, members=f"{wanted.members},{wanted.node_name}={wanted.store_peer}"))


def enter(layout: Layout, settings: Settings, received: Parcel) -> None:
    """Store the cluster's keys, and add this machine's member to the store, as a learner. Raises LabError."""
    try:
        layout.pki.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, content in received.files.items():
            write_private(layout.pki / name, content)
        ensure_pki(layout.pki, settings)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    if settings.store:
        from ctl.local.etcd.mark import check as check_etcd

        check_etcd(layout, settings)
    else:
        asyncio.run(_add(layout, settings))


async def _add(layout: Layout, settings: Settings) -> None:
    async with members.own_members(layout, settings) as store:
        try:
            for member in await store.list():
                if settings.store_peer in member.peerURLs and not member.isLearner:
                    raise LabError(
                        f"the store has the member {member.name} at {settings.store_peer} already: if that machine is "
                        f"lost for good, run 'ctl delete node {member.name}' on another control plane"
                    )
                if settings.store_peer in member.peerURLs:  # left by an attempt that was killed
                    await store.remove(member.ID)
            await store.add_learner(settings.store_peer)
        except errors.EtcdError as err:
            raise LabError(f"the store takes no further member: {err}") from err
    await _await_call(settings.node_ip, settings.port("store-peer"))


async def _await_call(host: str, port: int) -> None:
    """Raise LabError unless the store's members reach the port of a new one. They call it at once."""
    called = asyncio.Event()

    def note_call(_: asyncio.StreamReader, caller: asyncio.StreamWriter) -> None:
        called.set()
        caller.close()

    async with await asyncio.start_server(note_call, host, port):
        try:
            await asyncio.wait_for(called.wait(), CALL_S)
        except TimeoutError:
            raise LabError(
                f"the control planes do not reach {host}:{port}: let this port through the firewall, or choose another "
                "address of this machine with --node-ip"
            ) from None


def withdraw(layout: Layout, settings: Settings) -> None:
    """After a failed ``ctl join``, leave no member and no node behind, if the cluster answers."""

    async def undo() -> None:
        async with members.connect(layout, settings) as store:
            for member in await store.list():
                if members.is_own(member, settings) and (member.isLearner or member.name == settings.node_name):
                    await store.remove(member.ID)

    with suppress(errors.EtcdError, OSError):
        asyncio.run(undo())


def advice(layout: Layout, settings: Settings) -> str:
    """Say which failures the cluster survives now. Raises LabError."""
    count = len([member for member in members.known(layout, settings) if not member.isLearner])
    return survival_on_etcd(count) if settings.store else survival(count)


def survival_on_etcd(count: int) -> str:
    """Say which failures a cluster with ``count`` control planes and a store elsewhere survives. Pure."""
    if count == 1:
        return "there is 1 control plane, so let another one join"
    lost = "any one" if count == 2 else "all but one"
    return f"with {count} control planes, the cluster survives the loss of {lost}, as long as etcd answers"


def survival(count: int) -> str:
    """Say which failures a cluster with ``count`` control planes survives. Pure."""
    if count == 1:
        return "there is 1 control plane, so let two others join"
    if count == 2:
        return "with 2 control planes, the cluster needs both: let a third one join"
    lost = (count - 1) // 2
    return f"with {count} control planes, the cluster survives the loss of {'any one' if lost == 1 else f'any {lost}'}"


def obstacle(reports: Sequence[Report], name: str, is_apart: bool = False) -> str:
    """Why the member ``name`` cannot leave; empty if it can. Pure. ``is_apart``: the store does not need it."""
    voters = [each for each in reports if not each.member.isLearner]
    others = [each for each in voters if each.member.name != name]
    if not others:
        return "it is the last control plane: 'ctl down --purge' removes the whole cluster, with all its data"
    if len(others) == len(voters) or is_apart:
        return ""
    silent = [each.member.name for each in others if not each.url]
    if leader_of(reports) is None:
        return f"the store has no leader, because {' and '.join(silent)} do not answer: start them first"
    if len(others) - len(silent) > len(others) // 2:
        return ""
    lost = " and ".join(f"'ctl delete node {each}'" for each in silent)
    return (
        f"the others could not go on without it, since there is no answer from {' and '.join(silent)}: "
        f"start what is down, or, if a machine is lost for good, run {lost}"
    )


def check_departure(layout: Layout, settings: Settings, force: bool) -> bool:
    """Whether the store still has this machine's member.

    Raises LabError if the cluster could not go on without it. ``force``: only if it has no others.
    """
    try:
        known = asyncio.run(_reports(layout, settings))
    except LabError as err:
        if force:
            return False
        raise LabError(f"{err}: start a control plane, or leave with --force") from err
    if not any(members.is_own(each.member, settings) for each in known):
        return False
    is_last = all(each.member.name == settings.node_name for each in known)
    if (why := obstacle(known, settings.node_name, bool(settings.store))) and (is_last or not force):
        raise LabError(f"this machine cannot leave: {why}")
    return True


def others(layout: Layout, settings: Settings) -> list[str]:
    """The other machines whose members of the store answer."""
    try:
        known = asyncio.run(_reports(layout, settings))
    except LabError:
        return []
    return [each.member.name for each in known if each.url and each.member.name != settings.node_name]


async def _reports(layout: Layout, settings: Settings) -> Sequence[Report]:
    async with members.connect(layout, settings) as store:
        try:
            return await store.reports()
        except errors.EtcdError as err:
            raise LabError(str(err)) from err


def depart(layout: Layout, settings: Settings, name: str) -> bool:
    """Take the member of machine ``name`` out of the store, and its API server out of the list that the machines have.

    Returns whether there was a member. Raises LabError.
    """

    async def leave() -> bool:
        await members.publish(layout, settings, without=name)  # first: it may be the machine that answers
        async with members.connect(layout, settings) as store:
            return await members.remove(store, name)

    try:
        return asyncio.run(leave())
    except errors.EtcdError as err:
        raise LabError(f"the store does not let the member {name} go: {err}") from err


def lost_among(layout: Layout, nodes: Sequence[str], force: bool) -> list[str]:
    """The nodes whose machines have a member of the store. Raises LabError for one that runs, unless ``force``."""
    settings = read_settings(layout)
    if not settings.members:
        return []
    reports = asyncio.run(_reports(layout, settings))
    lost = [each for each in reports if each.member.name in nodes and len(reports) > 1]
    for each in lost:
        if each.url and not force:
            raise LabError(
                f"{each.member.name} is a control plane that runs: 'ctl leave' there takes it out of the cluster in "
                f"order. --force removes it all the same"
            )
    return [each.member.name for each in lost]


def forget(layout: Layout, name: str) -> str:
    """Take the member of a lost machine out of the store. Returns what to tell the user. Raises LabError."""
    settings = read_settings(layout)
    depart(layout, settings, name)
    what = "API server" if settings.store else "copy of the store"
    return f"its {what} is out of the cluster, too: {advice(layout, settings)}"
