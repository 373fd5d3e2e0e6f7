"""The HTTP/2 protocol layer that client and backend connections share: sessions, streams and header fields."""
