"""All limits and intervals of the store. The names give the units: bytes, counts or seconds."""

REQUEST_BYTES_MAX = 1536 * 1024
"""The largest write: 1.5 MiB, etcd's default."""

RECEIVE_OVERHEAD_BYTES = 512 * 1024
"""How much gRPC may receive beyond REQUEST_BYTES_MAX, so that the store itself can refuse with etcd's error."""

TXN_OPS_MAX = 128
"""Limit for each of a transaction's lists: compares, success operations, failure operations."""

LEASE_TTL_S_MAX = 9_000_000_000

LEASE_REVOCATIONS_MAX = 16
"""Expired leases that are revoked at the same time, as in etcd."""

LEASE_CHECKPOINT_INTERVAL_S = 300.0
"""How often the remaining TTLs of leases are checkpointed, for leases with a TTL longer than this."""

LEASE_CHECKPOINTS_MAX = 1000
"""Leases in one log entry with lease checkpoints."""

QUOTA_BYTES_DEFAULT = 2 << 30
"""Database size above which writes are refused until space is freed."""

WAL_SEGMENT_BYTES = 16 << 20
"""Size at which a log segment is preallocated. A new segment begins when it is full."""

CHECKPOINT_BYTES = 8 << 20
"""Amount of changes in memory that triggers a checkpoint of the database."""

CHECKPOINT_INTERVAL_S = 5.0
"""The longest time before a change is written to the database. The log has it from the start."""

PROPOSED_BYTES_MAX = 1 << 20
"""Limit for writes that are proposed together, and forwarded to the leader in one message."""

PROPOSALS_MAX = 4096
"""Pending writes; more are refused with "too many requests"."""

WATCH_BATCH_REVISIONS = 250
"""Revisions per step when a watcher catches up from history."""

WATCH_OUTBOX_BYTES_MAX = 4 << 20
"""Unsent data of one watch stream. Beyond it, watchers stop receiving new events and catch up from history later."""

PROGRESS_INTERVAL_S = 600.0
"""Time without events after which a watcher that asked for progress notifications gets one."""

REQUEST_TIMEOUT_MARGIN_S = 5.0
"""Time limit of a request, in addition to two election timeouts."""

DISK_FULL_RETRY_S = 0.5
"""Pause before a write to a full disk is retried."""

KEEPALIVE_INTERVAL_S = 7200.0
"""Time without traffic after which the server pings a client, as in etcd."""

KEEPALIVE_TIMEOUT_S = 20.0
"""How long a client may take to acknowledge the ping before its connection is closed."""

PEER_QUEUE_BYTES_MAX = 32 << 20
"""Unsent messages to one member. Beyond it, messages are dropped, which Raft repairs."""

COMMIT_NOTICE_S = 0.001
"""How long a leader waits for further entries to carry the commit index before it sends it to followers separately."""

PEER_RECEIVE_BYTES_MAX = 1 << 30
"""The largest message from another member, which may have a higher --max-request-bytes than this one."""

PEER_PING_INTERVAL_S = 1.0
"""Time without traffic after which another member is pinged, so that a broken connection is noticed soon."""

PEER_PING_TIMEOUT_S = 3.0
"""How long a member may take to acknowledge the ping."""

PEER_RETRY_S_MAX = 1.0
"""The longest pause between attempts to connect to a member."""

PEER_SNAPSHOT_PIECE_BYTES = 1 << 20
"""Size of the pieces in which a snapshot is sent."""

PEER_SNAPSHOT_TIMEOUT_S = 600.0
"""Time limit for receiving one piece of a snapshot, and for storing the whole."""

CATCH_UP_ENTRIES = 5000
"""Applied entries kept in memory for lagging members. A member further behind gets a snapshot."""

CATCH_UP_BYTES = 32 << 20
"""Limit for the size of those entries."""

LEARNERS_MAX = 1
"""Learners at a time, as in etcd."""

READY_TIMEOUT_S = 5.0
"""How long a starting member waits for its cluster before it serves requests without it."""

HASH_COMPARE_INTERVAL_S = 30.0
"""How often the leader compares the hash of its data with the other members' hashes."""
