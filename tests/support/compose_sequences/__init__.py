"""Generated sequences of Compose commands, for comparing ``ctl compose`` with ``docker compose``."""
