"""Reads information about processes, mounts, memory and networks from /proc. Sources: proc(5), proc_net(5).

A ``process`` argument is a pid, "self", "thread-self" or "PID/task/TID". The functions raise OSError if that process
has exited or is not visible. Names and paths may contain any bytes, so they are decoded with ``os.fsdecode``. This
module imports only ``os`` and ``sys``, to keep supervisor processes small.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def read(process: int | str, file: str) -> str:
    """Read ``/proc/<process>/<file>``. Pass an empty ``process`` for system-wide files such as ``meminfo``."""
    with open(f"/proc/{process}/{file}", "rb", buffering=0) as opened:
        return os.fsdecode(opened.read())


def _lines(text: str) -> list[str]:
    return [line for line in text.split("\n") if line]  # splitlines would also split at characters of names


def pids() -> list[int]:
    """All visible processes."""
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def threads(pid: int) -> list[str]:
    """Return a process's threads as "PID/task/TID" strings, which can be passed as ``process`` arguments."""
    return [f"{pid}/task/{tid}" for tid in os.listdir(f"/proc/{pid}/task")]


def live_thread(pid: int) -> int:
    """Return ``pid``, or the ID of another thread of that process if its main thread has exited.

    After the main thread has exited, /proc shows the process's memory, root directory and namespaces only under the IDs
    of the remaining threads.
    """
    has_other_threads = os.stat(f"/proc/{pid}/task").st_nlink > 3
    if not has_other_threads or not Stat(pid).has_exited:
        return pid
    return next((tid for tid in map(int, os.listdir(f"/proc/{pid}/task")) if tid != pid), pid)


def children(pid: int) -> list[int]:
    """The children of all threads of a process."""
    return [int(child) for thread in threads(pid) for child in read(thread, "children").split()]


def name(pid: int) -> str:
    """The short name that ``ps`` and ``top`` show."""
    return _printable(read(pid, "comm").removesuffix("\n"))


def command_line(pid: int) -> list[str]:
    """Return a process's arguments. The list is empty for a zombie or a kernel thread."""
    text = read(pid, "cmdline").rstrip("\0")  # a process that has rewritten them pads them with zeros
    return text.split("\0") if text else []


def command(pid: int) -> str:
    """Return a process's command line as one printable string."""
    return _printable(" ".join(command_line(pid)))


def _printable(text: str) -> str:
    return os.fsencode(text).decode(errors="replace")


def environment(pid: int) -> dict[str, str]:
    """Return the environment variables that a process started with."""
    words = (word.partition("=") for word in read(pid, "environ").split("\0"))
    return {key: value for key, equals, value in words if equals}


def owner(pid: int) -> int:
    """The effective user ID of a process."""
    return os.stat(f"/proc/{pid}").st_uid


def namespace(process: int | str, kind: str) -> str:
    """Return the identifier of one of a process's namespaces, such as ``net:[4026531840]``."""
    return os.readlink(f"/proc/{process}/ns/{kind}")


def open_files(pid: int) -> Iterator[str]:
    """Yield the target of each open file descriptor of a process, such as a path or ``socket:[INODE]``."""
    with os.scandir(f"/proc/{pid}/fd") as entries:
        for entry in entries:
            try:
                yield os.readlink(entry.path)
            except FileNotFoundError:  # it was closed meanwhile
                continue


_EXITING_FORK = 0x04 | 0x40
"""The kernel's process flags PF_EXITING and PF_FORKNOEXEC."""


class Stat:
    """The parsed fields of /proc/PID/stat. ``started_ticks`` can be used to detect that a pid was reused."""

    def __init__(self, process: int | str) -> None:
        # The second field is the name in parentheses, which may itself contain blanks and parentheses.
        fields = dict(enumerate(read(process, "stat").rpartition(")")[2].split(), start=3))
        self.state = fields[3]
        self.parent = int(fields[4])
        self.group = int(fields[5])
        self.session = int(fields[6])
        self.terminal = int(fields[7])
        self.has_exited = self.state in "ZX"
        self.exited_before_exec = int(fields[9]) & _EXITING_FORK == _EXITING_FORK
        """Whether the process is exiting, or has exited, without having executed a program. Always false in gVisor."""
        self.cpu_ticks = int(fields[14]) + int(fields[15])
        self.reaped_cpu_ticks = int(fields[16]) + int(fields[17])
        self.system_ticks = int(fields[15]) + int(fields[17])
        """The part of ``cpu_ticks`` and ``reaped_cpu_ticks`` that was spent in the kernel."""
        self.started_ticks = int(fields[22])
        self.command_line_addresses = range(int(fields[48]), int(fields[49]))


def status(process: int | str, file: str = "status") -> dict[str, str]:
    """Parse a /proc file that consists of ``NAME: VALUE`` lines."""
    lines = (line.partition(":") for line in _lines(read(process, file)))
    return {key: value.strip() for key, _, value in lines}


def sizes(process: int | str, file: str) -> dict[str, int]:
    """Return the ``NAME: N kB`` entries of a /proc file, converted to bytes."""
    values = {key: value.removesuffix(" kB") for key, value in status(process, file).items() if value.endswith(" kB")}
    return {key: int(value) << 10 for key, value in values.items() if key != "Name"}


def meminfo() -> dict[str, int]:
    """Return the sizes in /proc/meminfo, in bytes."""
    return sizes("", "meminfo")


def uptime_s() -> tuple[float, float]:
    """The time since boot, and the idle time of all CPUs together."""
    up, idle = read("", "uptime").split()
    return float(up), float(idle)


def busy_ticks() -> int:
    """Return the total busy time of all CPUs since boot, in clock ticks. Waiting for I/O does not count as busy."""
    user, nice, system, _, _, irq, softirq, steal = map(int, read("", "stat").split(maxsplit=9)[1:9])
    return user + nice + system + irq + softirq + steal


def thread_count() -> int:
    """The number of threads on the host."""
    return int(read("", "loadavg").split()[3].partition("/")[2])


def cgroups(process: int | str) -> dict[str, str]:
    """Return a process's cgroup paths, keyed by controller list. The key for cgroup v2 is the empty string."""
    lines = (line.split(":", 2) for line in _lines(read(process, "cgroup")))
    return {controllers: path for _, controllers, path in lines}


def cgroup_version() -> int:
    """The host's cgroup version, 1 or 2, even if its cgroups are hidden from this process. Hybrid counts as 1."""
    has_v1_memory = any("memory" in controllers.split(",") for controllers in cgroups("self"))
    return 1 if has_v1_memory else 2


class Mount:
    """A parsed line of /proc/PID/mountinfo. ``options`` lists the per-mount options, then the file system's."""

    def __init__(self, line: str) -> None:
        before, _, after = line.partition(" - ")
        number, parent, self.device, root, target, options, *propagation = before.split(" ")
        self.filesystem, source, filesystem_options = after.split(" ", 2)
        self.id = int(number)
        self.target = _unescape(target)
        self.source = _unescape(source)
        self.options = f"{options},{filesystem_options}".split(",")
        self.parent_id = int(parent)
        self.root = _unescape(root)
        self.peer_group = next((field for field in propagation if field.startswith("shared:")), "")
        self.is_shared = bool(self.peer_group)

    def option(self, key: str) -> str:
        """Return the value of a mount option, or an empty string if it is not set."""
        return next((_unescape(text[len(key) + 1 :]) for text in self.options if text.startswith(f"{key}=")), "")


def mounts(process: int | str = "self") -> list[Mount]:
    """Return the mounts that a process sees. A mount is listed after any mount that it covers."""
    return parse_mounts(read(process, "mountinfo"))


def parse_mounts(mountinfo: str) -> list[Mount]:
    """Parse the contents of a mountinfo file."""
    return [Mount(line) for line in _lines(mountinfo)]


def mount_id(fd: int) -> int:
    """The ID of the mount that an open file is on. On gVisor, which has no mount IDs, it is the device number."""
    return int(status("self", f"fdinfo/{fd}").get("mnt_id") or os.fstat(fd).st_dev)


def _unescape(text: str) -> str:
    if "\\" in text:
        for character in " \t\n,\\":  # the backslash comes last, or it would begin new escapes
            text = text.replace(f"\\{ord(character):03o}", character)
    return text


class Device:
    """A network device's receive (rx) and transmit (tx) counters, parsed from a line of /proc/net/dev."""

    def __init__(self, line: str) -> None:
        label, _, rest = line.partition(":")
        self.name = label.strip()
        numbers = [int(word) for word in rest.split()]
        self.rx_bytes, self.rx_packets, self.rx_errors, self.rx_dropped = numbers[:4]
        self.tx_bytes, self.tx_packets, self.tx_errors, self.tx_dropped = numbers[8:12]


def network_devices(process: int | str) -> list[Device]:
    """The devices in the network namespace of a process, without loopback."""
    return [device for device in map(Device, _lines(read(process, "net/dev"))[2:]) if device.name != "lo"]


class Route:
    """A parsed line of /proc/net/route. ``is_connected`` means that the subnet is reachable without a gateway."""

    def __init__(self, line: str) -> None:
        self.device, destination, gateway, *_, mask, _, _, _ = _printable(line).split()
        self.destination = int.from_bytes(_address(destination))
        self.prefix_length = int(mask, 16).bit_count()
        self.is_connected = self.prefix_length > 0 and not int(gateway, 16)


def routes() -> list[Route]:
    """The IPv4 routes of the main table in the network namespace of this thread."""
    return [Route(line) for line in _lines(read("thread-self", "net/route"))[1:]]


def sockets(process: int | str, table: str, state: str) -> Iterator[tuple[bytes, int, int, int]]:
    """Yield the local address, port, inode and owner of each socket that has ``state`` in a table such as ``tcp6``."""
    with open(f"/proc/{process}/net/{table}") as lines:  # a busy host has too many to read them at once
        for fields in map(str.split, lines):
            if fields[3] == state:
                address, _, port = fields[1].partition(":")
                yield _address(address), int(port, 16), int(fields[9]), int(fields[7])


def _address(digits: str) -> bytes:
    """Decode a hexadecimal address from /proc/net, which consists of 32-bit words in host byte order."""
    return b"".join(int(digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(digits), 8))
