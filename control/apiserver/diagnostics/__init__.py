"""The server side of ``ctl why``, ``history``, ``tree`` and ``trace``."""
