"""A replicated key-value store with etcd's v3 API, which holds the state of the cluster."""

if __name__ == "raftstore":  # in a checkout, this directory is also the stand-in for its top-level name
    from knarr.installation.aliases import resolve

    resolve(__name__)
