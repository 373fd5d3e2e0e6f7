"""Failure detection: which hosts count as lost, based on the heartbeats that each one receives."""

import asyncio
import socket

import pytest
from support.clocks import stopped_clock
from support.waiting import run_ready_tasks

from knarr.concurrency.tasks import cancel_and_wait
from knarr.proxy.hosts.heartbeats import HEAD, SILENCE_S, FailureDetector, Heartbeats, View, decode, encode

A = "192.0.2.1"
B = "192.0.2.2"
C = "192.0.2.3"
LATER = SILENCE_S + 1


def test_a_host_is_lost_when_no_peer_receives_its_heartbeats() -> None:
    a = FailureDetector()
    assert a.view(A, 0).lost == frozenset(), "nobody else has ever spoken"
    a.on_heartbeat(B, [A, C], 0)
    a.on_heartbeat(C, [A, B], 0)
    assert a.view(A, SILENCE_S).lost == frozenset()
    a.on_heartbeat(B, [A, C], LATER)
    assert a.view(A, LATER).lost == frozenset(), "another one hears it still"
    a.on_heartbeat(B, [A], LATER)
    assert a.view(A, LATER).lost == {C}
    assert a.view(A, 3 * LATER).lost == {B, C}, "alone: all others are lost, not this one"
    a.on_heartbeat(C, [A], 3 * LATER)
    assert a.view(A, 3 * LATER).lost == {B}


def test_a_host_whose_heartbeats_reach_no_peer_considers_itself_lost() -> None:
    b = FailureDetector()
    b.on_heartbeat(A, [C], 0)
    b.on_heartbeat(C, [A], 0)
    assert b.view(B, 0).lost == {B}


def test_a_host_that_receives_no_heartbeats_is_lost_and_soon_silent() -> None:
    b = FailureDetector()
    b.on_heartbeat(A, [], 0)
    assert b.view(B, 0) == View(lost=frozenset({A}), isolated=frozenset({A})), "it may just have started"
    for now in (1, 2):
        b.on_heartbeat(A, [], now)
    assert b.view(B, 2).silent == {A}
    b.on_heartbeat(A, [B], 3)
    assert b.view(B, 3) == View()


@pytest.mark.parametrize(("last_word_of_c", "is_cut_off"), [(100.5, True), (50, False)])
def test_a_host_is_cut_off_if_all_others_fall_silent_at_once(last_word_of_c: float, is_cut_off: bool) -> None:
    a = FailureDetector()
    a.on_heartbeat(B, [A], 100)
    a.on_heartbeat(C, [A], last_word_of_c)
    view = a.view(A, 101 + LATER)
    assert (view.silent, view.is_cut_off) == ({B, C}, is_cut_off)


def test_a_host_that_left_or_never_sent_a_heartbeat_is_not_silent() -> None:
    a = FailureDetector()
    a.start_listening(0)
    a.leave(B)
    assert a.view(A, LATER, [B, C]) == View(lost=frozenset({B, C})), "their pods may answer all the same"


def test_a_leaving_host_is_lost_at_once() -> None:
    a = FailureDetector()
    a.on_heartbeat(B, [A], 0)
    a.on_heartbeat(C, [A], 0)
    a.leave(C)
    assert a.view(A, 0).lost == {C}


def test_a_host_that_never_sent_a_heartbeat_is_lost_after_the_timeout() -> None:
    a = FailureDetector()
    assert a.view(A, LATER, [A, B]).lost == frozenset(), "a does not listen yet"
    a.start_listening(0)
    assert a.view(A, SILENCE_S, [A, B]).lost == frozenset()
    assert a.view(A, LATER, [A, B]).lost == {B}, "alone: others may be lost, not this one"
    a.on_heartbeat(B, [A], LATER)
    assert a.view(A, LATER, [A, B, C]).lost == {C}
    a.on_heartbeat(B, [A, C], LATER)
    assert a.view(A, LATER, [A, B, C]).lost == frozenset(), "another one hears it"


def test_messages_decode_to_what_was_encoded() -> None:
    assert decode(encode(7, A, [B, C]), 7) == (A, [B, C])
    assert decode(encode(7, A, []) + bytes(30), 7) == (A, []), "short frames are padded"
    assert decode(encode(7, A, None), 7) == (A, None)
    assert decode(encode(8, A, []), 7) is None, "another cluster's"
    for junk in (b"", b"knarr", bytes(HEAD.size), HEAD.pack(b"knarr", 1, 7, socket.inet_aton(A), 9) + b"abcde"):
        decode(junk, 7)


@pytest.mark.root
@pytest.mark.parametrize("pause_s", [2.9, 60])
async def test_a_pause_of_this_host_neither_loses_nor_revives_a_peer(pause_s: float) -> None:
    views: list[View] = []
    heartbeats = Heartbeats("test", list, lambda: views.append(heartbeats.view))
    heartbeats.local_host = A
    with stopped_clock() as advance:
        now = asyncio.get_running_loop().time()
        running = asyncio.create_task(heartbeats.run())
        await run_ready_tasks()
        heartbeats._detector.on_heartbeat(B, [A], now - 0.9)
        heartbeats._detector.on_heartbeat(C, [A], now - LATER)
        advance(pause_s)
        heartbeats._listen()  # the loop handles a waiting frame before an overdue timer
        await run_ready_tasks()
        assert [view.lost for view in views] == [{C}]
        for _ in range(2):
            advance(1.01)
            await run_ready_tasks()
        assert heartbeats.view.lost == {B, C}
        await cancel_and_wait(running)
