"""The contracts between knarr's services: .proto files, and the Python code generated from them at install.

Import generated modules by their path: ``from knarr.protos.etcd import rpc_pb2``.
"""
