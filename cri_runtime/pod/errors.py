"""The errors of pod operations. ``service/errors.py`` maps them to gRPC status codes.

::

    PodError
    ├── NotFound            no such sandbox or container
    ├── AmbiguousId         a prefix that several ids share
    ├── InvalidConfig       the request violates CRI's rules; ``field`` names the field
    │   └── UnknownUser     the user is not in the container's /etc/passwd
    ├── NameTaken           another sandbox or container has this name and attempt
    ├── WrongState          the object is not in the state that the call needs
    ├── ExecTimeout         an ExecSync timed out and was killed
    ├── StartFailed         the program could not be started; the container is EXITED
    ├── ResourcesRefused    the kernel refused limits
    ├── PluginRefused       an NRI plugin refused the call, or asked for something unsupported
    └── ShimFailed          a supervisor refused a request or is gone
"""


class PodError(Exception):
    """The base class for errors from pod and container operations."""


class NotFound(PodError):
    """The requested pod sandbox or container does not exist."""

    def __init__(self, kind: str, name: str) -> None:
        super().__init__(f'{kind} "{name}" does not exist')
        self.kind = kind
        self.name = name


class AmbiguousId(PodError):
    """An ID prefix matches more than one sandbox or container."""


class InvalidConfig(PodError):
    """A CRI request is invalid. ``field`` is the path of the offending field."""

    def __init__(self, field: str, text: str) -> None:
        super().__init__(f"{field}: {text}")
        self.field = field


class UnknownUser(InvalidConfig):
    """The container's /etc/passwd has no user of this name."""

    def __init__(self, user: str) -> None:
        super().__init__("config.linux.security_context", f'the image has no user "{user}" in /etc/passwd')
        self.user = user


class NameTaken(PodError):
    """Another sandbox or container already has the same name and attempt number."""


class WrongState(PodError):
    """The sandbox or container is in the wrong state for the requested operation."""


class ExecTimeout(PodError):
    """The command ran longer than its timeout and was killed."""


class StartFailed(PodError):
    """A process could not be started in the container. ``step`` and ``errno`` identify the operation that failed."""

    def __init__(self, text: str, step: str = "", errno: int = 0) -> None:
        super().__init__(text)
        self.step = step
        self.errno = errno


class PluginRefused(PodError):
    """An NRI plugin refused the operation, or asked for something that this runtime does not support."""


class ResourcesRefused(PodError):
    """The kernel rejected the resource limits, and nothing was changed."""


class ShimFailed(PodError):
    """A request to the container shim failed. ``step``, ``errno`` and ``path`` describe the failed operation."""

    def __init__(self, step: str, errno: int, path: str, text: str) -> None:
        super().__init__(f"{step}: {text}" + (f": {path}" if path else ""))
        self.step = step
        self.errno = errno
        self.path = path
        self.text = text


class SupervisorExited(ShimFailed):
    """The pod's supervisor process exited before responding, which means that the pod is dead."""

    def __init__(self) -> None:
        super().__init__("supervisor", 0, "", "the pod's supervisor is gone")
