"""Carries file trees from one place to another, as a stream of entries (``entry.py``).

Entries come from a directory (``read.py``, which uses ``walk.py``) or from a tar archive (``tar_reader.py``). They go
into a tar archive (``pack.py``) or into a directory (``unpack.py``, or ``parallel.py`` on two cores). ``copy.py``
needs no archive. Each caller states which attributes it keeps (``keep.py``).

All functions block. Except for ``bulk_sync.py``, they also work on macOS, without special files and extended
attributes.
"""
