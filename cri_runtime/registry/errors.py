"""The error codes of distribution-spec 1.1 ("Error Codes"), each with its HTTP status."""

import json


class RegistryRefusal(Exception):
    """An error response from the registry. ``code`` is an error code from the OCI distribution specification."""

    def __init__(
        self, status: int, code: str, message: str, detail: object = None, headers: dict[str, str] | None = None
    ) -> None:
        super().__init__(message)
        self.headers = headers
        self.status = status
        self.code = code
        self.detail = detail

    def body(self) -> bytes:
        """The JSON body."""
        error = {"code": self.code, "message": str(self), "detail": self.detail}
        return json.dumps({"errors": [error]}).encode()


def blob_unknown(digest: str) -> RegistryRefusal:
    """Return the error for a blob that is not in the repository."""
    return RegistryRefusal(404, "BLOB_UNKNOWN", "the repository has no such blob", {"digest": digest})


def upload_unknown() -> RegistryRefusal:
    """Return the error for an unknown upload, such as an upload that was lost in a restart."""
    return RegistryRefusal(404, "BLOB_UPLOAD_UNKNOWN", "no such upload; start it again")


def upload_invalid(message: str, status: int = 400) -> RegistryRefusal:
    """Return the error for an invalid upload request."""
    return RegistryRefusal(status, "BLOB_UPLOAD_INVALID", message)


def digest_invalid(message: str) -> RegistryRefusal:
    """Return the error for a digest that is malformed or does not match the content."""
    return RegistryRefusal(400, "DIGEST_INVALID", message)


def manifest_invalid(message: str) -> RegistryRefusal:
    """Return the error for a manifest that violates the OCI image specification."""
    return RegistryRefusal(400, "MANIFEST_INVALID", message)


def manifest_blob_unknown(digest: str) -> RegistryRefusal:
    """Return the error for a manifest that refers to a blob or manifest that has not been pushed yet."""
    return RegistryRefusal(404, "MANIFEST_BLOB_UNKNOWN", "the manifest refers to unknown content", {"digest": digest})


def manifest_unknown(reference: str) -> RegistryRefusal:
    """Return the error for a tag or manifest that is not in the repository."""
    return RegistryRefusal(404, "MANIFEST_UNKNOWN", "the repository has no such manifest", {"reference": reference})


def name_unknown(name: str) -> RegistryRefusal:
    """Return the error for a repository that does not exist."""
    return RegistryRefusal(404, "NAME_UNKNOWN", "there is no such repository", {"name": name})


def name_invalid(name: str) -> RegistryRefusal:
    """Return the error for an invalid repository name."""
    return RegistryRefusal(400, "NAME_INVALID", "a repository name must be lowercase words joined by /", {"name": name})


def size_invalid(message: str) -> RegistryRefusal:
    """Return the error for content that is too large."""
    return RegistryRefusal(413, "SIZE_INVALID", message)


def unauthorized() -> RegistryRefusal:
    """Return the error for missing or wrong credentials."""
    challenge = {"WWW-Authenticate": 'Basic realm="knarr registry", charset="UTF-8"'}
    return RegistryRefusal(401, "UNAUTHORIZED", "log in with the name and password of a user", headers=challenge)
