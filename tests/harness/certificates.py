"""Certificates for test servers."""

from . import process


def issue(root, name, days=365, issuer=None):
    """Writes NAME.crt and NAME.key, and returns the settings that use them. All self-signed certificates have the same subject."""
    signer = ["-subj", "/CN=localhost", "-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key"] if issuer else ["-subj", "/CN=authority"]
    process.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", str(days),
                 "-keyout", f"{name}.key", "-out", f"{name}.crt", *signer], root)
    return {"ssl": "on", "ssl_cert_file": root / f"{name}.crt", "ssl_key_file": root / f"{name}.key"}
