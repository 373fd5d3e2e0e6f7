"""Load balances Service connections in the kernel with nftables, bypassing the userspace proxy."""
