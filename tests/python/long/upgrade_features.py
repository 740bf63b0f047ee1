"""Checks how the last release handles in-place updates, glob rules and TTLs, which it does not have."""

import asyncio

from ..harness import SOON, Api, last_result_async

RULES = """
service_prefix "" { policy = "write" }
service_glob "db-*-admin" { policy = "deny" }
key_prefix "" { policy = "write" }
key_glob "apps/*/secret" { policy = "deny" }
"""


async def check_tags(report, machine, expected):
    """Checks the tags that the catalog has for the machine's instance of `orders`."""

    async def tags():
        instances = await machine.get("/catalog/service/orders") or []
        return [instance["ServiceTags"] for instance in instances if instance["Node"] == machine.node]

    found = await last_result_async(tags, lambda found: found == [expected], SOON)
    report.check(f"the tags of orders on {machine.node}", found, [expected])


async def is_allowed(api, path, body):
    try:
        await asyncio.to_thread(api.put, path, body)
    except RuntimeError as error:
        if ": 403 " not in str(error):
            raise
        return False
    return True


async def check_deny_globs(report, released, current):
    """Checks that an agent of either version denies the names that match a deny glob, and allows unrelated names."""
    await current.put("/acl/policy", {"Name": "globs", "Rules": RULES})
    secret = "0b9b5a0e-5f43-4c63-9a51-7d1f0c2b6e11"
    await current.put("/acl/token", {"SecretID": secret, "Policies": [{"Name": "globs"}]})
    for machine in (released, current):
        api = Api(machine.address, secret)
        found = [
            await is_allowed(api, "/agent/service/register", '{"Name": "db-eu-admin"}'),
            await is_allowed(api, "/agent/service/register", '{"Name": "cache"}'),
            await is_allowed(api, "/kv/apps/shop/secret", "x"),
            await is_allowed(api, "/kv/apps/shop/color", "x"),
        ]
        report.check(f"{machine.node} enforces deny globs", found, [False, True, False, True])


async def check_ttl(report, released):
    """Checks that a key expires although an agent of the last release has forwarded its write."""
    await released.put("/kv/leases/old-agent?ttl=2s", "held")

    async def count():
        return await released.get("/kv/leases/?count")

    report.check("the key exists", await count(), {"Count": 1})
    found = await last_result_async(count, lambda found: found == {"Count": 0}, SOON)
    report.check("the key expires", found, {"Count": 0})
