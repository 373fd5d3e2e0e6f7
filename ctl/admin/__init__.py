"""The commands that administer the local cluster: ``ctl up``, ``down``, ``status``, ``join`` and others."""
