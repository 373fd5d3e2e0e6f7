"""The rules of the Gateway API (gateway.networking.k8s.io), shared by the controller and the proxies.

``gateways.resolve_gateways`` checks the Gateways of our classes, and ``routes.attach_routes`` attaches routes to their
listeners. The controller turns the result into status conditions, and each proxy turns it into a routing table, so the
status describes what is served.

This module is pure (it does no I/O).
"""
