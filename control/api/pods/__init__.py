"""Properties that follow from a pod's spec, such as its resources, QoS class and restart rules."""
