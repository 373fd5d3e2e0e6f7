"""Handles the system calls that take or return socket addresses. ``../network.py`` translates the addresses."""

import errno
import os
import socket
import stat
import struct
import time
from collections.abc import Generator
from contextlib import ExitStack, suppress

from knarr.cri_runtime.id_emulation import memory
from knarr.cri_runtime.id_emulation.model import permissions
from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.paths import CWD, INT
from knarr.cri_runtime.id_emulation.peers import CLIENT, SERVER
from knarr.cri_runtime.ptrace_isolation import accounts, addresses, disconnection
from knarr.cri_runtime.ptrace_isolation.addresses import Endpoint
from knarr.cri_runtime.ptrace_isolation.handlers.entries import Creation
from knarr.cri_runtime.ptrace_isolation.network import LOCALHOST, LOCALHOST_6, WILDCARDS, Socket
from knarr.cri_runtime.ptrace_isolation.scratch import Steps
from knarr.cri_runtime.ptrace_isolation.tracee import Tracee
from knarr.linux import compat
from knarr.linux.constants import O_PATH, SO_DOMAIN, SO_PEERCRED
from knarr.linux.paths import Held

_ADDRESS_BYTES = 128
_UNIX, _INET, _INET6 = (struct.pack("=H", family) for family in (socket.AF_UNIX, socket.AF_INET, socket.AF_INET6))
_UNSPECIFIED = bytes(2)
_MAPPED = bytes(10) + b"\xff\xff"
_LENGTH = struct.Struct("=i")
_NAME = struct.Struct("=QI")
"""The first two fields of ``struct msghdr``: a pointer to a socket address, and the length of that socket address."""
_MESSAGE_BYTES = 56
_PEER = struct.Struct("=iII")
_BIND_TRIES = 20
_SENDERS_MAX = 1024
_HOSTS_MAX = 32
_MSG_WAITFORONE, _MSG_FASTOPEN = 0x10000, 0x20000000


def _parse(data: bytes) -> Endpoint | None:
    """Return the IP address and the port in a socket address. An IPv4-mapped IPv6 address is returned as IPv4."""
    port = int.from_bytes(data[2:4])
    if data.startswith(_INET) and len(data) >= 16:
        return socket.inet_ntoa(data[4:8]), port
    if data.startswith(_INET6) and len(data) >= 24:
        is_mapped = data.startswith(_MAPPED, 8)
        return socket.inet_ntoa(data[20:24]) if is_mapped else socket.inet_ntop(socket.AF_INET6, data[8:24]), port
    return None


def _pack(like: bytes, ip: str, port: int) -> bytes:
    """Encode an IP address and a port as a socket address that has the same address family as ``like``."""
    if like.startswith(_INET):
        return _INET + port.to_bytes(2) + socket.inet_aton(LOCALHOST if ip == LOCALHOST_6 else ip) + bytes(8)
    packed = socket.inet_pton(socket.AF_INET6, ip) if ":" in ip else _MAPPED + socket.inet_aton(ip)
    return _INET6 + port.to_bytes(2) + bytes(4) + packed + bytes(4)


def _read(thread: Tracee, address: int, size: int) -> bytes:
    require(size & INT <= _ADDRESS_BYTES, errno.EINVAL)
    return memory.read(thread.tid, address, size & INT)


def _known(thread: Tracee, fd: int) -> Socket:
    try:
        st = os.stat(f"/proc/{thread.tid}/fd/{fd & INT}")
    except FileNotFoundError:
        raise OSError(errno.EBADF, "no such descriptor") from None
    require(stat.S_ISSOCK(st.st_mode), errno.ENOTSOCK)
    return thread.mounts.network.socket_of(st.st_ino, lambda: disconnection.open_sockets(thread.table))


def _option(thread: Tracee, fd: int, option: int) -> Steps:
    """Return the value of an integer option of a socket."""
    value, length = thread.scratch.put(bytes(_LENGTH.size)), thread.scratch.put(_LENGTH.pack(_LENGTH.size))
    result = yield "getsockopt", fd, socket.SOL_SOCKET, option, value, length
    require(result == 0, -result)
    return int(_LENGTH.unpack(memory.read(thread.tid, value, _LENGTH.size))[0])


def _set_option(thread: Tracee, fd: int, level: int, option: int, value: bytes) -> Steps:
    result = yield "setsockopt", fd, level, option, thread.scratch.put(value), len(value)
    require(result == 0, -result)
    return 0


def _type_of(thread: Tracee, fd: int, known: Socket) -> Steps:
    """Return a socket's type, such as SOCK_STREAM."""
    known.type = known.type or (yield from _option(thread, fd, socket.SO_TYPE))
    return known.type


def _call(thread: Tracee, name: str, fd: int, data: bytes) -> Steps:
    return (yield name, fd, thread.scratch.put(data), len(data))


def _report(thread: Tracee, data: bytes, address: int, size: int) -> None:
    """Write the socket address ``data`` to the thread's buffer at ``address``, as getsockname(2) does.

    ``size`` points to the length of the buffer. That length is replaced with the length of ``data``.
    """
    (room,) = _LENGTH.unpack(memory.read(thread.tid, size, _LENGTH.size))
    require(room >= 0, errno.EINVAL)
    memory.write(thread.tid, address, data[:room])
    memory.write(thread.tid, size, _LENGTH.pack(len(data)))


def _shown(thread: Tracee, data: bytes) -> bytes:
    network = thread.mounts.network
    endpoint = None if network.is_host else _parse(data)
    return _pack(data, *network.shown(*endpoint)) if endpoint and endpoint[0].startswith("127.") else data


# --- Unix sockets


def _short_address(stack: ExitStack, host: bytes) -> bytes:
    """Return a Unix socket address for the host path ``host``.

    Such an address has room for only 108 bytes. A longer path is therefore shortened by opening its directory and
    referring to the descriptor through /proc. ``stack`` closes the descriptor.
    """
    directory, _, name = host.rpartition(b"/")
    if len(host) < 108:
        return _UNIX + host + b"\0"
    fd = stack.enter_context(Held(os.open(directory, O_PATH)))
    return _UNIX + b"/proc/%d/fd/%d/%s\0" % (os.getpid(), fd, name)


def _abstract(thread: Tracee, data: bytes) -> bytes:
    """Prefix an abstract Unix socket's name with a number that identifies the pod, so that pods do not share names."""
    site = thread.mounts.network.site
    return _UNIX + b"\0%d" % site + data[3:] if site and len(data) > 2 else data


def _destination(
    thread: Tracee, fd: int, stack: ExitStack, data: bytes
) -> Generator[tuple[str | int, ...], int, bytes]:
    """Translate the destination address of a connect or send call into the corresponding address on the host."""
    if data.startswith(_UNIX):
        if not (path := data[2:].partition(b"\0")[0]):
            return _abstract(thread, data)
        file = thread.find(CWD, path)
        permissions.check_access(thread.credentials, file, permissions.WRITE)
        return _short_address(stack, file.node.host)
    network = thread.mounts.network
    endpoint = None if network.is_host else _parse(data)
    if endpoint is None:
        return data
    known = _known(thread, fd)
    kind = yield from _type_of(thread, fd, known)
    # If this is a reply to a recent sender, use that sender's real address. network.route() could refuse the reply: a
    # sender on the host appears to have the gateway's address, which is unreachable on an internal network.
    on_host = _parse(known.senders.get(_pack(data, *endpoint), b"")) or network.route(*endpoint, kind)
    scope = addresses.scope_of(on_host) if on_host else 0
    host = on_host or endpoint
    if kind == socket.SOCK_DGRAM:
        network.claim(known, endpoint[0])
    if kind == socket.SOCK_DGRAM and not network.may_send(known, host):
        return _pack(data, LOCALHOST, network.site)  # the pod's supervisor has bound this port, and never reads from it
    if on_host and scope and not accounts.may_reach(on_host, kind):
        require(kind == socket.SOCK_STREAM, errno.ECONNREFUSED)
        # Make the connection fail with ECONNREFUSED, by redirecting it to a port that the pod's supervisor has bound
        # but does not listen on.
        return _pack(data, LOCALHOST, network.site)
    options = network.password if scope else b""
    if kind == socket.SOCK_DGRAM and known.options != options:
        yield from _set_option(thread, fd, socket.IPPROTO_IP, accounts.IP_OPTIONS, options)
        known.options = options
    if kind == socket.SOCK_DGRAM and known.on_host and not scope and ":" not in host[0] and host not in known.hosts:
        known.hosts = [host, *known.hosts][:_HOSTS_MAX]
        yield from _require_password(thread, fd, known)
    return _pack(data, *on_host) if on_host else data


def _require_password(thread: Tracee, fd: int, known: Socket) -> Steps:
    """Attach a filter to a UDP socket, so that the socket drops datagrams from the host's other users.

    The filter accepts datagrams that carry the node's password (see ``../accounts.py``), and replies from addresses to
    which the socket has recently sent.
    """
    program = accounts.socket_filter(thread.mounts.network.password, known.hosts)
    value = accounts.describe_filter(program, thread.scratch.put(program))
    return _set_option(thread, fd, socket.SOL_SOCKET, accounts.SO_ATTACH_FILTER, value)


def _bind_unix(thread: Tracee, fd: int, data: bytes) -> Steps:
    if not (path := data[2:].partition(b"\0")[0]):
        return (yield from _call(thread, "bind", fd, _abstract(thread, data)))
    place = thread.locate(CWD, path)
    require(place.file is None, errno.EADDRINUSE)
    creation = Creation(thread, place, stat.S_IFSOCK | 0o777)
    with ExitStack() as stack, creation.staged(has_steps=False) as host:
        result = yield from _call(thread, "bind", fd, _short_address(stack, host))
        if result:
            raise OSError(-result, "cannot bind")
        os.chmod(host, stat.S_IMODE(creation.mode))
    return 0


# --- servers


def bind(thread: Tracee, fd: int, address: int, size: int, *_: int) -> Steps:
    known = _known(thread, fd)
    data = _read(thread, address, size)
    if data.startswith(_UNIX):
        if (result := (yield from _bind_unix(thread, fd, data))) == 0 and len(data) > 2:
            known.local = data[:2] + data[2:].partition(b"\0")[0] + b"\0" if data[2] else data
        return result
    data = yield from _with_family(thread, fd, data)
    endpoint = _parse(data)
    kind = yield from _type_of(thread, fd, known)
    # The address of a UDP client is not translated, because a socket that is bound to a loopback address cannot reach
    # other hosts.
    is_client = kind == socket.SOCK_DGRAM and endpoint and endpoint[0] in WILDCARDS and not endpoint[1]
    network = thread.mounts.network
    if endpoint is None or network.is_host:
        return (yield "bind", fd, address, size)
    if is_client and not network.is_isolated():
        network.claim(known)
        return (yield "bind", fd, address, size)
    ip, port = endpoint
    network.require_own(ip)
    is_loopback = ip.startswith("127.") or ip == LOCALHOST_6
    scope = network.scope_of(ip, port, known)
    if kind == socket.SOCK_STREAM and not (is_loopback or port or known.local):
        known.local, known.is_bind_deferred = _pack(data, ip, network.ephemeral_port()), True
        return 0
    if kind == socket.SOCK_STREAM:
        network.require_free(ip, port, scope)
    return (yield from _bind(thread, fd, known, data, ip, port))


def _with_family(thread: Tracee, fd: int, data: bytes) -> Generator[tuple[str | int, ...], int, bytes]:
    """Replace the family AF_UNSPEC in an address for an IPv4 socket, for which Linux takes it as AF_INET."""
    if data.startswith(_UNSPECIFIED) and (yield from _option(thread, fd, SO_DOMAIN)) == socket.AF_INET:
        return _INET + data[2:]
    return data


def _bind(thread: Tracee, fd: int, known: Socket, like: bytes, ip: str, requested_port: int) -> Steps:
    network = thread.mounts.network
    kind = yield from _type_of(thread, fd, known)
    if kind != socket.SOCK_STREAM:
        yield from _require_password(thread, fd, known)
    for _ in range(_BIND_TRIES):
        port = requested_port or network.ephemeral_port()
        scope = network.scope_of(ip, port, known)
        announce = network.prepare_binding(ip, port, kind)
        on_host = addresses.endpoint(network.site, port, scope)
        result = yield from _call(thread, "bind", fd, _pack(like, *on_host))
        if requested_port or result != -errno.EADDRINUSE:
            break
    if result == 0:
        announce(scope)
        known.local = _pack(like, ip, port)
        known.on_host, known.is_bind_deferred = on_host, False
    return result


def listen(thread: Tracee, fd: int, backlog: int, *_: int) -> Steps:
    known = _known(thread, fd)
    thread.table.peers.publish(thread.identity, SERVER, thread.credentials)
    is_unbound = not (known.on_host or thread.mounts.network.is_host)
    family = (yield from _option(thread, fd, SO_DOMAIN)) if is_unbound else 0
    # Bind an unbound socket first, because listen(2) would otherwise bind it to all of the host's addresses.
    if family in (socket.AF_INET, socket.AF_INET6):
        like, ip = (_INET6, "::") if family == socket.AF_INET6 else (_INET, "0.0.0.0")
        if result := (yield from _bind(thread, fd, known, like, *(_parse(known.local) or (ip, 0)))):
            return result
    known.listens_since = known.listens_since or int(time.monotonic())
    return (yield "listen", fd, backlog)


def accept(thread: Tracee, fd: int, address: int, size: int, flags: int, *_: int) -> Steps:
    network = thread.mounts.network
    listener = _known(thread, fd)
    buffer = thread.scratch.put(bytes(_ADDRESS_BYTES))
    while True:
        length = thread.scratch.put(_LENGTH.pack(_ADDRESS_BYTES))
        if (result := (yield "accept4", fd, buffer, length, flags)) < 0:
            return result
        data = memory.read(thread.tid, buffer, _LENGTH.unpack(memory.read(thread.tid, length, _LENGTH.size))[0])
        client = _parse(data)
        if not (client and listener.on_host) or network.admits(client, listener.on_host, listener.listens_since):
            break
        yield "close", result  # the client is another user of the host, so reject the connection
    accepted = _known(thread, result)
    accepted.local = listener.local
    if client and listener.on_host and (local := _parse(listener.local)):
        peer = network.shown(*client)
        accepted.peer = _pack(data, *peer)
        accepted.local = _pack(data, network.own_address(peer[0]), local[1])
        accepted.type, accepted.target, accepted.link = socket.SOCK_STREAM, data, network.link_from(client)
    if address:
        _report(thread, accepted.peer or _shown(thread, data), address, size)
    return result


def set_v6_only(thread: Tracee, fd: int, _level: int, _option: int, address: int, *_: int) -> int | None:
    """Handle setsockopt(2) for IPV6_V6ONLY by remembering the value, without setting it on the real socket.

    The real socket must still be able to use IPv4, because the tracer binds it to an IPv4 address on the host.
    """
    if thread.mounts.network.is_host:
        return None
    _known(thread, fd).is_v6_only = any(memory.read(thread.tid, address, _LENGTH.size))
    return 0


# --- clients


def connect(thread: Tracee, fd: int, address: int, size: int, *_: int) -> Steps:
    known = _known(thread, fd)
    data = _read(thread, address, size)
    if data.startswith(_UNIX):
        thread.table.peers.publish(thread.identity, CLIENT, thread.credentials)
    with ExitStack() as stack:
        translated = yield from _destination(thread, fd, stack, data)
        yield from _prepare_connection(thread, fd, known, data, translated)
        return (yield from _call(thread, "connect", fd, translated))


def _prepare_connection(thread: Tracee, fd: int, known: Socket, data: bytes, translated: bytes) -> Steps:
    """Prepare a socket that is about to connect to the address ``data``, whose real address is ``translated``."""
    network = thread.mounts.network
    requested, on_host = _parse(data), _parse(translated)
    is_stream = known.type == socket.SOCK_STREAM
    if is_stream and translated == known.target:  # programs repeat the call to see whether they are connected
        return 0
    known.target, known.is_silenced = translated, False
    known.link = network.link_to(known, requested, on_host) if requested and on_host and not network.is_host else None
    if not (requested and on_host and translated != data):
        known.peer = data if data.startswith(_UNIX) else b""
        return 0
    known.peer = _pack(data, LOCALHOST if requested[0] in WILDCARDS else requested[0], requested[1])
    if is_stream and (known.is_bind_deferred or not known.local):
        yield from _bind_source(thread, fd, known, data, requested[0])
    if is_stream and (source := known.on_host or known.source):
        network.vouch(source, on_host)
    return 0


def _bind_source(thread: Tracee, fd: int, known: Socket, like: bytes, ip: str) -> Steps:
    """Bind a client's socket to a source address from which the server's tracer can identify the client's container.

    The source address also encodes whether the client is connecting to its own container's localhost.
    """
    network = thread.mounts.network
    promised_port = int.from_bytes(known.local[2:4])
    for attempt in range(_BIND_TRIES):
        source = network.source_for(ip, 0 if attempt else promised_port)
        result = yield from _call(thread, "bind", fd, _pack(like, *source))
        if result != -errno.EADDRINUSE:
            break
    if result == 0:
        known.source, known.is_bind_deferred = source, False
        known.local = _pack(like, network.own_address(ip), int.from_bytes(socket.inet_aton(source[0])[2:]))
    return result


def report_name(thread: Tracee, call: str, fd: int, address: int, size: int) -> Steps:
    """Handle getsockname(2) or getpeername(2)."""
    known = _known(thread, fd)
    buffer = thread.scratch.put(bytes(_ADDRESS_BYTES))
    length = thread.scratch.put(_LENGTH.pack(_ADDRESS_BYTES))
    if (result := (yield call, fd, buffer, length)) == 0:
        data = memory.read(thread.tid, buffer, _LENGTH.unpack(memory.read(thread.tid, length, _LENGTH.size))[0])
        if call == "getpeername":
            data = known.peer or _shown(thread, data)
        # Report the address that the container has bound, unless that address is out of date. It is out of date if the
        # tracer deferred the bind(2) call, and connect(2) has since given the socket a port.
        elif known.local and not (known.is_bind_deferred and any(data[2:4])):
            data = known.local
        elif (local := _parse(data)) and not thread.mounts.network.is_host:
            # The kernel has chosen one of the host's IP addresses as the source. Report the container's IP address
            # instead, because programs advertise the result to other containers.
            peer = _parse(known.peer)
            if peer or not (":" in local[0] or local[0] in WILDCARDS):
                data = _pack(data, thread.mounts.network.own_address((peer or local)[0]), local[1])
        _report(thread, data, address, size)
    return result


def describe_peer(thread: Tracee, fd: int, level: int, option: int, address: int, size: int, *_: int) -> Steps:
    """Handle getsockopt(2) for SO_PEERCRED and SO_PEERGROUPS."""
    # SO_PEERGROUPS is reported as unsupported. Programs then look up the groups of the peer's user themselves.
    require(option & INT == SO_PEERCRED, errno.ENOPROTOOPT)
    role = SERVER if _known(thread, fd).peer else CLIENT
    result = yield "getsockopt", fd, level, option, address, size
    if result == 0 and _LENGTH.unpack(memory.read(thread.tid, size, _LENGTH.size))[0] == _PEER.size:
        pid, uid, _gid = _PEER.unpack(memory.read(thread.tid, address, _PEER.size))
        # gVisor returns the caller's own credentials instead of the peer's. Fail in that case, because a server would
        # otherwise believe that every client runs as the server's user.
        require(not (compat.IS_GVISOR and pid == thread.identity.pid), errno.ENOPROTOOPT)
        if pid and uid == os.geteuid():
            peer = thread.table.peers.look_up(pid, role, thread.identity) or (0, 0, 0)
            memory.write(thread.tid, address, _PEER.pack(*peer))
    return result


# --- datagrams


def _recipient(
    thread: Tracee, fd: int, stack: ExitStack, data: bytes, flags: int
) -> Generator[tuple[str | int, ...], int, bytes]:
    """Translate the address of a send call, and prepare the socket if the call also connects or binds it."""
    network = thread.mounts.network
    data = yield from _with_family(thread, fd, data)
    translated = yield from _destination(thread, fd, stack, data)
    if network.is_host or not _parse(data):
        return translated
    known = _known(thread, fd)
    if known.type == socket.SOCK_STREAM and flags & _MSG_FASTOPEN:
        yield from _prepare_connection(thread, fd, known, data, translated)
    elif known.type == socket.SOCK_DGRAM and not (known.local or known.target) and network.is_isolated():
        # The kernel would bind the socket to all of the host's addresses, where other hosts could send to it.
        name = yield from _real_name(thread, fd)
        if (local := _parse(name)) and not local[1]:
            yield from _bind(thread, fd, known, name, *local)
    return translated


def _real_name(thread: Tracee, fd: int) -> Generator[tuple[str | int, ...], int, bytes]:
    buffer = thread.scratch.put(bytes(_ADDRESS_BYTES))
    yield "getsockname", fd, buffer, thread.scratch.put(_LENGTH.pack(_ADDRESS_BYTES))
    return memory.read(thread.tid, buffer, _ADDRESS_BYTES)


def sendto(thread: Tracee, fd: int, buffer: int, length: int, flags: int, address: int, size: int) -> Steps:
    with ExitStack() as stack:
        data = yield from _recipient(thread, fd, stack, _read(thread, address, size), flags)
        return (yield "sendto", fd, buffer, length, flags, thread.scratch.put(data), len(data))


def sendmsg(thread: Tracee, fd: int, message: int, flags: int, *_: int) -> Steps | None:
    header = memory.read(thread.tid, message, _MESSAGE_BYTES)
    return _send(thread, fd, header, flags) if all(_NAME.unpack_from(header)) else None


def _send(thread: Tracee, fd: int, header: bytes, flags: int) -> Steps:
    with ExitStack() as stack:
        if all(name := _NAME.unpack_from(header)):
            data = yield from _recipient(thread, fd, stack, _read(thread, *name), flags)
            header = _NAME.pack(thread.scratch.put(data), len(data)) + header[_NAME.size :]
        return (yield "sendmsg", fd, thread.scratch.put(header), flags)


def sendmmsg(thread: Tracee, fd: int, messages: int, count: int, flags: int, *_: int) -> Steps:
    """Handle sendmmsg(2) by sending only the first message. Callers must already expect a partial send."""
    if not count & INT:
        return 0
    result = yield from _send(thread, fd, memory.read(thread.tid, messages, _MESSAGE_BYTES), flags)
    return _count_one(thread, messages, result)


def _count_one(thread: Tracee, messages: int, result: int) -> int:
    if result >= 0:
        memory.write(thread.tid, messages + _MESSAGE_BYTES, _LENGTH.pack(result))
    return 1 if result >= 0 else result


def recvfrom(thread: Tracee, fd: int, buffer: int, length: int, flags: int, address: int, size: int) -> Steps:
    (room,) = _LENGTH.unpack(memory.read(thread.tid, size, _LENGTH.size))
    if (result := (yield "recvfrom", fd, buffer, length, flags, address, size)) >= 0:
        _correct_sender(thread, fd, address, min(room, *_LENGTH.unpack(memory.read(thread.tid, size, _LENGTH.size))))
    return result


def recvmsg(thread: Tracee, fd: int, message: int, flags: int, *_: int) -> Steps | None:
    return _receive(thread, fd, message, flags) if any(memory.read(thread.tid, message, 8)) else None


def _receive(thread: Tracee, fd: int, message: int, flags: int) -> Steps:
    address, room = _NAME.unpack(memory.read(thread.tid, message, _NAME.size))
    if (result := (yield "recvmsg", fd, message, flags)) >= 0 and address:
        _correct_sender(thread, fd, address, min(room, _NAME.unpack(memory.read(thread.tid, message, _NAME.size))[1]))
    return result


def recvmmsg(thread: Tracee, fd: int, messages: int, count: int, flags: int, *_: int) -> Steps:
    """Handle recvmmsg(2) by receiving only one message."""
    if not count & INT:
        return 0
    return _count_one(thread, messages, (yield from _receive(thread, fd, messages, flags & ~_MSG_WAITFORONE)))


def _correct_sender(thread: Tracee, fd: int, address: int, size: int) -> None:
    with suppress(OSError):  # the data has been received, so the call must not fail
        data = memory.read(thread.tid, address, size)
        if _parse(data):
            known = _known(thread, fd)
            shown = known.peer or _shown(thread, data)
            if shown != data and not known.peer:
                known.senders.pop(shown, None)
                known.senders[shown] = data
                if len(known.senders) > _SENDERS_MAX:
                    del known.senders[next(iter(known.senders))]
            memory.write(thread.tid, address, shown[:size])
