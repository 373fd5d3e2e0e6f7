"""Creates X.509 common names beyond the 64-character limit, which ``system:node:NAME`` can exceed."""

import warnings

from cryptography import x509

# The library also warns whenever it reads such a name.
warnings.filterwarnings("ignore", "Attribute's length must be", UserWarning, r"knarr\.")


def common_name(text: str) -> x509.NameAttribute[str]:
    """Return a common name attribute for a certificate subject, without checking its length."""
    return x509.NameAttribute(x509.NameOID.COMMON_NAME, text, _validate=False)
