"""Sets up Vault's auth methods, each with a role that has the policy `ca`.

Each function returns the method's `Params` and any additional CA settings.
"""

import base64
import json
import pathlib
import time
from typing import Any

from .vault_mesh import Part, Vault


def approle(part: Part, vault: Vault) -> tuple[dict[str, str], dict[str, str]]:
    vault.write("auth/approle/role/weft", token_policies="ca")
    role_id = part.secret(vault.read("auth/approle/role/weft/role-id")["role_id"])
    secret_id = part.secret(vault.write("auth/approle/role/weft/secret-id")["data"]["secret_id"])
    return {
        "role_id_file_path": part.file("role-id", role_id + "\n"),
        "secret_id": secret_id,
    }, {}


def jwt(part: Part, vault: Vault) -> tuple[dict[str, str], dict[str, str]]:
    file = part.file("jwt", signed_jwt(part, {"sub": "weft", "aud": "vault"}))
    vault.write(
        "auth/jwt/config",
        jwt_validation_pubkeys=[part.openssl("pkey -pubout -in issuer.key").decode()],
    )
    vault.write(
        "auth/jwt/role/weft",
        role_type="jwt",
        user_claim="sub",
        bound_audiences="vault",
        token_policies="ca",
    )
    return {"role": "weft", "path": file}, {}


def kubernetes(part: Part, vault: Vault) -> tuple[dict[str, str], dict[str, str]]:
    account = {"namespace": "mesh", "serviceaccount": {"name": "weft", "uid": "1"}}
    name = "system:serviceaccount:mesh:weft"
    file = part.file(
        "account",
        signed_jwt(part, {"sub": name, "aud": ["vault"], "kubernetes.io": account}),
    )
    # Mock the Kubernetes TokenReview API.
    part.serve(
        "127.0.0.1",
        6443,
        {
            "status": {
                "authenticated": True,
                "audiences": ["vault"],
                "user": {"username": name, "uid": "1"},
            }
        },
    )
    ca = pathlib.Path(vault.ca_file).read_text()
    vault.write(
        "auth/kubernetes/config",
        kubernetes_host="http://127.0.0.1:6443",
        kubernetes_ca_cert=ca,
        disable_local_ca_jwt=True,
    )
    bound = {
        "bound_service_account_names": "weft",
        "bound_service_account_namespaces": "mesh",
    }
    vault.write("auth/kubernetes/role/weft", audience="vault", token_policies="ca", **bound)
    return {"role": "weft", "token_path": file}, {}


def cert(part: Part, vault: Vault) -> tuple[dict[str, str], dict[str, str]]:
    certificate, key = part.certificate("client", "-newkey rsa:2048 -addext basicConstraints=CA:FALSE")
    vault.write(
        "auth/cert/certs/weft",
        certificate=pathlib.Path(certificate).read_text(),
        token_policies="ca",
    )
    return {"name": "weft"}, {"CertFile": certificate, "KeyFile": key}


def signed_jwt(part: Part, claims: dict[str, Any]) -> str:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    part.openssl("genrsa -out issuer.key 2048")
    claims = claims | {"iat": int(time.time()), "exp": int(time.time()) + 3600}
    text = ".".join(encoded(json.dumps(one).encode()) for one in ({"alg": "RS256", "typ": "JWT"}, claims))
    return part.secret(f"{text}.{encoded(part.openssl('dgst -sha256 -sign issuer.key', text.encode()))}")
