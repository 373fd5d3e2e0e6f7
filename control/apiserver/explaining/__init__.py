"""The answers for ``ctl why``, ``history``, ``tree`` and ``trace``."""
