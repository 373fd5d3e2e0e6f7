"""Image errors. They are independent of gRPC; ``service/images.py`` maps them to status codes.

::

    ImageError
    ├── ImageInputError             the input is wrong; trying again does not help
    │   ├── InvalidReference        a name that is not a Docker reference
    │   ├── InvalidDigest           a digest that is not algorithm:hex
    │   ├── InvalidManifest         a manifest, index or config that breaks the OCI image specification
    │   ├── UnsafeLayer             a layer that reaches outside its root or exceeds the limits
    │   ├── NotAnImage              an artifact where an image is needed
    │   ├── InvalidArchive          a file that is not an image archive
    │   └── HostProgramError        a program of this host that cannot be packed
    ├── ImageNotFound               the image is not in the store
    ├── AmbiguousId                 an id prefix that several images share
    ├── ImageInUse                  the image has other names, or is in use
    │   └── ImageHasContainers      a container uses the image
    ├── BlobNotFound                the blob is not in the store
    ├── ContentMismatch             bytes that do not have the expected digest or size
    └── RegistryError               a registry refused a request
        ├── RegistryUnavailable     it does not respond, or asks to try later
        ├── RegistryDenied          the login lacks the permission
        └── NotInRegistry           it does not have the image or repository
"""

from knarr.formats.redaction import redact


class ImageError(Exception):
    """The base class of all image errors. Its message may quote URLs and servers, so it is redacted."""

    def __init__(self, *args: object) -> None:
        super().__init__(*(redact(arg) if isinstance(arg, str) else arg for arg in args))


class ImageInputError(ImageError):
    """The caller's input or the image itself is wrong. The same request would fail again."""


class InvalidReference(ImageInputError):
    """The text is not an image reference."""


class InvalidDigest(ImageInputError):
    """The text is not a digest, or its algorithm is not supported."""


class InvalidManifest(ImageInputError):
    """A manifest, index or config breaks the OCI image specification."""


class UnsafeLayer(ImageInputError):
    """A layer has a path outside its root, or exceeds the limits of ``unpack.py``."""


class NotAnImage(ImageInputError):
    """The reference points to an OCI artifact, which cannot be run, instead of an image."""

    def __init__(self, reference: str, artifact_type: str) -> None:
        super().__init__(f'"{reference}" is an artifact of type {artifact_type}, not an image: it cannot be run')
        self.artifact_type = artifact_type


class InvalidArchive(ImageInputError):
    """A stream is neither a docker-archive nor an oci-archive."""


class HostProgramError(ImageInputError):
    """A host program does not exist or cannot be packed into an image."""


class ImageNotFound(ImageError):
    """No image of the store has this name or id. ``reference`` is the requested name or id."""

    def __init__(self, reference: str) -> None:
        super().__init__(f'no image "{reference}" on this node; pull or build it first')
        self.reference = reference


class AmbiguousId(ImageError):
    """The IDs of several images begin with this prefix."""


class ImageInUse(ImageError):
    """The image cannot be removed without force, because it has other names or is in use."""


class ImageHasContainers(ImageInUse):
    """A container uses the image. ``ctl image rm`` recognizes the error by the name of this class."""


class BlobNotFound(ImageError):
    """The blob is not in the store."""


class ContentMismatch(ImageError):
    """Received bytes do not have the expected digest or size. They were discarded."""


class RegistryError(ImageError):
    """A registry refused a request. ``registry`` is its host[:port]."""

    def __init__(self, registry: str, message: str) -> None:
        super().__init__(message)
        self.registry = registry


class RegistryUnavailable(RegistryError):
    """The registry does not respond, or asks to try later. Trying again may help."""

    def __init__(self, registry: str, message: str, retry_after_s: float = 0.0) -> None:
        super().__init__(registry, message)
        self.retry_after_s = retry_after_s
        """How long the registry asks its clients to wait."""


class RegistryDenied(RegistryError):
    """The registry denies the operation for these credentials."""


class NotInRegistry(RegistryError):
    """The registry does not have the repository, tag or blob."""
