"""The errors of setting up a pod's network.

NetworkError
├── AddressesExhausted   every address of the pod CIDR is taken
├── AddressTaken         the requested address is in use
├── HostPortTaken        another pod has the host port
├── DeviceConflict       the bridge's name or route belongs to some other device
├── ConfigInvalid        a CNI configuration cannot be used
├── PluginFailed         a CNI plugin failed; carries its code, message and details
└── KernelRefused        a netlink request failed; chained to the OSError
"""


class NetworkError(Exception):
    """The base class of pod network errors."""


class AddressesExhausted(NetworkError):
    """Every address in the pod CIDR is in use. The remedy is to remove pods or to give the node a larger CIDR."""


class AddressTaken(NetworkError):
    """The requested address is in use."""


class HostPortTaken(NetworkError):
    """Another pod on this node already uses the host port."""

    def __init__(self, message: str, endpoint: tuple[int, str, int] | None = None) -> None:
        """``endpoint`` has the port's IP protocol, address and number, if they are known."""
        super().__init__(message)
        self.endpoint = endpoint


class DeviceConflict(NetworkError):
    """The bridge's name belongs to a device that is not a bridge, or another device has the bridge's route."""


class ConfigInvalid(NetworkError):
    """A CNI configuration is invalid. The message identifies the file."""


class KernelRefused(NetworkError):
    """The kernel rejected a netlink request. The original error is in ``__cause__``."""


class PluginFailed(NetworkError):
    """A CNI plugin returned an error or did not respond (CNI 1.0, section 5 "Error")."""

    def __init__(self, plugin: str, command: str, code: int, message: str, details: str = "") -> None:
        super().__init__(f"CNI plugin {plugin} failed to {command}: {message}" + (f" ({details})" if details else ""))
        self.plugin = plugin
        self.command = command
        self.code = code
