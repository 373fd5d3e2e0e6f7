"""The messages about a memory limit that a container cannot read, because its rootless node has no cgroups.

Files that imitate a cgroup would not help, because Java looks for a real cgroup file system in /proc/self/mountinfo.
This module is pure (it does no I/O).
"""

PROGRAMS = ("java", "node", "nodejs")
"""The programs that size their heap from the memory limit. Only containers that have one of them get the advice."""
SPEC_KEY = "has_sized_heap"
"""The key in a container's spec that is true if the container has such a program, and cannot read its limit."""
APPROXIMATE = "WARNING: Without cgroups, memory limits are only approximate, and CPU and process limits have no effect."
KILLER = "knarr, which enforces memory limits on a node without cgroups,"
CAUSE = (
    "Without cgroups, the container cannot read its memory limit, so Java and Node.js size their heaps for the host."
)
GET_CGROUPS = ("ctl doctor", "show how to get cgroups")


def remedy(limit_bytes: int) -> str:
    """Return the advice to set a heap size that fits within a memory limit."""
    heap_mib = limit_bytes // 2 >> 20
    return f"set its heap size, as in JAVA_TOOL_OPTIONS=-Xmx{heap_mib}m or NODE_OPTIONS=--max-old-space-size={heap_mib}"


def warning(limit_bytes: int) -> str:
    """Return the warning for a container that starts with a memory limit."""
    return f"{CAUSE} To keep such a program from being killed, {remedy(limit_bytes)}."
