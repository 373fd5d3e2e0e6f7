"""A second process that creates batches of small files for :class:`.ParallelUnpacker`.

The process reads the batches from a socket, and acknowledges each with one byte. It reports no errors. It just exits,
and the unpacker then creates the unacknowledged files itself, which raises the error where it can be handled.
"""

import pickle
import socket
import sys
from collections import deque
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL

from knarr.linux import ptrace_mode
from knarr.processes.child import Child
from knarr.trees.entry import FILE, Entry
from knarr.trees.keep import Keep
from knarr.trees.tree import Rel, Tree
from knarr.trees.unpack import Unpacker

Batch = list[tuple[Rel, Entry]]
"""Regular files whose content is in memory, with their destinations."""

_VOLUME = "--volume"
_IN_FLIGHT_MAX = 3
"""How many batches may be unacknowledged. The process still has work while the unpacker creates a batch itself."""


class Helper:
    """The unpacker's end of the connection to the process. The caller must close it."""

    def __init__(self, tree: Tree, is_volume: bool) -> None:
        """Start the process, without waiting for it. For ``is_volume``, see :class:`.Keep`. Raises OSError."""
        # Both processes must encode file names in the same way.
        command = [sys.executable, "-P", f"-Xutf8={sys.flags.utf8_mode}", "-m", __name__, str(tree.fd)]
        command += [_VOLUME] if is_volume else []
        self._socket, theirs = socket.socketpair()
        with theirs:
            try:
                self._process = Child(command, stdin=theirs, stderr=DEVNULL, pass_fds=[tree.fd])
            except OSError:
                self._socket.close()
                raise
        # The process acknowledges these empty batches once it has started. No file has to wait for that.
        self._in_flight: deque[Batch] = deque([] for _ in range(_IN_FLIGHT_MAX))

    def close(self) -> None:
        """Kill the process, and wait until it has exited."""
        self._process.close()
        self._socket.close()

    def offer(self, batch: Batch) -> bool:
        """Send a batch to the process. Return False if the process is busy or has exited."""
        self._receive(socket.MSG_DONTWAIT)
        if len(self._in_flight) == _IN_FLIGHT_MAX:
            return False
        files = [(rel, entry.mode, entry.uid, entry.gid, entry.mtime_ns, entry.content) for rel, entry in batch]
        try:
            self._socket.sendall(pickle.dumps(files))
        except ConnectionError:
            return False
        self._in_flight.append(batch)
        return True

    def wait(self) -> Batch:
        """Wait until the process has nothing to do. If it has exited, return the files that it may have missed."""
        while any(self._in_flight) and self._receive():
            pass
        missed = [file for batch in self._in_flight for file in batch]
        if missed:
            self._in_flight.clear()
        return missed

    def _receive(self, flags: int = 0) -> bool:
        """Forget the batches that the process has acknowledged, and return whether there were any."""
        acknowledgments = b""
        with suppress(BlockingIOError, ConnectionError):
            acknowledgments = self._socket.recv(_IN_FLIGHT_MAX, flags)
        for _ in acknowledgments:
            self._in_flight.popleft()
        return bool(acknowledgments)


def main() -> None:
    """Create files in the directory whose descriptor is the first argument, until the socket is closed."""
    if ptrace_mode.is_requested():
        ptrace_mode.enter()
    with Tree(Path(), int(sys.argv[1])) as tree, socket.socket(fileno=0) as channel, channel.makefile("rb") as batches:
        unpacker = Unpacker(tree, Keep(needs_owners=True, is_volume=_VOLUME in sys.argv))
        channel.sendall(bytes(_IN_FLIGHT_MAX))
        while batches.peek(1):
            for rel, mode, uid, gid, mtime_ns, content in pickle.load(batches):
                unpacker.create_file(Entry(rel[-1], FILE, mode, uid, gid, mtime_ns=mtime_ns, content=content), rel)
            tree.forget()  # a later entry may replace a directory
            channel.sendall(bytes(1))


if __name__ == "__main__":
    main()
