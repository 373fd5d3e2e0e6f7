"""The demo step that starts a store of three members on loopback, and kills its leader."""

import socket
import sys
from collections.abc import Iterable
from contextlib import ExitStack, suppress

from knarr.ctl.demo.runner import DemoRun, StepFailed, expect
from knarr.processes.child import Child, ChildGroup

MEMBERS = ("member-1", "member-2", "member-3")


def store_failover(stage: DemoRun) -> None:
    """Write a key and kill the leader. Check that the other members keep the key and accept new writes."""
    stage.print_comment("starting a separate store of three members, which replicate their data with Raft")
    with ExitStack() as stack:
        members = _start_members(stage, stack)
        leader = _wait_for_leader(stage, members)
        stage.ctl(f"--endpoints={leader}", "store", "put", "cargo", "timber")
        victim = members.pop(leader)
        stage.prompt("kill", "-9", str(victim.pid))
        victim.kill()
        leader = _wait_for_leader(stage, members)
        stored = stage.ctl(f"--endpoints={leader}", "store", "get", "cargo")
        expect(stored.split() == ["cargo", "timber"], f"the new leader returned {stored!r}")
        stage.ctl(f"--endpoints={leader}", "store", "put", "cargo", "wool")


def _start_members(stage: DemoRun, stack: ExitStack) -> dict[str, Child]:
    """Start the members, and return their processes by client URL. They run until ``stack`` closes."""
    peer_urls = {name: _reserve_url(stack) for name in MEMBERS}
    initial_cluster = ",".join(f"{name}={url}" for name, url in peer_urls.items())
    # The store also reads its flags from these variables, which the user may have set for another etcd.
    environment = {name: value for name, value in stage.environment.items() if not name.startswith("ETCD_")}
    members = {}
    for name, peer_url in peer_urls.items():
        client_url = _reserve_url(stack)
        argv = [
            *(sys.executable, "-P", "-m", "knarr.raftstore"),
            f"--name={name}",
            f"--data-dir={stage.state_dir / name}",
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-peer-urls={peer_url}",
            f"--initial-advertise-peer-urls={peer_url}",
            f"--initial-cluster={initial_cluster}",
        ]
        with stage.layout.log(name).open("wb") as log:
            group = ChildGroup(argv, env=environment, stdout=log, stderr=log)
        stack.callback(group.close)
        members[client_url] = group.leader
    return members


def _reserve_url(stack: ExitStack) -> str:
    """Return a URL with a free port. SO_REUSEADDR lets a member listen on the port while it is reserved."""
    reservation = stack.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return f"http://127.0.0.1:{reservation.getsockname()[1]}"


def _wait_for_leader(stage: DemoRun, urls: Iterable[str]) -> str:
    """Wait until one of the members leads. Show its status, and return its URL."""

    def find_leader() -> str | None:
        for url in urls:
            words = (f"--endpoints={url}", "store", "status")
            with suppress(StepFailed):  # the member is still starting
                status = stage.ctl(*words, shown=False)
                if "true" in status.split():  # in the column IS LEADER
                    stage.prompt("ctl", *words)
                    stage.show(status)
                    return url
        return None

    return stage.until("the members have elected a leader", find_leader)
