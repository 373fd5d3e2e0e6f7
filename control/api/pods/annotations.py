"""Pod annotations that request Docker behavior that a pod spec cannot express.

Only knarr's kubelet honors these annotations. ``ctl compose convert`` sets ``FILL_VOLUMES`` and ``NETWORK``. The others
are on the pods on which knarr 0.10 or earlier ran a Compose project, which keep running until the project is moved.
"""

KEEP_COMPLETED = "knarr.dev/keep-completed"
"""If this annotation is "true", a container that exits with code 0 stays stopped despite restartPolicy Always.

The container runs again only if the pod's sandbox is recreated. The pod stays Running, so that its ReplicaSet does not
replace it.
"""
UNSET_ENV = "knarr.dev/unset-env"
"""The annotation that lists image environment variables to unset.

Names are separated by ``=``, which cannot occur in a name.
"""
FILL_VOLUMES = "knarr.dev/fill-volumes"
"""The annotation that lists mount paths, one per line, whose volumes are initialized from the image.

A new PVC or emptyDir at such a path gets the image's files, owner and mode.
"""
KEEP_ADDRESS = "knarr.dev/keep-address"
"""The annotation that lets a pod reuse the IP address of an earlier pod, if the address is free.

Both pods must have the same annotation value, namespace and node.
"""
NETWORK = "knarr.dev/network"
"""The annotation that confines a pod as Docker's networks do, from the moment that the pod starts.

With ``NO_NETWORK``, the pod has only a loopback interface. With ``INTERNAL``, it has no route out of the cluster, and
the cluster DNS does not forward its queries.
"""
NO_NETWORK, INTERNAL = "none", "internal"
KEEP_ID_PEERS = "knarr.dev/keep-id-peers"
"""The annotation that lists other pods' containers that share this pod's PVCs and use a bind mount.

With ``ctl up --keep-id``, the pod gets the same user ID mapping as those containers. The format is defined in
``knarr/containers/id_sharing.py``.
"""
