"""The part of the Vault test that covers the sealing key."""

import json

from ..harness import Agent, last_result, until
from .vault_logins import approle
from .vault_mesh import Part, Vault, leaf


def sealing(part: Part) -> None:
    """Tests a sealing key that is protected by Vault's transit engine."""
    vault = Vault(part)
    vault.write("sys/mounts/transit", type="transit")
    for name in ("weft", "other"):
        vault.write(f"transit/keys/{name}")
    vault.policy("ca", {"transit/encrypt/*": "update", "transit/decrypt/*": "update"})
    block = {
        "address": vault.address,
        "key_name": "weft",
        "token_file": part.file("token", vault.token("ca")),
    }
    first, moved = (
        Agent(part.folder, "first-dc1", "127.0.54.1"),
        Agent(part.folder, "moved-dc1", "127.0.54.2"),
    )
    for agent in (first, moved):
        part.stack.callback(agent.kill)

    def start(agent: Agent, **settings: object) -> None:
        agent.kill()
        agent.log.write_text("")
        agent.start(
            "-server",
            "-bootstrap-expect=1",
            f"-data-dir={agent.data_dir}",
            settings=settings,
        )

    def check_runs(when: str, agent: Agent, is_sealed: bool = True) -> str:
        """Checks that the agent can sign, which requires unsealing its server key. Returns the active root's ID."""
        agent.wait_ready()
        signs = last_result(lambda: "BEGIN CERTIFICATE" in leaf(part, agent, f"new-{len(part.outputs)}"))
        sealed = (agent.data_dir / "raft/server-key.pem").read_bytes().startswith(b"weft sealed")
        part.check(
            f"{when}: signs, and its key is {'sealed' if is_sealed else 'in clear text'}",
            (signs, sealed),
            (True, is_sealed),
        )
        part.outputs += [
            json.dumps(agent.api.get("/agent/self")),
            agent.log.read_text(),
        ]
        return agent.api.get("/connect/ca/roots")["ActiveRootID"]

    def check_refused(when: str, text: str, **settings: object) -> None:
        start(first, **settings)
        until(first.has_ended)
        part.check(
            f"{when} is refused",
            (first.has_ended(), text in first.log.read_text() or first.log.read_text()),
            (True, True),
        )

    start(first, sealing_key_vault=block)
    roots = {check_runs("first start", first)}
    with vault.gone():
        part.check("a reload needs no Vault", first.api.put("/agent/reload"), True)
        check_runs("Vault is away", first)
        start(first, sealing_key_vault=block)
        waits = last_result(lambda: "vault.unreachable" in first.log.read_text())
        part.check(
            "the start waits for Vault, and says why",
            (waits, first.has_ended()),
            (True, False),
        )
    roots.add(check_runs("Vault is back", first))
    vault.write("transit/keys/weft/rotate")
    start(first, sealing_key_vault=block)
    roots.add(check_runs("a new version of Vault's key", first))
    vault.write("transit/keys/weft/config", min_decryption_version=2)
    check_refused(
        "another key_name",
        "sealing.vault",
        sealing_key_vault=block | {"key_name": "other"},
    )
    check_refused("a start without the block", "sealing_key_vault is not set")
    in_own_domain = block | {"address": "http://vault.service.consul:8200"}
    check_refused(
        "an address in weft's domain",
        "is a name in weft's DNS",
        sealing_key_vault=in_own_domain,
    )
    start(first, sealing_key_vault=block)
    roots.add(check_runs("the old version is retired", first))
    part.check("the root has stayed the same", len(roots), 1)
    first.kill()

    key = part.weft(moved, "keygen")[1]
    file = part.file("sealing.key", key)
    start(moved, sealing_key_file=file)
    roots = {check_runs("key in a file", moved)}
    vault.write("sys/auth/approle", type="approle")
    block = {
        "address": vault.address,
        "key_name": "weft",
        "auth_method": {"type": "approle", "params": approle(part, vault)[0]},
    }
    start(moved, sealing_key_file=file, sealing_key_vault=block)
    roots.add(check_runs("the way in", moved))
    start(moved, sealing_key_vault=block)
    roots.add(check_runs("without the file", moved))
    start(
        moved,
        sealing_key_file=part.file("sealing.key", "none\n"),
        sealing_key_vault=block,
    )
    roots.add(check_runs("the way out", moved, is_sealed=False))
    (moved.data_dir / "sealing-key.vault").unlink()
    vault.program.kill()
    start(moved)
    roots.add(check_runs("without Vault", moved, is_sealed=False))
    part.check("the root has stayed the same", len(roots), 1)
