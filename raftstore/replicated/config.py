"""The raftos-compatible settings. A node reads them when it is registered, but callbacks may be changed later."""

from collections.abc import Callable, Mapping
from typing import Any

from knarr.raftstore.replicated.cryptors import BaseCryptor, default_cryptor
from knarr.raftstore.replicated.errors import Misconfigured
from knarr.raftstore.replicated.serializers import JSONSerializer, Serializer

SAMPLE_KEY = b"raftos sample secret key"


class Configuration:
    """The settings of this process."""

    log_path: str
    """The directory under which each node stores its data. Never delete the data of a node that will restart."""
    serializer: Serializer
    heartbeat_interval: float
    """The time between the leader's heartbeats, in seconds."""
    step_down_missed_heartbeats: int
    """The number of heartbeats without a majority after which a leader steps down.

    It also sets the minimum election timeout.
    """
    election_interval_spread: float
    """The longest election timeout, as a multiple of the shortest. Each timeout is random between the two."""
    secret_key: bytes
    salt: bytes
    cryptor: BaseCryptor
    on_leader: Callable[[], Any]
    """A sync or async callback that runs when the node has become the leader and has applied all earlier writes."""
    on_follower: Callable[[], Any]
    """A sync or async callback that runs when the node starts following a leader or loses leadership."""
    forward_writes: bool
    """Whether followers forward writes to the leader instead of raising NotALeaderException.

    raftos does not have this setting.
    """
    request_timeout: float
    """How many seconds a request waits for a majority before it fails. raftos has no such setting and waits forever."""
    loop: Any
    """Ignored, and accepted only for compatibility with raftos. A node uses the event loop that runs ``register``."""
    step_down_interval: float
    election_interval: tuple[float, float]

    def __init__(self) -> None:
        self.configure(self.default_settings())

    @staticmethod
    def default_settings() -> dict[str, Any]:
        """The default values."""
        return {
            "log_path": "/var/log/raftos/",
            "serializer": JSONSerializer,
            "heartbeat_interval": 0.3,
            "step_down_missed_heartbeats": 5,
            "election_interval_spread": 3,
            "secret_key": SAMPLE_KEY,
            "salt": b"raftos sample salt",
            "cryptor": default_cryptor,
            "on_leader": lambda: None,
            "on_follower": lambda: None,
            "forward_writes": False,
            "request_timeout": 15.0,
            "loop": None,
        }

    def configure(self, kwargs: Mapping[str, Any]) -> None:
        """Change some settings, whose names are case-insensitive. If it raises Misconfigured, nothing has changed."""
        settings = {name.lower(): value for name, value in kwargs.items()}
        known = self.default_settings()
        unknown = sorted(settings.keys() - known.keys())
        if unknown:
            raise Misconfigured(f"unknown setting {', '.join(unknown)}; valid settings: {', '.join(sorted(known))}")
        for name in ("heartbeat_interval", "step_down_missed_heartbeats", "request_timeout"):
            if name in settings and not settings[name] > 0:
                raise Misconfigured(f"{name} must be above 0, not {settings[name]!r}")
        if settings.get("election_interval_spread", 1) < 1:
            raise Misconfigured("election_interval_spread must be at least 1: it multiplies the shortest wait")
        for name, value in settings.items():
            setattr(self, name, value)
        self.step_down_interval = self.heartbeat_interval * self.step_down_missed_heartbeats
        self.election_interval = (self.step_down_interval, self.step_down_interval * self.election_interval_spread)

    def make_cryptor(self) -> BaseCryptor:
        """Create the cryptor for the current key. The key derivation is slow on purpose."""
        return self.cryptor(self) if isinstance(self.cryptor, type) else self.cryptor


config = Configuration()
configure = config.configure
