"""The supervisor of a pod: it holds the pod's namespaces, is the parent of its containers, and outlives the daemon.

A supervisor is forked before it is needed: with namespaces like those of the last pod, but without a pod. It serves the
daemon over the connection that it was forked with. When that closes, it accepts a new one at ``supervisor.sock`` in
the pod's state directory. It writes a container's exit to disk before it reports it.

On SIGTERM it stops its containers gracefully (``termination.py``), and exits.
"""

import os
import signal
import socket

from knarr.cri_runtime.linux.namespace import loopback_up, unshare
from knarr.cri_runtime.linux.process import prctl, set_name
from knarr.cri_runtime.shim import messages, pause, termination, userns
from knarr.cri_runtime.shim.container import Container
from knarr.cri_runtime.shim.execs import Exec
from knarr.cri_runtime.shim.failures import Failure, Steps
from knarr.cri_runtime.shim.id_emulation import IdEmulator
from knarr.cri_runtime.shim.interception import Interceptions
from knarr.cri_runtime.shim.loop import Channel, Loop, close_all
from knarr.cri_runtime.shim.pod_setup import DEFAULT_SYSCTLS, apply_settings, enter_namespace, make_shm, write_sysctl
from knarr.cri_runtime.shim.spawn import HostNamespaces, open_process, set_size
from knarr.cri_runtime.shim.volumes import ProcMount
from knarr.linux.constants import (
    CLONE_NEWIPC,
    CLONE_NEWNET,
    CLONE_NEWUTS,
    MNT_DETACH,
    MS_BIND,
    MS_NODEV,
    MS_NOEXEC,
    MS_NOSUID,
    PR_SET_CHILD_SUBREAPER,
)
from knarr.linux.mount import mount, umount2

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.lease import Lease
    from knarr.cri_runtime.shim.messages import Message
    from knarr.cri_runtime.shim.spawn import SharedPidNamespace
    from knarr.cri_runtime.shim.spec import Spec

    Result = tuple[Message, tuple[int, ...]]

SOCKET = "supervisor.sock"
NETNS = "netns"
SHARED = "shared"
"""A small tmpfs in the pod's directory, for what its containers share: ``shm``, and the files of
:mod:`knarr.cri_runtime.pod.files`."""
SHM = "shm"
SPARE = "knarr-spare"
"""The process name of a supervisor that has no pod yet."""


def main(kind: "Message", connection: socket.socket, host_namespaces: HostNamespaces, empty_root: int) -> None:
    """Create the namespaces of ``kind``, wait for the pod, and supervise it until a quit request. Return if the daemon
    exits before it sends a pod. ``empty_root``: see :mod:`pause`."""
    step = Steps()
    supervisor = Supervisor(host_namespaces, empty_root)
    failure: BaseException | None = None
    try:
        supervisor.make_namespaces(kind, step)
    except BaseException as err:
        failure = err  # reported when the daemon sends a pod
    reader = messages.Reader(connection)
    try:
        while not (received := reader.receive()):
            pass
    except EOFError:
        return
    request, fds = received[0]
    try:
        if failure:
            raise failure
        supervisor.take(request["pod"], step)
    except BaseException as err:
        supervisor.tear_down()
        messages.send(connection, {"seq": request["seq"], "error": Failure.of(step.current, err).to_dict()})
        return
    supervisor.serve(connection, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, fds[0]), request["seq"])


class Supervisor:
    """The state of a supervisor, and its handlers for the daemon's requests.

    The daemon describes a pod in two dictionaries. ``kind`` decides which namespaces are created: network, join (the
    path of another pod's network namespace), ipc, pid (``pod``, ``host``, ...) and userns. ``pod`` repeats these and
    adds state (its directory), shm_bytes, loopback (bring it up), id, hostname (empty: leave it) and sysctls. For a
    pre-created sandbox, ``ahead`` replaces the last three, which follow with the request ``settle``.
    """

    def __init__(self, host_namespaces: HostNamespaces, empty_root: int) -> None:
        self._host_namespaces = host_namespaces
        self._empty_root = empty_root
        self._state = ""
        self._loop = Loop()
        self._emulator = IdEmulator(self._loop)
        self._channel: Channel | None = None
        self._containers: dict[str, Container] = {}
        self._interceptions = Interceptions(self._loop, self._containers, self._prepare, self._send)
        self._execs: list[Exec] = []
        self._stopping: list[int] = []
        self._terminations: list[termination.Termination] | None = None
        self._dying = self._precreated = False
        self._pod_init = self._pod_pid_namespace = self._pod_proc = self._user_namespace = -1

    # --- the pod

    def make_namespaces(self, kind: "Message", step: Steps) -> None:
        """Create the namespaces before a pod is assigned. They disappear when this process exits. Raises OSError."""
        set_name(SPARE)
        prctl(PR_SET_CHILD_SUBREAPER, 1)
        step("make namespaces")
        own_network = kind["network"] == "pod"
        own_name = (kind.get("uts") or kind["network"]) == "pod"
        flags = (CLONE_NEWUTS if own_name else 0) | (CLONE_NEWIPC if kind["ipc"] == "pod" else 0)
        if kind["join"]:
            step("enter the other pod's network")
            enter_namespace(kind["join"], CLONE_NEWNET)
        elif own_network:
            flags |= CLONE_NEWNET
        if kind["userns"]:
            self._user_namespace = userns.create_namespace(kind["userns"], flags)
        elif flags:
            unshare(flags)
        if flags & CLONE_NEWNET:
            step("let users open ports and ping")
            for name, value in DEFAULT_SYSCTLS:
                write_sysctl(name, value)
        if kind["pid"] == "pod":
            step("make the pod's process namespace")
            # Before SIGCHLD is handled: a process that inherits it ignored need not reap its children.
            self._make_pod_init()
        self._listen_to_signals()

    def take(self, pod: "Message", step: Steps) -> None:
        """Become the supervisor of ``pod``. Raises OSError; :meth:`tear_down` undoes it."""
        self._state = pod["state"]
        if pod["network"] == "pod":
            step("pin the network namespace")
            path = f"{self._state}/{NETNS}"
            os.close(os.open(path, os.O_CREAT | os.O_RDONLY | os.O_CLOEXEC, 0o600))
            mount("/proc/self/ns/net", path, "", MS_BIND)
        if donor := pod.get("join_ipc"):  # the pid of another pod's supervisor
            step("enter the other pod's IPC namespace")
            enter_namespace(f"/proc/{donor}/ns/ipc", CLONE_NEWIPC)
        if pod.get("loopback"):  # only for a pod without a network; otherwise the network's code does it
            step("bring loopback up")
            loopback_up()
        step("mount what containers share")
        shared = f"{self._state}/{SHARED}"
        os.mkdir(shared)
        mount("shm", shared, "tmpfs", MS_NOSUID | MS_NODEV | MS_NOEXEC, f"mode=700,size={pod['shm_bytes']}")
        if pod["ipc"] == "pod":
            make_shm(f"{shared}/{SHM}", pod.get("userns"))
        self._precreated = pod.get("ahead", False)
        if not self._precreated:
            apply_settings(pod, step)

    def _make_pod_init(self) -> None:
        """Start process 1 of a pod whose containers share a process namespace. It reaps orphans and does nothing else;
        see :mod:`pause`."""
        self._pause_socket, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
        self._pod_init = pause.start(child_end.fileno(), self._empty_root)
        child_end.close()
        self._pod_pid_namespace = os.open(f"/proc/{self._pod_init}/ns/pid", os.O_RDONLY | os.O_CLOEXEC)

    def tear_down(self) -> None:
        """Kill the pod's init process and remove the mounts that would outlive the supervisor. Idempotent."""
        if self._pod_init > 0:
            os.kill(self._pod_init, signal.SIGKILL)
            # The event loop does not reap now, so do it here. Process 1 is the last of its namespace to exit.
            while os.waitpid(-1, 0)[0] != self._pod_init:
                pass
            self._pod_init = -1
        if self._state:
            for name in (NETNS, SHARED):
                try:
                    umount2(f"{self._state}/{name}", MNT_DETACH)
                except OSError:
                    pass  # never mounted, or gone already

    # --- serving

    def _listen_to_signals(self) -> None:
        self._wake, wake_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wake_writer, warn_on_full_buffer=False)
        for number in (signal.SIGCHLD, signal.SIGTERM):
            signal.signal(number, lambda *_: None)
        self._loop.watch(self._wake, self._on_signals)

    def serve(self, connection: socket.socket, listener: socket.socket, pod_seq: int) -> None:
        """Acknowledge the request that assigned the pod (``pod_seq``), then serve requests until told to quit."""
        self._listener = listener
        self._loop.watch(listener.fileno(), self._accept)
        self._adopt(connection)
        self._send({"seq": pod_seq, "ok": {"pid": os.getpid()}})
        self._loop.run()

    def _accept(self) -> None:
        connection, _ = self._listener.accept()
        self._adopt(connection)

    def _adopt(self, connection: socket.socket) -> None:
        """Switch to a new daemon connection, closing any connection left over from a previous daemon."""
        if self._channel:
            self._channel.close()
            self._channel = None
            self._kill_execs()
        self._channel = Channel(self._loop, connection, self._on_request, self._on_end)

    def _on_end(self) -> None:
        self._channel = None
        self._kill_execs()
        if self._precreated:  # pre-created for a request that will not come
            self.tear_down()
            self._loop.stopping = True

    def _kill_execs(self) -> None:
        """Kill exec processes after the daemon disconnects, because nothing would enforce their timeouts."""
        for running in self._execs:
            if not running.stays:
                running.kill(signal.SIGKILL)

    def _send(self, message: "Message", fds: tuple[int, ...] = ()) -> None:
        if self._channel:
            self._channel.send(message, fds)
        else:
            for fd in fds:
                os.close(fd)

    def _on_request(self, request: "Message", fds: list[int]) -> None:
        handler = getattr(self, f"_do_{request['op']}")
        try:
            response = handler(request, fds)
        except (OSError, Failure, KeyError, ValueError) as err:
            failure = Failure.of(request["op"], err)
            self._send({"seq": request["seq"], "error": failure.to_dict()})
            return
        if response is not None:
            self._send({"seq": request["seq"], "ok": response[0]}, response[1])

    # --- requests: each handler returns (ok, fds), or None if the response is sent later

    def _do_settle(self, request: "Message", fds: list[int]) -> "Result":
        step = Steps()
        try:
            apply_settings(request, step)
        except OSError as err:
            raise Failure.of(step.current, err) from err
        self._precreated = False
        return {}, ()

    def _do_prepare(self, request: "Message", fds: list[int]) -> None:
        self._containers[request["container"]] = self._prepare(request["directory"])

    def _prepare(self, directory: str, lease: "Lease | None" = None) -> Container:
        if self._terminations is not None:
            raise Failure("begin", 0, "", "the pod is terminating")
        container = Container(self._loop, directory, lease)
        if process := container.spec.get("target_process"):
            with open_process(process[0], process[1], "join the other container's process namespace") as target:
                others: SharedPidNamespace = (target, ProcMount("/proc", target))
                container.prepare(self._host_namespaces, self._user_namespace, others, self._emulator)
        else:
            others = self._shared_pid_namespace(container.spec)
            container.prepare(self._host_namespaces, self._user_namespace, others, self._emulator)
        return container

    def _do_start(self, request: "Message", outputs: list[int]) -> None:
        name = request["container"]
        seq = request["seq"]

        # These callbacks do not refer to the container, which refers to them: its memory is freed at once.
        def on_started(response: "Message") -> None:
            self._send({"seq": seq, **response})

        def on_exited(status: "Message") -> None:
            self._send({"event": "exited", "container": name, "status": status})
            self._maybe_stopped()

        container = self._containers.pop(name, None)
        lease = self._interceptions.maybe_lease(name, request.get("lease"))
        if container is not None and lease is not None:
            container.discard()
        elif container is not None:
            container.discard_outdated()
        try:
            if container is None or not container.waiting:
                container = self._prepare(request["directory"], lease)
            container.attach_early(list(zip(request.get("attach", ()), outputs, strict=True)))
            container.start(on_started, on_exited, request.get("size"))
        except BaseException:
            if container is not None and container.waiting:
                container.discard()
            self._interceptions.end(name)
            close_all(outputs)
            raise
        self._containers[name] = container

    def _shared_pid_namespace(self, spec: "Spec") -> "SharedPidNamespace":
        """Return the PID namespace that a container joins and its ``/proc``, or an empty tuple. Raises Failure."""
        if spec["pid"] == "pod":
            if self._pod_proc < 0:
                _, (self._pod_proc,), _, _ = socket.recv_fds(self._pause_socket, 1, 1)
            return self._pod_pid_namespace, ProcMount("/", self._pod_proc)
        if spec["pid"] == "target":
            target = self._require_running(spec["target"]).pidfd
            return target, ProcMount("/proc", target)
        return ()

    def _require_running(self, name: str) -> Container:
        container = self._containers.get(name)
        if container is None or container.status["state"] != "running":
            raise Failure("find the container", 0, name, "it is not running")
        return container

    def _do_exec(self, request: "Message", fds: list[int]) -> "Result | None":
        streams = tuple(fds)
        terminal: tuple[int, ...] = ()
        try:
            container = self._require_running(request["container"])
            if request["tty"]:
                master, slave = container.open_terminal()
                fds.append(slave)
                terminal = (master,)
                streams = (slave,) * 3
                set_size(master, request.get("size"))
            started = container.spawn(request["process"], streams, request["tty"])
        except BaseException:
            fds += terminal
            raise
        finally:
            for fd in fds:
                os.close(fd)
        self._execs.append(Exec(self._loop, request, started, self._send, terminal))
        return None

    def _do_intercept(self, request: "Message", fds: list[int]) -> "Result":
        if self._terminations is None:
            name = request["container"]
            self._interceptions.begin(name, self._require_running(name), request["lease"])
        return {}, ()

    def _do_signal(self, request: "Message", fds: list[int]) -> "Result":
        for running in self._execs:
            if running.name == request["target"]:
                running.kill(request["signal"])
                return {"pid": running.pid}, ()
        container = self._containers[request["target"]]
        container.has_successor = False
        if container.pid > 0:
            os.kill(container.pid, request["signal"])
        return {"pid": container.pid}, ()

    def _do_kill(self, request: "Message", fds: list[int]) -> "Result":
        container = self._containers[request["container"]]
        container.has_successor = False
        if container.pid > 0:
            container.kill()
        return {}, ()

    def _do_attach(self, request: "Message", fds: list[int]) -> "Result":
        try:
            container = self._require_running(request["container"])
        except Failure:
            close_all(fds)
            raise
        names = [name for name in ("stdout", "stderr") if request[name]]
        container.attach(list(zip(names, fds, strict=True)), request.get("patient", False))
        stdin = container.take_input() if request["stdin"] else -1
        return {"terminal": container.terminal >= 0}, (() if stdin < 0 else (stdin,))

    def _do_reopen(self, request: "Message", fds: list[int]) -> "Result":
        self._require_running(request["container"]).reopen()
        return {}, ()

    def _do_forget(self, request: "Message", fds: list[int]) -> "Result":
        container = self._containers.get(request["container"])
        if container is not None and container.waiting:
            container.discard()
        if container is not None and container.pid < 0:
            del self._containers[request["container"]]
        return {}, ()

    def _do_state(self, request: "Message", fds: list[int]) -> "Result":
        containers = {name: c.status for name, c in self._containers.items() if c.status["state"] != "starting"}
        return {"pid": os.getpid(), "containers": containers, "forks": True, "intercepts": True}, ()

    def _do_namespaces(self, request: "Message", fds: list[int]) -> "Result":
        return {}, (os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC),)

    def _do_stop(self, request: "Message", fds: list[int]) -> None:
        self._stopping.append(request["seq"])
        for container in self._containers.values():
            container.has_successor = False
            if container.pid > 0:
                container.kill()
        self._maybe_stopped()

    def _maybe_stopped(self) -> None:
        if self._stopping and not any(container.pid > 0 for container in self._containers.values()):
            for seq in self._stopping:
                self._send({"seq": seq, "ok": {}})
            self._stopping = []

    def _do_quit(self, request: "Message", fds: list[int]) -> "Result":
        self.tear_down()
        self._loop.stopping = True
        return {}, ()

    # --- signals

    def _on_signals(self) -> None:
        try:
            numbers = os.read(self._wake, 4096)
        except BlockingIOError:
            numbers = b""
        self._reap()
        if signal.SIGTERM in numbers and self._terminations is None:
            self._terminate()

    def _terminate(self) -> None:
        """Begin to stop all containers. The supervisor exits after the last one."""
        for container in self._containers.values():
            if container.waiting:
                container.discard()
        running = (container for container in self._containers.values() if container.pid > 0)
        self._terminations = [termination.Termination(self._loop, container, self._execs) for container in running]
        self._dying = True
        self._loop.repeat(termination.INTERVAL_S, self._advance_terminations)
        self._maybe_exit()

    def _advance_terminations(self) -> None:
        pending = [stop for stop in self._terminations or () if not stop.is_done]
        for stop in pending:
            stop.advance({other.name for other in pending})

    # --- children

    def _reap(self) -> None:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                return
            if pid == 0:
                return
            if self._emulator.on_status(pid, status):
                continue
            if os.WIFSTOPPED(status):
                self._on_child_stop(pid)
            else:
                self._on_child_exit(pid, _exit_code(status))

    def _on_child_stop(self, pid: int) -> None:
        for container in self._containers.values():
            if container.pid == pid:
                container.stopped()

    def _on_child_exit(self, pid: int, code: int) -> None:
        if pid == self._pod_init:
            self._pod_init = -1
            self._dying = True  # the containers end as well: the kernel kills a process namespace with its process 1
            self._maybe_exit()
            return
        # A container that may trace others can pass off one process as an exec that is starting. So ``pid`` may belong
        # to an exec and to a container: handle both.
        for running in list(self._execs):
            if running.on_child_exit(pid, code):
                self._execs.remove(running)
        for name, container in list(self._containers.items()):
            if container.pid != pid:
                continue
            # Exited before its start: the start request creates a new one, and reports the cause if that fails too.
            if container.waiting:
                container.pid = -1
                container.discard()
                del self._containers[name]
                self._maybe_stopped()
            else:
                self._interceptions.on_reaped(name, container, code)
            self._maybe_exit()

    def _maybe_exit(self) -> None:
        """After SIGTERM or the exit of the pod's process 1, exit once the exits of all containers are on disk."""
        if self._dying and not any(container.pid > 0 for container in self._containers.values()):
            self.tear_down()
            self._loop.stopping = True


def _exit_code(status: int) -> int:
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code
