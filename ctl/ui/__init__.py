"""``ctl ui``: a live view of the cluster, in the browser or in the terminal."""
