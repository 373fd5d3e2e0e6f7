"""The identity on whose behalf a request is made."""

from typing import NamedTuple


class Identity(NamedTuple):
    """A user, and the auth revision at which it was authenticated. Permissions may have changed since."""

    user: str
    revision: int


ANONYMOUS = Identity("", 0)
"""A client that has not logged in. It may do everything while authentication is off."""

CLUSTER = Identity("", -1)
"""The identity for internal requests, such as revoking expired leases. No client can obtain it."""
