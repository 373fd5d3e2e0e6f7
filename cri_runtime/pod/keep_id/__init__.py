"""keep-id: makes a container's user the owner of the host user's files, on a rootless node with subordinate IDs.

The host user is root of the node, so other users of a container cannot write to a bind mount, and the kernel refuses
ID-mapped mounts. Such a container gets a user namespace of its own, in which its user and root trade places:

================  ===========  ====================
in the container  on the node  on the host
================  ===========  ====================
user 1000         0            the host user
root              1000         a subordinate ID
any other         the same     subordinate IDs
================  ===========  ====================

The image's files must keep their owners, so the container runs on copies of the layers with the same exchange
(``id_shifting.py``). Code that reads or writes owners from outside applies the exchange in its layout. The pod's other
namespaces stay the node's, so capabilities have no effect on them.

A volume stores the node's IDs, so its files have the right owners only under the mapping that wrote them. Therefore
the containers that share it get one mapping if they can (``choice.py``), and a volume that no container is using is
converted to the mapping of the next one (``volume_owners.py``). Bind mounts are never changed. ``mapping.py`` gathers
the facts and applies both decisions.
"""
