"""The shim: a fork server (zygote), one supervisor per pod, and container setup.

Small and single-threaded. It imports nothing that a pod does not need: no gRPC, asyncio, pathlib, typing or logging.
"""
