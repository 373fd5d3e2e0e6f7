"""A WebSocket client and server (RFC 6455), without support for extensions."""
