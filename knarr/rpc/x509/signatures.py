"""Verifies a certificate's signature. Like Go, it accepts neither MD5, SHA-1 nor SHA-224.

This module is pure (it does no I/O).
"""

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from knarr.rpc.x509 import der
from knarr.rpc.x509.certificate import EC, ED25519, P224, P256, P384, P521, RSA, Certificate

RSA_PSS = "1.2.840.113549.1.1.10"
HASHES = (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())
RSA_HASHES = {f"1.2.840.113549.1.1.{arc}": hash_ for arc, hash_ in enumerate(HASHES, 11)}
ECDSA_HASHES = {f"1.2.840.10045.4.3.{arc}": hash_ for arc, hash_ in enumerate(HASHES, 2)}
PSS_HASHES = {f"2.16.840.1.101.3.4.2.{arc}": hash_ for arc, hash_ in enumerate(HASHES, 1)}
CURVES = {P224: ec.SECP224R1(), P256: ec.SECP256R1(), P384: ec.SECP384R1(), P521: ec.SECP521R1()}


def verify_signature(certificate: Certificate, issuer: Certificate) -> None:
    """Raise ValueError unless ``issuer`` signed the certificate. The issuer's key type must be supported."""
    identifier, *parameters = certificate.algorithm.children()
    algorithm = identifier.oid()
    signed = certificate.signature, certificate.signed
    try:
        if issuer.key_type == RSA and algorithm in RSA_HASHES:
            _rsa_key(issuer).verify(*signed, padding.PKCS1v15(), RSA_HASHES[algorithm])
        elif issuer.key_type == RSA and algorithm == RSA_PSS:
            hash_ = _read_pss_hash(parameters)
            _rsa_key(issuer).verify(*signed, padding.PSS(padding.MGF1(hash_), hash_.digest_size), hash_)
        elif issuer.key_type == EC and algorithm in ECDSA_HASHES:
            key = ec.EllipticCurvePublicKey.from_encoded_point(CURVES[issuer.curve], issuer.key)
            key.verify(*signed, ec.ECDSA(ECDSA_HASHES[algorithm]))
        elif issuer.key_type == algorithm == ED25519:
            ed25519.Ed25519PublicKey.from_public_bytes(issuer.key).verify(*signed)
        else:
            raise ValueError(f"the signature algorithm {algorithm} is insecure, like SHA-1, or not that of the CA")
    except InvalidSignature:
        raise ValueError("the signature is not that of the CA with the issuer's name") from None
    except UnsupportedAlgorithm as err:
        raise ValueError(f"the signature cannot be verified: {err}") from err


def _rsa_key(issuer: Certificate) -> rsa.RSAPublicKey:
    modulus, exponent = issuer.rsa_numbers()
    return rsa.RSAPublicNumbers(exponent, modulus).public_key()


def _read_pss_hash(parameters: list[der.Element]) -> hashes.HashAlgorithm:
    """Return the hash algorithm from RSASSA-PSS parameters.

    The mask and salt parameters are not read. If they do not match this hash, the signature check fails.
    """
    (fields,) = parameters
    hash_field, *_ = fields.children()
    identifier, *_ = der.read(hash_field.expect(der.EXPLICIT)).children()
    if identifier.oid() not in PSS_HASHES:
        raise ValueError(f"the hash {identifier.oid()} is insecure or not supported")
    return PSS_HASHES[identifier.oid()]
