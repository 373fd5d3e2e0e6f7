"""The kubelet's settings, from the KubeletConfiguration file and from flags."""
