"""The contracts between knarr's services: .proto files, and the Python code generated from them at install.

Import generated modules by their path: ``from knarr.protos.etcd import rpc_pb2``.
"""

if __name__ == "protos":  # in a checkout, this directory is also the stand-in for its top-level name
    from knarr.installation.aliases import resolve

    resolve(__name__)
