"""The certificates that database servers and their clients have in practice, made with `openssl`."""

import subprocess

CURVE = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]


def make_certificates(directory):
    """Writes NAME.crt and NAME.key. All but `other` are signed by `ca`, and `revoked.crl` revokes `named`."""

    def openssl(*args):
        subprocess.run(["openssl", *args], cwd=directory, check=True, capture_output=True)

    for name in ("ca", "other"):
        openssl(
            "req", "-x509", "-nodes", *CURVE, "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt"
        )
    signed = {
        "named": ("db", "DNS:localhost", CURVE),
        "elsewhere": ("localhost", "DNS:db.example", CURVE),
        # Without extensions, OpenSSL 3.0 writes X.509 version 1.
        "plain": ("localhost", None, CURVE),
        "p521": ("db", "IP:127.0.0.1", ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-521"]),
        "client": ("certified", None, CURVE),
    }
    for name, (common, alternative, key) in signed.items():
        openssl("req", "-nodes", *key, "-subj", f"/CN={common}", "-keyout", f"{name}.key", "-out", f"{name}.csr")
        (directory / "extensions").write_text(f"subjectAltName={alternative}\n")
        extensions = ["-extfile", "extensions"] if alternative else []
        openssl(
            "x509",
            "-req",
            "-in",
            f"{name}.csr",
            "-CA",
            "ca.crt",
            "-CAkey",
            "ca.key",
            *extensions,
            "-out",
            f"{name}.crt",
        )
    openssl("pkey", "-in", "client.key", "-aes256", "-passout", "pass:phrase", "-out", "encrypted.key")
    (directory / "index").touch()
    (directory / "ca.conf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n")
    authority = ["ca", "-config", "ca.conf", "-cert", "ca.crt", "-keyfile", "ca.key"]
    openssl(*authority, "-revoke", "named.crt")
    openssl(*authority, "-gencrl", "-crldays", "1", "-out", "revoked.crl")
