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
    """The base class."""


class NotFound(PodError):
    """No object of this ``kind`` has this id."""

    def __init__(self, kind: str, name: str) -> None:
        super().__init__(f'{kind} "{name}" does not exist')
        self.kind = kind
        self.name = name


class AmbiguousId(PodError):
    """Several ids begin with this prefix: use a longer one."""


class InvalidConfig(PodError):
    """The request violates a rule of CRI; ``field`` is its path in the request."""

    def __init__(self, field: str, text: str) -> None:
        super().__init__(f"{field}: {text}")
        self.field = field


class UnknownUser(InvalidConfig):
    """The container's /etc/passwd has no user of this name."""

    def __init__(self, user: str) -> None:
        super().__init__("config.linux.security_context", f'the image has no user "{user}" in /etc/passwd')
        self.user = user


class NameTaken(PodError):
    """Another sandbox or container has this name and attempt; remove it or increase the attempt."""


class WrongState(PodError):
    """The object is not in the state that the call needs."""


class ExecTimeout(PodError):
    """The command ran longer than its timeout and was killed."""


class StartFailed(PodError):
    """A program of the container could not be started. ``step`` and ``errno`` are those of the shim's failure."""

    def __init__(self, text: str, step: str = "", errno: int = 0) -> None:
        super().__init__(text)
        self.step = step
        self.errno = errno


class PluginRefused(PodError):
    """An NRI plugin refused the operation, or asked for something that this runtime does not support."""


class ResourcesRefused(PodError):
    """The kernel refused resource limits; nothing was changed."""


class ShimFailed(PodError):
    """A supervisor or the zygote rejected a request. Has the step that failed, its errno and its path."""

    def __init__(self, step: str, errno: int, path: str, text: str) -> None:
        super().__init__(f"{step}: {text}" + (f": {path}" if path else ""))
        self.step = step
        self.errno = errno
        self.path = path
        self.text = text


class SupervisorExited(ShimFailed):
    """The supervisor exited before it responded; its pod is dead."""

    def __init__(self) -> None:
        super().__init__("supervisor", 0, "", "the pod's supervisor is gone")
