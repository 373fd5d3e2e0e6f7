"""Implements ``ctl cri``, which offers the commands of crictl. The ``commands`` module imports all of them."""
