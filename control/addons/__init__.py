"""The add-ons that a cluster needs beside Kubernetes' own control plane."""
