"""``ctl kind``: kind's commands and configuration, translated to those of ``ctl up``. See README.md."""
