"""A command on a pseudo-terminal, with an emulator that shows what a person would see."""

import fcntl
import os
import pty
import select
import struct
import subprocess
import termios
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import pyte

from support.waiting import until

ROWS, COLUMNS = 200, 160


class Terminal:
    """It is tall enough that nothing scrolls away."""

    process: subprocess.Popen

    def __init__(self, master: int, slave: int) -> None:
        self._master = master
        self._slave = slave
        self._screen = pyte.Screen(COLUMNS, ROWS)
        self._stream = pyte.ByteStream(self._screen)

    def text(self) -> str:
        with suppress(OSError):
            while select.select([self._master], [], [], 0)[0]:
                self._stream.feed(os.read(self._master, 65536))
        return "\n".join(line.rstrip() for line in self._screen.display).rstrip()

    def expect(self, text: str, count: int = 1) -> None:
        until(lambda: self.text().count(text) >= count, f"{text!r} on the screen", 120)

    def press(self, key: str) -> None:
        """Type a key, and wait until the command has read it."""
        os.write(self._master, key.encode())
        until(lambda: fcntl.ioctl(self._slave, termios.FIONREAD, bytes(4)) == bytes(4), "the key to be read")

    @property
    def echoes(self) -> bool:
        return bool(termios.tcgetattr(self._slave)[3] & termios.ECHO)


@contextmanager
def in_terminal(argv: Sequence[str]) -> Iterator[Terminal]:
    """Run a command in the foreground of a new terminal during the block."""
    master, slave = pty.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("4H", ROWS, COLUMNS, 0, 0))
    terminal = Terminal(master, slave)
    terminal.process = subprocess.Popen(["setsid", "--ctty", *argv], stdin=slave, stdout=slave, stderr=slave)
    try:
        yield terminal
    finally:
        terminal.process.kill()
        terminal.process.wait()
        print(terminal.text())
        os.close(master)
        os.close(slave)
