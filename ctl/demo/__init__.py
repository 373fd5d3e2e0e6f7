"""``ctl demo``: demonstrates the main use case of knarr from end to end, and checks each step.

Reading order: steps.py (the demo itself), runner.py (runs and prints commands), terminal.py (simulates a user for
exec -it), traffic.py (a client that sends requests continuously), leaks.py (finds resources that a cluster leaks).

On a host that cannot run containers, the demo runs the steps in simulated.py and store_failover.py.
"""

from knarr.ctl.demo.command import demo

__all__ = ["demo"]
