"""The volumes of pods: on this node's disk, on NFS, and from CSI drivers."""
