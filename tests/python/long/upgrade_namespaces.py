"""Checks that a version 0.1 agent in a cluster with namespaces never confuses `staging/orders` with `orders`."""

from ..harness import SOON, last_result_async
from .upgrade_machines import DENIED_PORT, ORDERS_PORT
from .upgrade_users import call

OWN_PORT, DEFAULT_PORT = 5002, 5003
CALLS = 30


async def register_staging(machine):
    """Registers `orders` and `shop` again, in the namespace `staging`.

    This `shop` also has an upstream to `orders` in `default`, which allows only the `shop` of its own namespace.
    """
    upstreams = [
        {
            "DestinationName": "orders",
            "DestinationNamespace": namespace,
            "LocalBindAddress": machine.address,
            "LocalBindPort": port,
        }
        for namespace, port in (("", OWN_PORT), ("default", DEFAULT_PORT))
    ]
    await machine.put("/namespace", {"Name": "staging"})
    for name, own in (("orders", []), ("shop", upstreams)):
        sidecar = {"Proxy": {"LocalServiceAddress": machine.address, "Upstreams": own}}
        await machine.put(
            "/agent/service/register?ns=staging",
            {"Name": name, "Port": ORDERS_PORT, "Connect": {"SidecarService": sidecar}},
        )
    await machine.put("/connect/intentions/exact?source=staging/shop&destination=staging/orders", {"Action": "allow"})


async def check_older_agent(report, older, newer):
    """Checks namespace isolation between `older`, which runs version 0.1, and `newer`, which runs this version."""

    async def soon(what, machine, port, status):
        report.check(
            what, await last_result_async(lambda: call(machine, port), lambda found: found == status, SOON), status
        )

    await register_staging(newer)
    await soon("a call within a namespace is allowed", newer, OWN_PORT, 200)
    statuses = [await call(newer, DEFAULT_PORT) for _ in range(CALLS)]
    report.check("no proxy takes staging/shop for shop", 200 in statuses, False)
    report.check(
        "the older agent lists no service of the namespace",
        "staging" in str(await older.get("/catalog/services?cached")),
        False,
    )
    report.check("the older agent has no view of it", await older.get("/health/service/staging/orders?cached"), [])
    # An older proxy cannot parse this source, but must still receive changes to the rest of the entry.
    await newer.put("/connect/intentions/exact?source=staging/*&destination=vault", {"Action": "allow"})
    await newer.put("/connect/intentions/exact?source=shop&destination=vault", {"Action": "allow"})

    async def vault_statuses():
        return {await call(older, DENIED_PORT) for _ in range(CALLS)}

    found = await last_result_async(vault_statuses, lambda found: found == {200}, SOON)
    report.check("every proxy applies an entry that names a namespace", found, {200})
    await newer.put("/connect/intentions/exact?source=shop&destination=vault", {"Action": "deny"})
    found = await last_result_async(vault_statuses, lambda found: found == {403}, SOON)
    report.check("every proxy applies its next change", found, {403})
