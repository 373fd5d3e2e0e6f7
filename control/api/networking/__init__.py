"""The logic of Ingresses, hostnames and NetworkPolicies that the control plane and the proxies share."""
