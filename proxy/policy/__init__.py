"""Network policies. The node's packet filter and the proxy enforce them together. See README.md."""
