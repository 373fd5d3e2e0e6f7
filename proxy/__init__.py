"""The node's service proxy: a userspace layer-4 load balancer for Kubernetes services. See README.md."""

if __name__ == "proxy":  # in a checkout, this directory is also the stand-in for its top-level name
    from knarr.installation.aliases import resolve

    resolve(__name__)
