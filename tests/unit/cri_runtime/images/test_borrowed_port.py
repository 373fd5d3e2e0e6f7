"""Only root decides which images are served on the port that the local registry borrows."""

import pytest

from knarr.cri_runtime.images.client.borrowed_port import BorrowedPort
from knarr.cri_runtime.images.errors import RegistryError
from knarr.linux.port_holder import Server

PORT = BorrowedPort(5000, 10262)
REGISTRY = Server("127.0.0.1", 10262, 1, 0)


@pytest.mark.parametrize("address", ["127.0.0.1", "0.0.0.0", "::", "::1"])
def test_the_listener_of_another_user_is_refused(address):
    foreign = Server(address, 5000, 2, 1000)
    for listeners in ([REGISTRY, foreign], [Server("127.0.0.1", 5000, 3, 0), foreign], [foreign._replace(port=10262)]):
        with pytest.raises(RegistryError, match="user 1000 listens"):
            PORT.choose_server(listeners, is_published=False)


@pytest.mark.parametrize(
    ("listener", "is_published", "expected"),
    [
        (Server("192.0.2.1", 5000, 2, 1000), False, "127.0.0.1:10262"),
        (Server("0.0.0.0", 5001, 2, 1000), False, "127.0.0.1:10262"),
        (Server("0.0.0.0", 5000, 2, 0), False, "127.0.0.1:5000"),
        (Server("::", 5000, 2, 0), False, "[::1]:5000"),
        (Server("::1", 5000, 2, 1000), True, "127.0.0.1:5000"),
    ],
)
def test_the_chosen_address_is_one_that_root_holds(listener, is_published, expected):
    assert PORT.choose_server([REGISTRY, listener], is_published) == expected
