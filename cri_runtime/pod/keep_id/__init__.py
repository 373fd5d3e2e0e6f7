"""Let a non-root container user own the host user's files on a rootless node, like Podman's ``--userns=keep-id``.

In the node's user namespace, the host user is root. A container's other users therefore cannot write to bind mounts,
and the kernel does not allow ID-mapped mounts. To solve this, the container gets its own user namespace, which swaps
the IDs of the container's user and root:

================  ===========  ====================
in the container  on the node  on the host
================  ===========  ====================
user 1000         0            the host user
root              1000         a subordinate ID
any other         the same     subordinate IDs
================  ===========  ====================

The image's files must keep their owners, so the container runs on copies of the layers in which the same IDs are
swapped (``id_shifting.py``). Code that accesses the container's files from outside must apply the swap too. The pod's
other namespaces still belong to the node's user namespace, so the container's capabilities have no effect on them.

A volume stores the node's IDs, so its files have the right owners only under the mapping that wrote them. Containers
that share a volume therefore get the same mapping where possible (``choice.py``), and an unused volume is converted to
the mapping of the next container (``volume_owners.py``). Bind mounts are never changed. ``mapping.py`` applies both
decisions.
"""
