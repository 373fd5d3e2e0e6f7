"""The API of the node's image service: its messages, and a client for an endpoint.

At run time these are the plain messages of :mod:`knarr.rpc.lite_protobuf`. The type checker sees the generated classes,
which have the same interface.
"""

from knarr.protos.knarr import images_plain_pb2
from knarr.rpc.blocking_client import Service
from knarr.rpc.lite_protobuf import load_protos
lazy from knarr.ctl.client.images.credentials import find_login

_CONTRACT = load_protos(images_plain_pb2)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.protos.calls_pb2 import StreamCall
    from knarr.protos.knarr import images_pb2 as pb
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub
else:
    pb = _CONTRACT
    ImagesStub = object

__all__ = ["images_at", "pb"]


class _Images(Service, ImagesStub):
    """An image service client that adds the user's stored registry credentials to pull requests."""

    def Pull(self, request: pb.PullRequest, /, **options: object) -> StreamCall[pb.Progress]:
        """Pull an image, using the stored credentials if the request contains none."""
        if "auth" not in vars(request):
            login = find_login(request.image)
            if login is not None:
                request.auth = pb.Auth(**vars(login))
        call: StreamCall[pb.Progress] = self.__getattr__("Pull")(request, **options)
        return call


def images_at(endpoint: str) -> _Images:
    """A client of the image service at ``endpoint``. The caller closes it."""
    return _Images(endpoint, _CONTRACT.services["Images"])
