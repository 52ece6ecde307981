"""Self-signed certificates for test servers."""

import subprocess
from pathlib import Path

RSA = ("rsa:2048",)
P256 = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")


def self_signed(
    key: Path, certificate: Path, name: str, alternatives: str, algorithm: tuple[str, ...] = RSA, days: int = 30
) -> None:
    """Writes both files. `name` is the Common Name, and `alternatives` has the form "IP:127.0.0.1,DNS:localhost"."""
    subject = ["-subj", f"/CN={name}", "-addext", f"subjectAltName={alternatives}", "-days", str(days)]
    files = ["-keyout", str(key), "-out", str(certificate)]
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", *algorithm, *subject, *files]
    subprocess.run(command, check=True, capture_output=True)
