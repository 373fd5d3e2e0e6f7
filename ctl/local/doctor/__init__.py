"""The checks of ``ctl doctor``. They find what prevents a cluster from working on this host, and suggest a remedy.

Only ``facts/`` reads from the host. The checks are pure functions that turn facts into findings, in one module per
topic. Start with ``checks.py``, the table of all checks, and ``finding.py``, which runs them.
"""
