"""Wrappers for Linux interfaces, such as system calls, netlink, nftables, connection tracking and host firewalls."""
