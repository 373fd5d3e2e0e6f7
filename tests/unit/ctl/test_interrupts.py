"""A signal stops ctl even if it arrives during an import, while Python creates a class or runs a finalizer."""

import subprocess
import sys

import pytest

PROGRAM = """
import signal, threading, weakref
from knarr.ctl import main
from knarr.ctl.lib.console.hangup import survive_hangup

@survive_hangup()
def command(words, context_of):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    target = set()
    references = [weakref.ref(target, lambda _: None), weakref.ref(target, lambda _: {finalizer})]
    try:
        del target  # the second callback runs first, so another finalizer follows it
        threading.Event().wait(0)
        print("continued")
    finally:
        threading.Event().wait(0)
        print("cleaned up")

main.CTL.run = command
main.main()
"""
IN_A_CLASS = """
import signal
from knarr.ctl import main
from knarr.ctl.lib.console.hangup import survive_hangup

class Field:
    def __set_name__(self, owner, name):
        {action}

@survive_hangup()
def command(words, context_of):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    class Record:
        path = Field()

main.CTL.run = command
main.main()
"""


def run_in_a_class(action):
    return subprocess.run([sys.executable, "-c", IN_A_CLASS.format(action=action)], capture_output=True, text=True)


def run_with(finalizer):
    return subprocess.run([sys.executable, "-c", PROGRAM.format(finalizer=finalizer)], capture_output=True, text=True)


@pytest.mark.parametrize(("name", "code"), [("SIGINT", 130), ("SIGTERM", 143)])
def test_a_signal_during_a_finalizer_stops_the_command(name, code):
    result = run_with(f"signal.raise_signal(signal.{name})")
    assert (result.returncode, result.stdout, result.stderr.strip()) == (code, "cleaned up\n", "")


def test_an_error_of_a_finalizer_is_only_reported():
    result = run_with("1 / 0")
    assert (result.returncode, result.stdout) == (0, "continued\ncleaned up\n")
    assert "ZeroDivisionError" in result.stderr


@pytest.mark.parametrize(("name", "code"), [("SIGINT", 130), ("SIGTERM", 143)])
def test_a_signal_during_the_creation_of_a_class_prints_no_traceback(name, code):
    result = run_in_a_class(f"signal.raise_signal(signal.{name})")
    assert (result.returncode, result.stderr.strip()) == (code, "")


def test_an_error_during_the_creation_of_a_class_keeps_its_traceback():
    result = run_in_a_class("1 / 0")
    assert result.returncode == 1
    assert "Traceback" in result.stderr and "ZeroDivisionError" in result.stderr
