"""Runs a command of ctl on a terminal, and interrupts it: ``python interrupt.py SIGNAL STEP WORD...``.

A step begins when a line of an administrative command first prints, changes a file name, or starts or signals a
process. SIGHUP closes the terminal, and is sent again at each later step. Prints JSON with the exit code, the output,
and the step that was interrupted, which is empty if the command has fewer.
"""

import json
import os
import pty
import select
import signal
import socket
import sys
import threading
from contextlib import suppress

EVENTS = ("os.rename", "os.remove", "os.mkdir", "subprocess.Popen", "os.kill", "socket.connect", "print")
DIRECTORIES = ("/ctl/admin/", "/ctl/lab/")


def run_command(words: list[str], channel: socket.socket) -> None:
    """Run ctl, and wait for the parent before each step."""
    from knarr.ctl.lib.parsing import cli
    from knarr.ctl.main import main

    seen = set()
    echo = cli.echo
    pid = os.getpid()

    def on_event(event: str, _: object) -> None:
        if event not in EVENTS or threading.current_thread() is not threading.main_thread() or os.getpid() != pid:
            return
        frame = sys._getframe(1)
        while frame and not any(part in frame.f_code.co_filename for part in DIRECTORIES):
            frame = frame.f_back
        if frame and (step := f"{frame.f_code.co_name}:{frame.f_lineno}") not in seen:
            seen.add(step)
            channel.send(step.encode())
            channel.recv(1)

    def audited_echo(*args: object, **options: object) -> None:
        sys.audit("print")
        echo(*args, **options)

    cli.echo = audited_echo
    sys.dont_write_bytecode = True
    sys.addaudithook(on_event)
    sys.argv[:] = ["ctl", *words]
    main()


def interrupt(number: signal.Signals, target: int, words: list[str]) -> dict[str, object]:
    channel, childs_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    pid, terminal = pty.fork()
    if not pid:
        for inherited in (signal.SIGHUP, signal.SIGTERM):
            signal.signal(inherited, signal.SIG_DFL)
        run_command(words, childs_end)
    childs_end.close()
    watched = [channel, terminal]
    output = b""
    steps = []
    while True:
        if channel not in select.select(watched, [], [])[0]:
            with suppress(OSError):
                output += os.read(terminal, 4096)
            continue
        try:
            step = channel.recv(200).decode()
        except ConnectionResetError:
            step = ""
        if not step:
            break
        steps.append(step)
        if len(steps) == target + 1 and number == signal.SIGHUP:
            os.close(watched.pop())
        if len(steps) == target + 1 or (len(steps) > target and number == signal.SIGHUP):
            os.killpg(pid, number)
        with suppress(OSError):
            channel.send(b"+")
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return {"code": code, "step": "".join(steps[target : target + 1]), "output": output.decode(errors="replace")}


if __name__ == "__main__":
    print(json.dumps(interrupt(signal.Signals[sys.argv[1]], int(sys.argv[2]), sys.argv[3:])))
