"""The cluster on this host: ``ctl up``, ``down``, ``status``, ``join`` and so on, with one module per command."""
