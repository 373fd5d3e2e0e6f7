"""Pod annotations with which ``ctl dev`` requests behavior of Docker that a pod has no field for.

Only knarr's kubelet knows them.
"""

KEEP_COMPLETED = "knarr.dev/keep-completed"
"""``true``: with the restart policy Always, a container that exits with code 0 is restarted only with its sandbox. The
pod stays Running, so that its ReplicaSet does not replace it."""
UNSET_ENV = "knarr.dev/unset-env"
"""The variables of their images that the containers do not get, separated by ``=``, which no name contains."""
FILL_VOLUMES = "knarr.dev/fill-volumes"
"""Mount paths, one on each line. A new claim or emptyDir there gets the files, owner and mode that the image has."""
KEEP_ADDRESS = "knarr.dev/keep-address"
"""A name. The pod gets the address of an earlier pod of its namespace and node with this value, if it is free."""
KEEP_ID_PEERS = "knarr.dev/keep-id-peers"
"""The containers of other pods that share its claims and have a bind mount, in the format of
``knarr/containers/id_sharing.py``. With ``ctl up --keep-id``, the pod gets their mapping of IDs."""
