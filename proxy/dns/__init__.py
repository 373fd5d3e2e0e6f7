"""The cluster DNS server, which runs on every node. It resolves Services and pods, and forwards other queries."""
