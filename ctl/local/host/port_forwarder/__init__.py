"""The port forwarder, which connects the network namespace of a rootless cluster to the host's network."""
