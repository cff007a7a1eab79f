"""The settings of each TLS connection that zlb dials."""

import ssl


def make_client_context() -> ssl.SSLContext:
    """Return a context that verifies the chain and the name against the system's store, or `SSL_CERT_FILE`.

    Python's strict mode is off, as in curl: it refuses the private CAs that plain `openssl req -x509` makes.
    """
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
