"""Finishes the system calls that take or return socket addresses. ``network.py`` translates the addresses."""

import errno
import os
import socket
import stat
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from knarr.cri_runtime.ptrace_isolation import datagram_relay, interfaces, multicast, netlink
from knarr.cri_runtime.ptrace_isolation.datagram_relay import DatagramRelay
from knarr.cri_runtime.ptrace_isolation.descriptors import call_on_copy, open_sockets
from knarr.cri_runtime.ptrace_isolation.multicast import NO_CHOICE, Choice
from knarr.cri_runtime.ptrace_isolation.network import LOCALHOST_6, WILDCARDS, Network, Socket, is_local
from knarr.cri_runtime.ptrace_isolation.paths import LayerFile
from knarr.cri_runtime.ptrace_isolation.socket_calls import (
    INET,
    INET6,
    bind_for,
    call_with,
    get_option,
    pack,
    parse,
    real_name,
    report,
    set_option,
    short_address,
    type_of,
    with_family,
)
from knarr.cri_runtime.ptrace_isolation.unix_names import UnixNames
from knarr.cri_runtime.syscalls import memory
from knarr.cri_runtime.syscalls.creation import Creation
from knarr.cri_runtime.syscalls.files import File
from knarr.cri_runtime.syscalls.handlers.arguments import is_only_path
from knarr.cri_runtime.syscalls.handlers.sockets import (
    ADDRESS_BYTES,
    LENGTH,
    PEER,
    UNIX,
    path_in,
)
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.cri_runtime.syscalls.peers import CLIENT, SERVER
from knarr.cri_runtime.syscalls.results import Injection, Steps
from knarr.cri_runtime.syscalls.threads import Thread
from knarr.cri_runtime.syscalls.walk import INT
from knarr.linux import compat
from knarr.linux.constants import SO_DOMAIN, SO_PEERCRED
from knarr.network.loopback import accounts, addresses
from knarr.network.loopback.addresses import LOCALHOST, Endpoint
from knarr.network.loopback.cluster import REFUSED

_BIND_TRIES = 20
_SENDERS_MAX = 1024
_HOSTS_MAX = 32
_SOCKET_TYPE, _SO_REUSEPORT, _SO_ATTACH_REUSEPORT_CBPF = 0xF, 15, 51


class RoutedSockets:
    """Implements the protocol ``Sockets`` on the host's loopback addresses, together with ``messages.py``."""

    def __init__(self, network: Network, unix: UnixNames, netlink_address: bytes, relay: DatagramRelay) -> None:
        self._network = network
        self._unix = unix
        self._relay = relay
        self._netlink_address = netlink_address

    def _known(self, thread: Thread, fd: int) -> Socket:
        try:
            st = os.stat(f"/proc/{thread.tid}/fd/{fd & INT}")
        except FileNotFoundError:
            raise OSError(errno.EBADF, "no such descriptor") from None
        if not stat.S_ISSOCK(st.st_mode):
            raise OSError(errno.EBADF if is_only_path(thread, fd) else errno.ENOTSOCK, "not a socket")
        return self._network.socket_of(st.st_ino, lambda: open_sockets(thread.table))

    def _shown(self, data: bytes, is_sender: bool = False) -> bytes:
        network = self._network
        if data.startswith(UNIX):
            return self._unix.shown(data)
        endpoint = parse(data)
        if not (endpoint and endpoint[0].startswith("127.")):
            return data
        shown = (network.shown_sender if is_sender else network.shown)(*endpoint)
        return data if shown == endpoint else pack(data, *shown)

    def open_netlink(self, thread: Thread, kind: int) -> Steps | None:
        return None if self._network.is_host else self._open_netlink(thread, kind)

    def _open_netlink(self, thread: Thread, kind: int) -> Steps:
        require(kind & _SOCKET_TYPE in (socket.SOCK_RAW, socket.SOCK_DGRAM), errno.ESOCKTNOSUPPORT)
        if (fd := (yield "socket", socket.AF_UNIX, kind & ~_SOCKET_TYPE | socket.SOCK_DGRAM, 0)) < 0:
            return fd
        port = int.from_bytes(os.urandom(4)) >> 1
        result = yield from call_with(thread, "bind", fd, netlink.real_address(port))
        if result := result or (yield from call_with(thread, "connect", fd, self._netlink_address)):
            yield "close", fd
            return result
        known = self._known(thread, fd)
        known.local, known.peer = netlink.visible_address(port), netlink.visible_address(0)
        return fd

    def _is_netlink(self, thread: Thread, fd: int, address: bytes) -> bool:
        return address.startswith(netlink.NETLINK) and self._known(thread, fd).peer.startswith(netlink.NETLINK)

    def control(self, thread: Thread, _fd: int, request: int, address: int, *_: int) -> int | None:
        """Handle ioctl(2) for a request that concerns sockets, interfaces or routes."""
        if self._network.is_host:
            return None
        return interfaces.control(self._network.netns, thread, request & INT, address)

    def _destination(
        self, thread: Thread, fd: int, stack: ExitStack, data: bytes, file: File | None, choice: Choice = NO_CHOICE
    ) -> Injection[bytes]:
        """Translate the destination address of a connect or send call into the corresponding address on the host.

        ``choice`` is the interface that the call's ancillary data names.
        """
        if isinstance(file, LayerFile):
            return short_address(stack, file.node.host)
        if data.startswith(UNIX):
            return self._unix.abstract(data)
        network = self._network
        if (endpoint := parse(data)) is None:
            return data
        known = self._known(thread, fd)
        kind = yield from type_of(thread, fd, known)
        if network.is_host:
            return (yield from self._destination_of_host(thread, fd, known, data, endpoint))
        if kind == socket.SOCK_DGRAM and network.is_group(endpoint[0]):
            via = multicast.interface_to(network.netns, known, endpoint[0], choice)
            return (yield from self._through_relay(thread, fd, known, data, endpoint, via))
        # If this is a reply to a recent sender, use that sender's real address. network.route() could refuse the
        # reply: a sender on the host appears to have the gateway's address, which an internal network lacks.
        sender = parse(known.senders.get(pack(data, *endpoint), b""))
        if not (sender or network.is_allowed(*endpoint, kind)):
            # A packet filter would drop the packets, so that a connection would time out in the end.
            require(kind == socket.SOCK_DGRAM, errno.ETIMEDOUT)
            return pack(data, LOCALHOST, network.site)
        on_host = sender or network.route(*endpoint, kind)
        if kind == socket.SOCK_DGRAM and not (on_host or is_local(endpoint[0]) or ":" in endpoint[0]):
            try:
                needs_relay = datagram_relay.is_needed(known, endpoint)
            except PermissionError:  # a router would not forward a broadcast to the host's network either
                return pack(data, LOCALHOST, network.site)
            if needs_relay:
                return (yield from self._through_relay(thread, fd, known, data, endpoint, None))
        if kind == socket.SOCK_DGRAM and on_host and addresses.scope_of(on_host) and not sender:
            known.recipients.pop(on_host, None)
            if not is_local(endpoint[0]):  # the reply must seem to come from there, which may be a Service's address
                remember(known.recipients, on_host, endpoint)
        if kind == socket.SOCK_DGRAM and on_host and addresses.scope_of(on_host):
            yield from self._learn_port(thread, fd, known)
            on_host = network.find_client(on_host, endpoint[1]) or on_host
        scope = addresses.scope_of(on_host) if on_host else 0
        host = on_host or endpoint
        if kind == socket.SOCK_DGRAM:
            network.claim(known, endpoint[0])
        if kind == socket.SOCK_DGRAM and not network.may_send(known, host):
            return pack(data, LOCALHOST, network.site)  # the pod's supervisor has bound this port, and never reads
        if on_host and scope and not accounts.may_reach(on_host, kind):
            require(kind == socket.SOCK_STREAM, errno.ECONNREFUSED)
            # Make the connection fail with ECONNREFUSED, by redirecting it to a port that the pod's supervisor has
            # bound but does not listen on.
            return pack(data, LOCALHOST, network.site)
        if kind == socket.SOCK_DGRAM:
            yield from _set_ip_options(thread, fd, known, network.password if scope else b"")
        if kind == socket.SOCK_DGRAM and known.on_host and not scope and ":" not in host[0] and host not in known.hosts:
            known.hosts = [host, *known.hosts][:_HOSTS_MAX]
            yield from self._require_password(thread, fd, known)
        return pack(data, *on_host) if on_host else data

    def _through_relay(
        self, thread: Thread, fd: int, known: Socket, like: bytes, to: Endpoint, via: interfaces.Interface | None
    ) -> Injection[bytes]:
        """Prepare a UDP socket to send to another host or to a group, and return the real address for that."""
        yield from self._learn_port(thread, fd, known)
        self._network.claim(known, socket.inet_ntoa(via.ip) if via else to[0])
        yield from _set_ip_options(thread, fd, known, self._network.password)
        return pack(like, *self._relay.address_for(thread, fd, known, to, via))

    def _destination_of_host(
        self, thread: Thread, fd: int, known: Socket, data: bytes, endpoint: Endpoint
    ) -> Injection[bytes]:
        """Translate a destination for a process on the host's network, which changes only the cluster's addresses."""
        on_host = self._network.route(*endpoint, known.type)
        is_private = on_host is not None and bool(addresses.scope_of(on_host))
        if on_host and is_private and not accounts.may_reach(on_host, known.type):
            on_host = REFUSED
        if known.type == socket.SOCK_DGRAM and is_private != bool(known.options):
            known.options = self._network.password if is_private else b""
            yield from set_option(thread, fd, socket.IPPROTO_IP, accounts.IP_OPTIONS, known.options)
        if known.type == socket.SOCK_DGRAM and on_host:
            remember(known.recipients, on_host, endpoint)
        return pack(data, *on_host) if on_host else data

    def _learn_port(self, thread: Thread, fd: int, known: Socket) -> Injection[None]:
        """Find the port of a UDP client on the host, by which a receiver can tell its pod. Bind it if needed."""
        if known.on_host or known.real_port:
            return
        name = yield from real_name(thread, fd, known)
        if parse(name) and not any(name[2:4]):
            is_isolated = self._network.is_isolated()
            yield from bind_for(thread, fd, known, pack(name, LOCALHOST, 0) if is_isolated else name)
            name = yield from real_name(thread, fd, known)
            known.source = parse(name) if is_isolated else None
        known.real_port = int.from_bytes(name[2:4]) if parse(name) else 0

    def _require_password(self, thread: Thread, fd: int, known: Socket) -> Steps:
        """Attach a filter to a UDP socket, so that the socket drops datagrams from the host's other users.

        The filter accepts datagrams that carry the node's password (see ``accounts.py``), and replies from addresses to
        which the socket has recently sent.
        """
        program = accounts.socket_filter(self._network.password, known.hosts)
        value = accounts.describe_filter(program, thread.scratch.put(program))
        return set_option(thread, fd, socket.SOL_SOCKET, accounts.SO_ATTACH_FILTER, value)

    def bind_file(self, thread: Thread, fd: int, address: bytes, creation: Creation) -> Steps:
        known = self._known(thread, fd)
        with ExitStack() as stack, creation.begin(has_steps=False) as host:
            if result := (yield from call_with(thread, "bind", fd, real := short_address(stack, host))):
                raise OSError(-result, "cannot bind")
            os.chmod(host, stat.S_IMODE(creation.mode))
            creation.finish(host)
        known.local = UNIX + path_in(address) + b"\0"
        self._unix.remember(real, known.local)
        return 0

    def bind(self, thread: Thread, fd: int, address: bytes) -> Steps:
        known = self._known(thread, fd)
        if self._is_netlink(thread, fd, address):
            return 0
        if address == UNIX and not known.local:  # the caller leaves the name to the kernel
            address += b"\0" + os.urandom(3).hex()[:5].encode()
        if path_in(address):
            return (yield from call_with(thread, "bind", fd, address))
        if address.startswith(UNIX):
            result = yield from call_with(thread, "bind", fd, self._unix.abstract(address))
            if result == 0 and address != UNIX:
                known.local = address
            return result
        data = yield from with_family(thread, fd, address)
        endpoint = parse(data)
        kind = yield from type_of(thread, fd, known)
        # The address of a UDP client is not translated, because a socket that is bound to a loopback address cannot
        # reach other hosts.
        is_client = kind == socket.SOCK_DGRAM and endpoint and endpoint[0] in WILDCARDS and not endpoint[1]
        network = self._network
        if endpoint is None or network.is_host:
            return (yield from call_with(thread, "bind", fd, address))
        if is_client and not network.is_isolated():
            if not (result := (yield from call_with(thread, "bind", fd, address))):
                yield from self._learn_port(thread, fd, known)
                network.claim(known)
            return result
        ip, port = endpoint
        network.require_own(ip)
        require(not known.is_bind_deferred, errno.EINVAL)
        scope = network.scope_of(ip, port, known)
        is_stream = kind == socket.SOCK_STREAM
        if port or not is_stream:
            known.sharing = ()
            for option in socket.SO_REUSEADDR, _SO_REUSEPORT:
                known.sharing += (option,) if (yield from get_option(thread, fd, option)) else ()
        if port and (is_stream or not known.sharing):
            network.require_free(ip, port, scope, kind)
        if not is_stream and known.sharing and not compat.IS_GVISOR:
            return (yield from self._bind_shared(thread, fd, known, data, ip, port))
        # Leave it to the kernel to refuse a socket that has a port already, or that has another family.
        if is_stream and (yield from real_name(thread, fd, known)).startswith(data[:2] + bytes(2)):
            if port:
                network.promise(ip, port, known, lambda: open_sockets(thread.table))
            if not (ip.startswith("127.") or ip == LOCALHOST_6):
                known.local, known.is_bind_deferred = pack(data, ip, port or network.free_port(kind)), True
                return 0
        return (yield from self._bind(thread, fd, known, data, ip, port))

    def _bind_shared(self, thread: Thread, fd: int, known: Socket, like: bytes, ip: str, port: int) -> Steps:
        """Bind a UDP socket so that each socket that shares its port can get a copy of a multicast datagram."""
        on_host = addresses.endpoint(self._network.site, port, self._network.scope_of(ip, port, known))
        has_company = addresses.is_taken(on_host, known.type)
        yield from set_option(thread, fd, socket.SOL_SOCKET, _SO_REUSEPORT, LENGTH.pack(1))
        if (result := (yield from self._bind(thread, fd, known, like, ip, port))) == 0 and has_company:
            yield from _steer(thread, fd, known, prefers_newest=known.sharing == (socket.SO_REUSEADDR,))
        return result

    def _bind(self, thread: Thread, fd: int, known: Socket, like: bytes, ip: str, requested_port: int) -> Steps:
        network = self._network
        kind = yield from type_of(thread, fd, known)
        if kind != socket.SOCK_STREAM:
            yield from self._require_password(thread, fd, known)
        for _ in range(_BIND_TRIES):
            port = requested_port or network.free_port(kind)
            scope = network.scope_of(ip, port, known)
            announce = network.prepare_binding(ip, port, kind)
            on_host = addresses.endpoint(network.site, port, scope)
            result = yield from call_with(thread, "bind", fd, pack(like, *on_host))
            if requested_port or result != -errno.EADDRINUSE:
                break
        if result == 0:
            announce(scope)
            known.local = pack(like, ip, port)
            known.on_host, known.is_bind_deferred = on_host, False
        return result

    def listen(self, thread: Thread, fd: int, backlog: int) -> Steps:
        known = self._known(thread, fd)
        if known.sharing is not None and _SO_REUSEPORT not in known.sharing and (local := parse(known.local)):
            # Another socket may have begun to listen on the port since bind(2).
            self._network.require_free(*local, self._network.scope_of(*local, known))
        is_unbound = not (known.on_host or self._network.is_host)
        family = (yield from get_option(thread, fd, SO_DOMAIN)) if is_unbound else 0
        # Bind an unbound socket first, because listen(2) would otherwise bind it to all of the host's addresses.
        if family in (socket.AF_INET, socket.AF_INET6):
            like, ip = (INET6, "::") if family == socket.AF_INET6 else (INET, "0.0.0.0")
            if result := (yield from self._bind(thread, fd, known, like, *(parse(known.local) or (ip, 0)))):
                return result
        known.listens_since = known.listens_since or int(time.monotonic())
        return (yield "listen", fd, backlog)

    def accept(self, thread: Thread, fd: int, address: int, size: int, *_: int) -> Steps:
        return self.accept4(thread, fd, address, size, 0)

    def accept4(self, thread: Thread, fd: int, address: int, size: int, flags: int, *_: int) -> Steps:
        network = self._network
        admits = network.connections.admits
        listener = self._known(thread, fd)
        buffer = thread.scratch.put(bytes(ADDRESS_BYTES))
        while True:
            length = thread.scratch.put(LENGTH.pack(ADDRESS_BYTES))
            if (result := (yield "accept4", fd, buffer, length, flags)) < 0:
                return result
            data = memory.read(thread.tid, buffer, LENGTH.unpack(memory.read(thread.tid, length, LENGTH.size))[0])
            client = parse(data)
            if not (client and listener.on_host) or admits(client, listener.on_host, listener.listens_since):
                break
            yield "close", result  # the client is another user of the host, so reject the connection
        accepted = self._known(thread, result)
        accepted.local = listener.local
        if client and listener.on_host and (local := parse(listener.local)):
            peer = network.shown(*client)
            accepted.peer = pack(data, *peer)
            is_specific = local[0] not in WILDCARDS
            accepted.local = listener.local if is_specific else pack(data, network.own_address(peer[0]), local[1])
            accepted.type, accepted.target, accepted.link = socket.SOCK_STREAM, data, network.link_from(client)
        if address:
            report(thread, accepted.peer or self._shown(data), address, size)
        return result

    def _set_v6_only(self, thread: Thread, fd: int, address: int) -> int | None:
        """Handle IPV6_V6ONLY by remembering the value, without setting it on the real socket.

        The real socket must still be able to use IPv4, because the tracer binds it to an IPv4 address on the host.
        """
        if self._network.is_host:
            return None
        self._known(thread, fd).is_v6_only = any(memory.read(thread.tid, address, LENGTH.size))
        return 0

    def report_option(self, thread: Thread, fd: int, level: int, address: int, size: int) -> int | None:
        known = self._known(thread, fd)
        if not any(value := known.multicast_ip if level == socket.IPPROTO_IP else LENGTH.pack(known.is_v6_only)):
            return None
        report(thread, value, address, size)
        return 0

    def connect(self, thread: Thread, fd: int, address: bytes, file: File | None) -> Steps:
        if self._is_netlink(thread, fd, address):
            return 0
        known = self._known(thread, fd)
        with ExitStack() as stack:
            translated = yield from self._destination(thread, fd, stack, address, file)
            yield from self._prepare_connection(thread, fd, known, address, translated)
            return (yield from call_with(thread, "connect", fd, translated))

    def _prepare_connection(self, thread: Thread, fd: int, known: Socket, data: bytes, translated: bytes) -> Steps:
        """Prepare a socket that is about to connect to the address ``data``, whose real address is ``translated``."""
        network = self._network
        requested, on_host = parse(data), parse(translated)
        is_stream = known.type == socket.SOCK_STREAM
        if is_stream and translated == known.target:  # programs repeat the call to see whether they are connected
            return 0
        known.target, known.is_silenced = translated, False
        if not is_stream and known.sharing == (socket.SO_REUSEADDR,):  # it must not get the datagrams of other peers
            yield from _steer(thread, fd, known, prefers_newest=False)
        known.link = (
            network.link_to(known, requested, on_host) if requested and on_host and not network.is_host else None
        )
        known.destination = None if requested and pack(data, *requested) in known.senders else requested
        if not (requested and on_host and translated != data):
            known.peer = data if data.startswith(UNIX) else b""
            return 0
        known.peer = pack(data, LOCALHOST if requested[0] in WILDCARDS else requested[0], requested[1])
        if not on_host[0].startswith("127."):  # a Service's backend outside the cluster, which loopback cannot reach
            return 0
        if known.is_bind_deferred and known.sharing is not None and (local := parse(known.local)):
            result = yield from self._bind(thread, fd, known, data, *local)  # the container has chosen the port
            require(result == 0, -result)
        elif (
            is_stream
            and (known.is_bind_deferred or not known.local)
            and (addresses.scope_of(on_host) or not network.is_host)
        ):
            yield from self._bind_source(thread, fd, known, data, requested[0])
        if is_stream and (source := known.on_host or known.source):
            network.connections.vouch(source, on_host)
        return 0

    def _bind_source(self, thread: Thread, fd: int, known: Socket, like: bytes, ip: str) -> Steps:
        """Bind a client's socket to a source address by which the server's tracer identifies the client's container.

        The source address also encodes whether the client is connecting to its own container's localhost.
        """
        network = self._network
        promised_port = int.from_bytes(known.local[2:4])
        for attempt in range(_BIND_TRIES):
            source = network.source_for(ip, 0 if attempt else promised_port)
            result = yield from bind_for(thread, fd, known, pack(like, *source))
            if result != -errno.EADDRINUSE:
                break
        if result == 0 and network.is_host:
            known.source = parse((yield from real_name(thread, fd, known)))
            known.local = pack(like, network.own_address(ip), known.source[1] if known.source else 0)
        elif result == 0:
            known.source, known.is_bind_deferred = source, False
            known.local = pack(like, network.own_address(ip), int.from_bytes(socket.inet_aton(source[0])[2:]))
        return result

    def report_name(self, thread: Thread, call: str, fd: int, address: int, size: int, *_: int) -> Steps:
        """Handle getsockname(2) or getpeername(2)."""
        known = self._known(thread, fd)
        if call == "getsockname" and known.local and not known.is_bind_deferred:
            report(thread, known.local, address, size)
            return 0
        buffer = thread.scratch.put(bytes(ADDRESS_BYTES))
        length = thread.scratch.put(LENGTH.pack(ADDRESS_BYTES))
        if (result := (yield call, fd, buffer, length)) == 0:
            data = memory.read(thread.tid, buffer, LENGTH.unpack(memory.read(thread.tid, length, LENGTH.size))[0])
            if call == "getpeername":
                data = known.peer or self._shown(data)
            # Report the address that the container has bound, unless that address is out of date. It is out of date if
            # the tracer deferred the bind(2) call, and connect(2) has since given the socket a port.
            elif known.local and not any(data[2:4]):
                data = known.local
            elif (local := parse(data)) and not self._network.is_host:
                # The kernel has chosen one of the host's IP addresses as the source. Report the container's IP address
                # instead, because programs advertise the result to other containers.
                peer = parse(known.peer)
                if peer or not (":" in local[0] or local[0] in WILDCARDS):
                    port = int.from_bytes(known.local[2:4]) or local[1]
                    data = pack(data, self._network.own_address((peer or local)[0]), port)
            report(thread, data, address, size)
        return result

    def ask_peer(self, thread: Thread, fd: int, answer: Callable[[bytes, int], int]) -> Steps:
        role = SERVER if self._known(thread, fd).peer else CLIENT
        buffer, length = thread.scratch.put(bytes(PEER.size)), thread.scratch.put(LENGTH.pack(PEER.size))
        if result := (yield "getsockopt", fd, socket.SOL_SOCKET, SO_PEERCRED, buffer, length):
            return result
        real = memory.read(thread.tid, buffer, PEER.size)
        # gVisor returns the caller's own credentials instead of the peer's. Fail in that case, because a server would
        # otherwise believe that every client runs as the server's user.
        require(not (compat.IS_GVISOR and PEER.unpack(real)[0] == thread.identity.pid), errno.ENOPROTOOPT)
        return answer(real, role)


def _set_ip_options(thread: Thread, fd: int, known: Socket, options: bytes) -> Injection[None]:
    if known.options != options:
        option = socket.IPPROTO_IP, accounts.IP_OPTIONS
        if call_on_copy(thread, fd, known.inode, "setsockopt", *option, options, len(options)) != 0:
            yield from set_option(thread, fd, *option, options)
        known.options = options


def _steer(thread: Thread, fd: int, known: Socket, prefers_newest: bool) -> Injection[None]:
    program = multicast.steering_program(known, prefers_newest)
    value = accounts.describe_filter(program, thread.scratch.put(program))
    with suppress(OSError):  # the kernel then chooses a socket by the sender's address
        yield from set_option(thread, fd, socket.SOL_SOCKET, _SO_ATTACH_REUSEPORT_CBPF, value)


def remember[K, V](recent: dict[K, V], key: K, value: V) -> None:
    """Add an entry to a socket's table of recent peers, and drop the oldest entry if the table is full."""
    recent.pop(key, None)
    recent[key] = value
    if len(recent) > _SENDERS_MAX:
        del recent[next(iter(recent))]
