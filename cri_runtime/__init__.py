"""The node runtime: pods, containers and images behind the Container Runtime Interface (CRI v1)."""

TEARDOWN_REQUEST = "teardown"
"""The name of a file in the runtime's ``--state`` directory. If it exists, the daemon tears down the node on exit."""

if __name__ == "cri_runtime":  # in a checkout, this directory is also the stand-in for its top-level name
    from knarr.installation.aliases import resolve

    resolve(__name__)
