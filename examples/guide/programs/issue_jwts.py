"""Acts as an identity provider for the guide: issue_jwts.py KEY_SET_FILE

Creates a signing key, and writes its public part to KEY_SET_FILE. Then writes the tokens buyer.jwt and guest.jwt to the
current directory. Needs the openssl program.
"""

import base64
import json
import pathlib
import subprocess
import sys
import time

PRIVATE_KEY_FILE = "issuer-key.pem"
KEY_ID = "1"
TOKEN_LIFETIME_SECONDS = 24 * 60 * 60


def openssl(*arguments: str, stdin: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *arguments], input=stdin, capture_output=True, check=True).stdout


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def public_key() -> dict[str, str]:
    """The public key as a JSON Web Key. AQAB is 65537, the default exponent of openssl."""
    modulus = openssl("rsa", "-in", PRIVATE_KEY_FILE, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
    return {
        "kty": "RSA",
        "use": "sig",
        "alg": "RS256",
        "kid": KEY_ID,
        "n": base64url(bytes.fromhex(modulus)),
        "e": "AQAB",
    }


def token(role: str) -> str:
    now = int(time.time())
    header = {"alg": "RS256", "kid": KEY_ID}
    claims = {
        "iss": "https://id.corp.example",
        "aud": "orders",
        "sub": f"sample-{role}",
        "role": role,
        "iat": now,
        "exp": now + TOKEN_LIFETIME_SECONDS,
    }
    signed_part = ".".join(base64url(json.dumps(part).encode()) for part in (header, claims))
    signature = openssl("dgst", "-sha256", "-sign", PRIVATE_KEY_FILE, stdin=signed_part.encode())
    return f"{signed_part}.{base64url(signature)}"


def main() -> None:
    openssl("genrsa", "-out", PRIVATE_KEY_FILE, "2048")
    pathlib.Path(sys.argv[1]).write_text(json.dumps({"keys": [public_key()]}))
    for role in ("buyer", "guest"):
        pathlib.Path(f"{role}.jwt").write_text(token(role))


if __name__ == "__main__":
    main()
