"""A container sees its own files, network and processes. Subordinate IDs show what the kernel does."""

import os
import textwrap

import pytest
from e2e import test_emulated_kernel
from e2e.test_emulated_kernel import PRELUDE
from support.waiting import until

pytestmark = test_emulated_kernel.pytestmark
host = test_emulated_kernel.host
RUN = ("container", "run", "--pull=never", "--rm")
PIDFD_OPEN = """
        def pidfd_open(pid):  # not every build of Python has it
            if ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0) < 0:
                raise OSError(ctypes.get_errno(), "pidfd_open")
"""


def on_network(host, program):
    return host.ctl(*RUN, "box", "python3", "-uc", f"{PRELUDE}import socket\n{textwrap.dedent(program)}")


# --- files of the image


def test_a_reader_of_an_images_file_sees_later_changes(host):
    program = """
        own, inherited = os.open("/data/conf", os.O_RDONLY), os.open("/data/conf", os.O_RDONLY)
        os.read(own, 4)
        gate, opener = os.pipe()
        if not os.fork():
            os.read(gate, 1)
            print(os.read(inherited, 99), os.get_inheritable(inherited))
            os._exit(0)
        os.rename("/data/conf", "/data/moved")
        with open("/data/moved", "a") as file:
            file.write("more")
        print(os.read(own, 99))
        os.write(opener, b"+")
        os.wait()
    """
    assert host.python(program) == "b'inal\\nmore'\nb'original\\nmore' False\n"


@pytest.mark.parametrize("flags", [(), ("--read-only",)])
def test_a_lock_on_an_images_file_excludes_only_its_own_container(host, flags):
    take = """
        import fcntl
        def lock(path):
            fcntl.flock(os.open(path, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        print(*(attempt(lambda: lock(path)) for path in ("/data/conf", "/data/conf", "/data", "/data")))
    """
    holder = PRELUDE + textwrap.dedent(take) + "time.sleep(999)"
    host.ctl(*RUN, "-d", "--name=holder", "--network=none", *flags, "box", "python3", "-uc", holder)
    try:
        until(lambda: host.ctl("container", "logs", "holder"))
        assert host.python(take, *flags) == "ok EAGAIN ok EAGAIN\n"
    finally:
        host.ctl("container", "rm", "-f", "holder")


def test_a_readers_lock_excludes_a_later_writer(host):
    program = """
        import fcntl
        fcntl.lockf(reader := os.open("/data/conf", os.O_RDONLY), fcntl.LOCK_SH)
        if not os.fork():
            print(attempt(lambda: fcntl.lockf(os.open("/data/conf", os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)))
            os._exit(0)
        os.wait()
    """
    assert host.python(program) == "EAGAIN\n"


def test_a_watcher_sees_a_users_new_file_as_created(host):
    program = """
        import struct
        libc = ctypes.CDLL(None)
        libc.inotify_add_watch(fd := libc.inotify_init1(os.O_NONBLOCK), b"/data", 0x3C0)
        open("/data/new", "w").close()
        print(hex(struct.unpack_from("iI", os.read(fd, 999))[1]))
    """
    assert host.python(program, "--user=1000") == "0x100\n"


def test_a_running_container_sees_a_copied_file_in_a_directory_that_it_has_searched(host):
    host.ctl(*RUN, "-d", "--name=searching", "--network=none", "box", "sleep", "999")
    try:
        search = "container", "exec", "searching", "sh", "-c", "cat /data/passwd >/dev/null 2>&1; echo $?"
        assert host.ctl(*search) == "1\n"
        host.ctl("container", "cp", "/etc/passwd", "searching:/data")
        assert host.ctl(*search) == "0\n"
    finally:
        host.ctl("container", "rm", "-f", "searching")


def test_the_old_call_lists_a_directory(host):
    program = """
        import struct
        buffer, names = ctypes.create_string_buffer(999), []
        data = ctypes.string_at(buffer, ctypes.CDLL(None).syscall(78, os.open("/data", 0), buffer, 999))
        while data:
            size = struct.unpack_from("H", data, 16)[0]
            names.append((data[18:size].partition(b"\\0")[0].decode(), data[size - 1]))
            data = data[size:]
        print(sorted(names))
    """
    if os.uname().machine != "x86_64":
        pytest.skip("does not apply: only x86-64 has this call")
    assert host.python(program) == "[('.', 4), ('..', 4), ('conf', 8)]\n"


# --- the network


def test_every_way_to_list_interfaces_shows_the_containers_address(host):
    script = """
        hostname -i
        ip -4 -o addr show eth0 | awk '{sub("/.*", "", $4); print $4}'
        ifconfig eth0 | sed -n 's/.*inet addr:\\([^ ]*\\).*/\\1/p'
        ip route get 198.51.100.1 | sed -n 's/.* src \\([^ ]*\\).*/\\1/p'
        ip route | awk '/default/ {print $3}'
        route -n | awk '$1 == "0.0.0.0" {print $2}'
        cat /sys/class/net/eth0/address
        ip link show eth0 | awk '/ether/ {print $2}'
        echo $(ls /sys/class/net) $(ip -o link | wc -l) $(grep -c : /proc/net/dev)
    """
    *ips, gateway, same_gateway, mac, same_mac, names = host.ctl(*RUN, "box", "sh", "-ec", script).splitlines()
    assert ips == [ips[0]] * 4
    assert (gateway, mac, names) == (same_gateway, same_mac, "eth0 lo 2 2")


def test_the_c_library_lists_the_containers_interfaces(host):
    assert on_network(host, "print([name for _, name in socket.if_nameindex()])") == "['lo', 'eth0']\n"
    assert host.python("import socket; print(socket.if_nameindex())") == "[(1, 'lo')]\n"


def test_the_tables_in_proc_list_the_containers_own_sockets(host):
    program = """
        import socket, subprocess
        servers = [socket.create_server(address) for address in (("0.0.0.0", 8080), ("127.0.0.1", 9090))]
        (client := socket.socket()).bind(("127.0.0.1", 7070))
        client.connect(("127.0.0.1", 8080))
        accepted = servers[0].accept()
        (datagrams := socket.socket(type=socket.SOCK_DGRAM)).bind(("0.0.0.0", 5353))
        (unix := socket.socket(socket.AF_UNIX)).bind("/data/socket")
        lines = subprocess.check_output(["netstat", "-antu"], text=True).splitlines()[2:]
        print(*sorted(" ".join(line.split()[3:]) for line in lines), sep="\\n")
        print([name for line in open("/proc/net/unix").readlines()[1:] for name in line.split()[7:]])
    """
    assert host.python(program).splitlines() == [
        "0.0.0.0:5353 0.0.0.0:*",
        "0.0.0.0:8080 0.0.0.0:* LISTEN",
        "127.0.0.1:7070 127.0.0.1:8080 ESTABLISHED",
        "127.0.0.1:8080 127.0.0.1:7070 ESTABLISHED",
        "127.0.0.1:9090 0.0.0.0:* LISTEN",
        "['/data/socket']",
    ]


def test_each_loopback_address_has_its_own_ports(host):
    program = """
        servers = {ip: socket.create_server((ip, 80)) for ip in ("127.0.0.1", "127.0.0.2", "127.0.0.3")}
        for ip, server in servers.items():
            client = socket.create_connection((ip, 80))
            accepted, peer = server.accept()
            print(accepted.getsockname()[0], peer == client.getsockname(), peer[0])
        print(attempt(lambda: socket.create_connection(("127.0.0.4", 80))))
    """
    expected = [f"127.0.0.{number} True 127.0.0.1" for number in (1, 2, 3)]
    assert on_network(host, program).splitlines() == [*expected, "ECONNREFUSED"]


def test_port_0_picks_a_free_port(host):
    program = """
        def bound(port):
            (new := socket.socket()).bind(("0.0.0.0", port))
            return new
        first = bound(0)
        ports = [port for port in range(first.getsockname()[1] + 1, 65536)][:5]
        servers = [socket.create_server(("0.0.0.0", port)) for port in ports]
        print(bound(0).getsockname()[1] in ports)
    """
    assert on_network(host, program) == "False\n"


@pytest.mark.parametrize("address", [("0.0.0.0", 0), ("0.0.0.0", 7000), ("127.0.0.1", 0)])
@pytest.mark.parametrize("has_network", [True, False])
def test_a_datagrams_sender_can_be_answered(host, address, has_network):
    program = f"""
        import socket
        socket.setdefaulttimeout(60)
        (server := socket.socket(type=socket.SOCK_DGRAM)).bind({address})
        target = "127.0.0.1", server.getsockname()[1]
        for connects in (False, True):
            client = socket.socket(type=socket.SOCK_DGRAM)
            client.connect(target) or client.send(b"?") if connects else client.sendto(b"?", target)
            sender = server.recvfrom(1)[1]
            server.sendto(b"!", sender)
            print(sender == ("127.0.0.1", client.getsockname()[1]), client.recvfrom(1) == (b"!", target))
    """
    assert (on_network(host, program) if has_network else host.python(program)) == "True True\n" * 2


def test_unix_sockets_keep_their_names(host):
    program = """
        import socket
        os.chdir("/data")
        (server := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind("server")
        for name in ("/data/client", "relative", b"\\0short", b"\\0long".ljust(108, b"x"), ""):
            (client := socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind(name)
            client.sendto(b"?", "server")
            sender = server.recvmsg(1)[3]
            server.sendto(b"!", sender)
            print(sender == client.getsockname() == (name or sender), client.recvfrom(1))
    """
    assert host.python(program) == "True (b'!', 'server')\n" * 5


# --- processes


def test_an_exited_child_exists_until_its_parent_waits(host):
    program = """
        if not (child := os.fork()):
            os.setpgid(0, 0)
            os._exit(0)
        os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
        for _ in range(2):
            calls = pidfd_open, lambda pid: os.kill(pid, 15), lambda pid: os.killpg(pid, 15), os.getpgid
            print(*(attempt(lambda: call(child)) for call in calls), str(child) in os.listdir("/proc"))
            attempt(os.wait)
    """
    assert host.python(PIDFD_OPEN + program) == "ok ok ok ok True\nESRCH ESRCH ESRCH ESRCH False\n"


def test_every_id_that_a_process_is_told_works(host):
    program = """
        print(os.getppid(), attempt(lambda: pidfd_open(1)), attempt(lambda: pidfd_open(-1)))
        resource.prlimit(1, resource.RLIMIT_NOFILE, (99, 99))
        print(resource.getrlimit(resource.RLIMIT_NOFILE), os.getpgid(1) == os.getpgid(0))
    """
    assert host.python(PIDFD_OPEN + program) == "0 ok EINVAL\n(99, 99) True\n"


def test_a_process_sees_its_program_by_the_containers_paths(host):
    program = """
        import struct
        vector = dict(struct.iter_unpack("QQ", open("/proc/self/auxv", "rb").read()))
        print(os.path.samefile(ctypes.string_at(vector[31]), "/proc/self/exe"))
        paths = {line.split()[5] for line in open("/proc/self/maps") if " /" in line}
        print(os.path.realpath(sys.executable) in paths, all(map(os.path.exists, paths)))
    """
    assert host.python(program) == "True\nTrue True\n"


def test_a_program_follows_its_file(host):
    script = """
        cp "$(which busybox)" /data/busybox
        /data/busybox sh -c 'mv /data/busybox /data/moved; readlink /proc/$$/exe
            rm /data/moved; readlink /proc/$$/exe; exec -a echo /proc/self/exe again'
    """
    assert host.sh(script.strip()) == "/data/moved\n/data/moved (deleted)\nagain\n"


def test_a_program_runs_from_memory(host):
    program = """
        os.write(fd := ctypes.CDLL(None).memfd_create(b"tool", 1), open("/proc/self/exe", "rb").read())
        os.execve(fd, [sys.executable, "-V"], {**os.environ, "LD_LIBRARY_PATH": f"{sys.base_prefix}/lib"})
    """
    assert host.python(program).startswith("Python 3.")


def test_many_scripts_with_many_arguments_start_at_once(host):
    program = """
        gate, opener = os.pipe()
        for _ in range(16):
            if not os.fork():
                os.close(opener)
                os.dup2(os.open("/dev/null", os.O_WRONLY), 1)
                os.read(gate, 1)
                os.execv("/script", ["x"] * 3000)
        os.close(opener)
        print({os.wait()[1] for _ in range(16)})
    """
    assert host.python(program) == "{0}\n"


def test_shared_memory_of_other_containers_is_not_listed(host):
    program = """
        own = ctypes.CDLL(None).shmget(0, 4096, 0o600)
        print([int(line.split()[1]) for line in open("/proc/sysvipc/shm").readlines()[1:]] == [own])
    """
    other = host.run("python3", "-c", "import ctypes; print(ctypes.CDLL(None).shmget(0, 4096, 0o600))").stdout
    try:
        assert host.python(program) == "True\n"
    finally:
        host.run("python3", "-c", f"import ctypes; ctypes.CDLL(None).shmctl({other}, 0, None)")


def test_a_sysctl_that_only_tunes_lets_a_container_start(host):
    assert host.sh("echo started", "--sysctl=net.core.somaxconn=1024") == "started\n"


def test_a_container_has_its_domain_name(host):
    assert host.sh("cat /proc/sys/kernel/domainname", "--domainname=lab.test") == "lab.test\n"


def test_process_1_dies_at_a_breakpoint(host):
    program = """
        import mmap
        (code := mmap.mmap(-1, 4096, prot=7)).write(b"\\xcc\\xc3")
        ctypes.CFUNCTYPE(None)(ctypes.addressof(ctypes.c_char.from_buffer(code)))()
    """
    if os.uname().machine != "x86_64":
        pytest.skip("does not apply: the instruction is that of x86-64")
    command = "ctl", *RUN, "--network=none", "box", "python3", "-c", PRELUDE + textwrap.dedent(program)
    assert host.run(*command, check=False).returncode == 128 + 5


@pytest.mark.parametrize("host", ["subordinate IDs", "single ID"], indirect=True)
def test_a_rootless_node_accepts_ids_in_sysctls_and_volume_options(host):
    options = "--opt=type=tmpfs", "--opt=device=tmpfs", "--opt=o=size=1m,uid=1000,gid=2000,mode=700"
    host.ctl("container", "volume", "create", *options, "scratch")
    flags = "--volume=scratch:/scratch", "--user=1000", "--sysctl=net.ipv4.ping_group_range=0 2147483647"
    assert host.sh("touch /scratch/file; stat -c %u:%g /scratch", *flags) == "1000:2000\n"
