"""The cluster on this machine: ``ctl up``, ``down``, ``status``, ``join`` and the like, a file each."""
