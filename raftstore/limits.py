"""The store's size limits, timeouts and intervals."""

REQUEST_BYTES_MAX = 1536 * 1024
"""The default maximum size of a write request. It is 1.5 MiB, as in etcd."""

RECEIVE_OVERHEAD_BYTES = 512 * 1024
"""Extra room in gRPC's message size limit, so that the store can reject an oversized write with etcd's error."""

TXN_OPS_MAX = 128
"""The maximum number of comparisons in a transaction, and of operations in each of its branches."""

LEASE_TTL_S_MAX = 9_000_000_000

LEASE_REVOCATIONS_MAX = 16
"""The maximum number of expired leases to revoke concurrently, as in etcd."""

LEASE_CHECKPOINT_INTERVAL_S = 300.0
"""How often the leader replicates the remaining TTLs of leases. Leases with a shorter TTL are skipped."""

LEASE_CHECKPOINTS_MAX = 1000
"""The maximum number of lease checkpoints in one log entry."""

QUOTA_BYTES_DEFAULT = 2 << 30
"""Database size above which writes are refused until space is freed."""

WAL_SEGMENT_BYTES = 16 << 20
"""The preallocated size of a write-ahead log segment. When a segment is full, a new one is started."""

CHECKPOINT_BYTES = 8 << 20
"""The size of unsaved changes in memory at which they are written to the database."""

CHECKPOINT_INTERVAL_S = 5.0
"""How long a change may wait before it is written to the database. Until then, the log keeps it durable."""

PROPOSED_BYTES_MAX = 1 << 20
"""The maximum size of a batch of writes that is proposed, or forwarded to the leader, at once."""

PROPOSALS_MAX = 4096
"""The maximum number of pending writes. Further writes fail with "too many requests"."""

WATCH_BATCH_REVISIONS = 250
"""The number of revisions to read in each step when a watcher catches up from history."""

WATCH_OUTBOX_BYTES_MAX = 4 << 20
"""The maximum unsent data for one watch stream. Above it, the watchers pause and later catch up from history."""

PROGRESS_INTERVAL_S = 600.0
"""How long a watcher that requested progress notifications must go without events before it receives one."""

REQUEST_TIMEOUT_MARGIN_S = 5.0
"""The fixed part of the request timeout. Two election timeouts are added to it."""

DISK_FULL_RETRY_S = 0.5
"""Pause before a write to a full disk is retried."""

KEEPALIVE_INTERVAL_S = 7200.0
"""How long a connection may be idle before the server pings the client, as in etcd."""

KEEPALIVE_TIMEOUT_S = 20.0
"""How long a client may take to acknowledge the ping before its connection is closed."""

PEER_QUEUE_BYTES_MAX = 32 << 20
"""The maximum size of the unsent messages to one member. Further messages are dropped, which Raft tolerates."""

COMMIT_NOTICE_S = 0.001
"""How long the leader waits to piggyback the commit index on new entries before it sends the index separately."""

PEER_RECEIVE_BYTES_MAX = 1 << 30
"""The maximum size of a message from a peer. It is large because the peer may have a higher --max-request-bytes."""

PEER_PING_INTERVAL_S = 1.0
"""How long a connection to another member may be idle before a ping checks whether it is broken."""

PEER_PING_TIMEOUT_S = 3.0
"""How long another member may take to acknowledge a keepalive ping."""

PEER_RETRY_S_MAX = 1.0
"""The longest pause between attempts to connect to a member."""

PEER_SNAPSHOT_PIECE_BYTES = 1 << 20
"""Size of the pieces in which a snapshot is sent."""

PEER_SNAPSHOT_TIMEOUT_S = 600.0
"""The timeout for receiving one chunk of a snapshot, and also for storing the complete snapshot."""

CATCH_UP_ENTRIES = 5000
"""The number of applied entries to keep in memory for lagging members. Members further behind get a snapshot."""

CATCH_UP_BYTES = 32 << 20
"""The maximum total size of the applied entries that are kept in memory for lagging members."""

LEARNERS_MAX = 1
"""The maximum number of learners (non-voting members) in a cluster, as in etcd."""

READY_TIMEOUT_S = 5.0
"""How long a starting member waits to reach its cluster before it begins to serve requests anyway."""

HASH_COMPARE_INTERVAL_S = 30.0
"""How often the leader compares the hash of its data with the other members' hashes."""
