"""Common names of any length. Identities such as ``system:node:NAME`` may exceed the 64 characters of X.509."""

import warnings

from cryptography import x509

# The library also warns whenever it reads such a name.
warnings.filterwarnings("ignore", "Attribute's length must be", UserWarning, r"knarr\.")


def common_name(text: str) -> "x509.NameAttribute[str]":
    """The attribute of a subject."""
    return x509.NameAttribute(x509.NameOID.COMMON_NAME, text, _validate=False)
