"""Defines and validates a store member's settings, and derives the member and cluster IDs from them."""

import re
import time
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from knarr.formats.units import duration_s
from knarr.protos.etcd.rpc_pb2 import Member
from knarr.raftstore import limits, membership
from knarr.raftstore.auth.tokens import SIMPLE_TTL_S, SimpleTokens, Tokens
from knarr.raftstore.compactor import ByRevision, Periodic, Policy
from knarr.rpc.serving import TLS
lazy from knarr.raftstore.auth.jwt import TTL_S, JWTTokens, read_signer

PEER_URLS = "peer-urls"
"""The gRPC metadata key under which a member sends its own peer URLs when it probes another member."""


@dataclass(frozen=True)
class Config:
    """A member's settings, with the same meanings as in etcd."""

    data_dir: Path
    name: str = "default"
    listen_client_urls: tuple[str, ...] = ("http://127.0.0.1:2379",)
    advertise_client_urls: tuple[str, ...] = ()
    initial_advertise_peer_urls: tuple[str, ...] = ("http://127.0.0.1:2380",)
    listen_peer_urls: tuple[str, ...] = ()
    """The URLs on which to listen for other members. If this is empty, no member can connect."""
    initial_cluster: str = ""
    initial_cluster_state: str = "new"
    initial_cluster_token: str = "etcd-cluster"
    heartbeat_interval_ms: int = 100
    election_timeout_ms: int = 1000
    quota_backend_bytes: int = limits.QUOTA_BYTES_DEFAULT
    max_request_bytes: int = limits.REQUEST_BYTES_MAX
    max_txn_ops: int = limits.TXN_OPS_MAX
    watch_progress_notify_interval_s: float = limits.PROGRESS_INTERVAL_S
    tls: TLS | None = None
    client_cert_auth: bool = False
    """Whether the common name in a client's certificate is its user name."""
    peer_tls: TLS | None = None
    lease_reads: bool = False
    """Whether the leader may serve reads without a quorum check for half an election timeout after each check."""
    unsafe_no_fsync: bool = False
    """Whether writes are acknowledged before they are on disk."""
    strict_reconfig_check: bool = True
    compare_interval_s: float = limits.HASH_COMPARE_INTERVAL_S
    """How often the leader compares the hash of its data with the other members' hashes."""
    initial_corrupt_check: bool = False
    """Whether a starting member compares its data with the other members' before it serves clients."""
    listen_metrics_urls: tuple[str, ...] = ()
    auto_compaction_mode: str = "periodic"
    auto_compaction_retention: str = "0"
    auth_token: str = "simple"
    auth_token_ttl_s: float = SIMPLE_TTL_S

    def check(self) -> None:
        """Validate the settings. Raises ValueError with a message that identifies the wrong flag."""
        members = self.members()
        if len(members) > 1 and not self.listen_peer_urls:
            raise ValueError("--initial-cluster lists several members: set --listen-peer-urls so that they can connect")
        if not has_log(self.data_dir / "member" / "wal"):  # a log has the identity, even if URLs changed
            self._check_own(members)
        if self.election_timeout_ms < 5 * self.heartbeat_interval_ms:
            raise ValueError("--election-timeout must be at least five times --heartbeat-interval")
        self._check_tls()
        self.tokens()
        self.compaction()
        for url in self.listen_metrics_urls:
            check_url(url, "--listen-metrics-urls")

    def _check_own(self, members: dict[str, list[str]]) -> None:
        if self.name not in members:
            raise ValueError(f"--initial-cluster does not list this member, --name {self.name}")
        if sorted(members[self.name]) != sorted(self.initial_advertise_peer_urls):
            raise ValueError(
                f"--initial-cluster gives {self.name} the peer URLs {','.join(members[self.name])}, "
                f"but --initial-advertise-peer-urls is {','.join(self.initial_advertise_peer_urls)}"
            )

    def compaction(self) -> Policy | None:
        """Return the automatic compaction policy, or None if it is disabled. Raises ValueError for invalid settings.

        As in etcd, a plain number means hours in ``periodic`` mode, and revisions in ``revision`` mode.
        """
        mode = self.auto_compaction_mode
        text = self.auto_compaction_retention
        try:
            if mode == "revision":
                return ByRevision(int(text)) if int(text) > 0 else None
            if mode != "periodic":
                raise ValueError(f"the mode {mode!r} is neither periodic nor revision")
            retention_s = float(text) * 3600 if text.isdigit() else duration_s(text)
        except ValueError as err:
            raise ValueError(f"--auto-compaction-mode, --auto-compaction-retention: {err}") from err
        return Periodic(retention_s) if retention_s > 0 else None

    def tokens(self) -> Tokens:
        """Create the token provider that ``--auth-token`` specifies. Raises ValueError if the flag is invalid."""
        kind, *options = self.auth_token.split(",")
        if kind == "simple":
            return SimpleTokens(time.monotonic, self.auth_token_ttl_s)
        if kind != "jwt":
            raise ValueError(f"--auth-token: {kind!r} is neither simple nor jwt")
        try:
            settings = dict(option.split("=", 1) for option in options)
            files = (Path(settings[key]) if key in settings else None for key in ("pub-key", "priv-key"))
            ttl_s = duration_s(settings["ttl"]) if "ttl" in settings else TTL_S
            return JWTTokens(read_signer(settings.get("sign-method", ""), *files), time.time, ttl_s)
        except ValueError as err:
            raise ValueError(f"--auth-token: {err}") from err

    def _check_tls(self) -> None:
        self._check_urls(self.listen_client_urls, "--listen-client-urls", self.tls, "--")
        self._check_urls(self.listen_peer_urls, "--listen-peer-urls", self.peer_tls, "--peer-")
        for tls in (self.tls, self.peer_tls):
            if not tls:
                continue
            for path in (tls.cert, tls.key, tls.ca):
                try:
                    path.read_bytes()
                except OSError as err:
                    raise ValueError(f"cannot read {path}: {err.strerror}") from err

    def _check_urls(self, urls: tuple[str, ...], flag: str, tls: TLS | None, prefix: str) -> None:
        if "https" in {check_url(url, flag) for url in urls} and tls is None:
            raise ValueError(f"{flag} has an https URL: set {prefix}cert-file and {prefix}key-file")

    def members(self) -> dict[str, list[str]]:
        """Map each initial member's name to its peer URLs.

        Without ``initial_cluster``, only the local member is listed.
        """
        if not self.initial_cluster:
            return {self.name: list(self.initial_advertise_peer_urls)}
        members: dict[str, list[str]] = {}
        for part in self.initial_cluster.split(","):
            name, separator, url = part.partition("=")
            if not separator:
                raise ValueError(f"--initial-cluster: {part!r} is not NAME=URL")
            check_url(url, "--initial-cluster")
            members.setdefault(name, []).append(url)
        return members

    def member_id(self, name: str) -> int:
        """The id of an initial member, derived from its peer URLs and the cluster token."""
        return membership.member_id(self.members()[name], self.initial_cluster_token)

    def cluster_id(self) -> int:
        """The cluster's id, derived from its initial members."""
        return membership.cluster_id(self.member_id(name) for name in self.members())

    def first_members(self) -> list[Member]:
        """The initial members, sorted by id."""
        members = [Member(ID=self.member_id(name), name=name, peerURLs=urls) for name, urls in self.members().items()]
        return sorted(members, key=lambda member: member.ID)

    @property
    def election_ticks(self) -> int:
        """Election timeout in heartbeat intervals."""
        return -(-self.election_timeout_ms // self.heartbeat_interval_ms)

    @property
    def lease_ttl_s_min(self) -> int:
        """The minimum TTL of a lease, which is one and a half election timeouts in whole seconds."""
        return -(-3 * self.election_timeout_ms // 2000)

    @property
    def request_timeout_s(self) -> float:
        """Time limit of a request."""
        return limits.REQUEST_TIMEOUT_MARGIN_S + 2 * self.election_timeout_ms / 1000

    @property
    def request_timeout_ticks(self) -> int:
        """Time limit of a request, in heartbeat intervals."""
        return 1 + int(self.request_timeout_s * 1000) // self.heartbeat_interval_ms


def has_log(directory: Path) -> bool:
    """Return whether the directory contains a Raft log, ignoring files left by an interrupted first start."""
    return any(directory.glob("*.wal"))


def check_url(url: str, flag: str) -> str:
    """Validate an ``http(s)://host:port`` URL and return its scheme. Raises ValueError, which mentions ``flag``."""
    parts = urlsplit(url)
    try:
        usable = parts.scheme in ("http", "https") and parts.hostname and parts.port is not None and not parts.path
    except ValueError:
        usable = False
    if not usable or re.search(r"\s", url):
        raise ValueError(f"{flag}: {url!r} is not http://HOST:PORT or https://HOST:PORT")
    return parts.scheme


def split_urls(text: str) -> tuple[str, ...]:
    """Split a comma-separated flag value."""
    return tuple(part.strip() for part in text.split(",") if part.strip())
