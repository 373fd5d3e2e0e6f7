"""The control plane and the node agent: apiserver, scheduler, controllers, kubelet, and the client that they share."""

if __name__ == "control":  # in a checkout, this directory is also the stand-in for its top-level name
    from knarr.installation.aliases import resolve

    resolve(__name__)
