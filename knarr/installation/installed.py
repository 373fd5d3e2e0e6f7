"""The Python environment that has knarr's dependencies. A project's tests may run in another one."""

import sys

python = sys.executable
"""The interpreter for the processes of the test kit. The module that ``ctl pytest-path`` writes sets it."""
