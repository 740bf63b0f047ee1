// An example shop in a cluster created by `weft init`. The cluster has three servers, two client agents with join
// tokens, default-deny ACLs, and a peered cluster. The applications call each other continuously:
//
//   edge (gateway) → web → api → currency, stock, payments v1 and v2      report, of the peer west → api
//                    web → search v1 and v2 (a canary)
//
// There are two deliberate faults: payments v2 responds to every third request with status 500, and no intention
// allows web to call stock.
import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { call, Machines, registerInMesh, until } from "./machines.mjs";

/** Host name of the first server. Tests use it because browsers restrict pages that are not on a loopback address. */
export const SHOP_HOST = "weft.example.com";
const SERVERS = ["server-1", "server-2", "server-3"];
/** Local port of each upstream service. */
const UPSTREAMS = { api: 7_101, stock: 7_102, search: 7_103, payments: 7_104, currency: 7_105 };
const GATEWAY_PORT = 8_080;
const upstreams = (...services) => Object.fromEntries(services.map((service) => [service, UPSTREAMS[service]]));
const allow = (Name, ...sources) => ({
  Kind: "service-intentions",
  Name,
  Sources: sources.map((source) => ({ Action: "allow", ...(typeof source === "string" ? { Name: source } : source) })),
});
const version = (name) => ({ Filter: `Service.Meta.version == ${name}` });

export const paymentShares = (v1, v2) => ({
  Kind: "service-splitter",
  Name: "payments",
  Splits: [
    { Weight: v1, ServiceSubset: "v1" },
    { Weight: v2, ServiceSubset: "v2" },
  ],
});

const gatewayEntry = (certificate) => ({
  Kind: "api-gateway",
  Name: "edge",
  Listeners: [
    { Name: "plain", Port: GATEWAY_PORT, Protocol: "http" },
    {
      Name: "secure",
      Port: 8_443,
      Protocol: "http",
      Hostname: "shop.example",
      TLS: { Certificates: [{ Kind: "inline-certificate", Name: certificate }] },
    },
  ],
});

/** Config entries that tests modify. `reset` restores them. */
const CHANGED_ENTRIES = [paymentShares(80, 20), allow("stock", "api"), gatewayEntry("shop")];
/** Config entries that tests add. `reset` deletes them. */
const ADDED_ENTRIES = ["mesh/mesh", "service-defaults/stock", "service-defaults/web", "http-route/lost"];

const ENTRIES = [
  { Kind: "proxy-defaults", Name: "global", Config: { protocol: "http" } },
  { Kind: "service-resolver", Name: "payments", Subsets: { v1: version("v1"), v2: version("v2") } },
  allow("web", "edge"),
  allow("api", "web", { Name: "report", Peer: "west" }),
  allow("search", "web"),
  allow("payments", "api"),
  allow("currency", "api"),
  ...CHANGED_ENTRIES,
];

/**
 * Starts the shop and waits until the servers have metrics for its traffic. The returned `api` uses a management
 * token.
 */
export async function startShop(machines) {
  const sealing = await machines.sealingFlag();
  const servers = await startServers(machines, sealing);
  const [api] = servers;
  const [front, back] = await Promise.all([
    joinClient(machines, api, "app-1", 4, sealing),
    joinClient(machines, api, "app-2", 5, sealing),
  ]);
  await api.put("/v1/config", await certificateEntry(machines, "shop", 90));
  for (const entry of ENTRIES) await api.put("/v1/config", entry);
  await Promise.all([startServices(machines, front, back), startGateway(api, front), startPeer(machines, api, back)]);
  await until("the gateway reaches the shop", async () => (await call(front.address, GATEWAY_PORT, "/")) === 200);
  await until("stock refuses web", async () => (await call(front.address, UPSTREAMS.stock, "/items/1")) === 403);
  void machines.repeat(200, (round) => call(front.address, GATEWAY_PORT, round % 3 === 0 ? "/orders" : "/"));
  void machines.repeat(500, (round) =>
    round % 2 === 0
      ? call(front.address, UPSTREAMS.stock, `/items/${round}`)
      : call(front.address, UPSTREAMS.stock, "/orders", "POST"),
  );
  const startCanary = () =>
    api.put("/v1/canary/start/search", {
      To: "v2",
      Steps: [25, 50, 100],
      Every: "30m",
      MaxLatency: "5s",
      MaxErrors: 20,
    });
  await until("the canary has started", startCanary);
  await until("the servers know the calls", async () => {
    const { Calls } = await api.get("/v1/internal/ui/traffic?window=1m");
    return (
      Calls.some(({ Subsets }) => Subsets.some(({ Failures }) => Failures > 0)) &&
      Calls.some(({ Source }) => Source.startsWith("report")) &&
      Calls.some(({ Refusals }) => Refusals > 0)
    );
  });
  const policy = await api.put("/v1/acl/policy", {
    Name: "read-shop",
    Rules: 'node_prefix "" { policy = "read" }\nservice "web" { policy = "read" }\nservice "api" { policy = "read" }',
  });
  await api.put("/v1/acl/role", { Name: "on-call", Policies: [{ ID: policy.ID }] });
  const reader = await api.put("/v1/acl/token", { Description: "reader", Policies: [{ ID: policy.ID }] });
  return {
    api,
    front,
    back,
    ui: api.ui,
    token: api.token,
    /** Token with read access to the services web and api. */
    readerToken: reader.SecretID,
    startCanary,
    /** Sends a request from web to the given upstream and returns the response status. */
    callFromWeb: (service) => call(front.address, UPSTREAMS[service], "/items/1"),
    /** Configures the gateway with a new certificate that expires after `seconds`. */
    async serveCertificate(name, seconds) {
      const entry = await certificateEntry(machines, name, 1);
      await api.put("/v1/config", {
        ...entry,
        Certificate: expiringAt(entry.Certificate, Date.now() + seconds * 1_000),
      });
      await api.put("/v1/config", gatewayEntry(name));
    },
    /** Reverts the changes that a test made to the config entries. */
    async reset() {
      for (const entry of CHANGED_ENTRIES) await api.put("/v1/config", entry);
      for (const entry of ADDED_ENTRIES) await api.delete(`/v1/config/${entry}`);
    },
  };
}

async function startServers(machines, sealing) {
  const installed = "/installed";
  const named = SERVERS.map((name, index) => `-server=${name}=${Machines.address(index + 1)}`);
  await machines.weft(
    "init",
    "-directory=weft.d",
    `-install-directory=${installed}`,
    "-token-sink-file=first.token",
    ...named,
  );
  const token = readFileSync(join(machines.folder, "first.token"), "utf8").trim();
  const servers = SERVERS.map((name, index) => {
    // Use the generated files in place instead of installing them, because all servers share one disk.
    const folder = [join(machines.folder, "weft.d", name), join(machines.folder, "weft.d")].find((place) =>
      existsSync(place),
    );
    const file = join(folder, "weft.hcl");
    writeFileSync(file, readFileSync(file, "utf8").replaceAll(installed, folder));
    return Object.assign(
      machines.agent(name, index + 1, [
        `-config-file=${file}`,
        sealing,
        `-hcl=http_config { allowed_hosts = ["${SHOP_HOST}"] }`,
      ]),
      { token },
    );
  });
  await until("the first token works", () => servers[0].get("/v1/acl/token/self"));
  return servers;
}

async function joinClient(machines, server, name, host, sealing) {
  const joinToken = await until(`${name} has a join token`, () =>
    machines.weft("join-token", "create", `-node=${name}`, `-http-addr=${server.origin}`, `-token=${server.token}`),
  );
  writeFileSync(join(machines.folder, `${name}.token`), joinToken, { mode: 0o600 });
  const client = Object.assign(machines.agent(name, host, [`-join-token-file=${name}.token`, sealing]), {
    token: server.token,
  });
  await client.hasLeader();
  return client;
}

async function startServices(machines, front, back) {
  const after = (millis) => () => sleep(millis, 200);
  const callAll = (agent, path, ...services) =>
    Promise.all(services.map((service) => call(agent.address, UPSTREAMS[service], path)));
  let payments = 0;
  const services = [
    [
      front,
      { name: "web", upstreams: upstreams("api", "stock", "search") },
      async ({ url }) => ((await callAll(front, url, "api", "search")).includes(0) ? 502 : 200),
    ],
    [front, { name: "search", id: "search-1", Meta: { version: "v1" } }, after(8)],
    [front, { name: "search", id: "search-2", Meta: { version: "v2" } }, after(5)],
    [
      back,
      { name: "api", upstreams: upstreams("payments", "currency", "stock") },
      () => callAll(back, "/items/7", "payments", "currency", "stock").then(() => 200),
    ],
    [back, { name: "payments", id: "payments-1", Meta: { version: "v1" }, Tags: ["cards"] }, after(12)],
    [
      back,
      { name: "payments", id: "payments-2", Meta: { version: "v2" }, Tags: ["cards"] },
      ({ url }) => (url !== "/health" && ++payments % 3 === 0 ? 500 : sleep(30, 200)),
    ],
    [front, { name: "currency" }, after(1)],
    [front, { name: "stock" }, after(3)],
  ];
  for (const [index, [agent, service, answer]] of services.entries()) {
    const port = 7_001 + index;
    machines.application(agent.address, port, (request) => (request.url === "/health" ? 200 : answer(request)));
    await registerInMesh(agent, {
      ...service,
      port,
      Check: { HTTP: `http://${agent.address}:${port}/health`, Interval: "5s", Timeout: "20s", Status: "passing" },
    });
  }
}

/** Returns an `inline-certificate` entry with a new certificate that is valid for `days` days. */
async function certificateEntry(machines, Name, days) {
  if (!existsSync(join(machines.folder, "shop-agent-ca.pem")))
    await machines.weft("tls", "ca", "create", "-domain=shop");
  await machines.weft(
    "tls",
    "cert",
    "create",
    "-server",
    "-domain=shop",
    `-dc=${Name}`,
    `-days=${days}`,
    "-additional-dnsname=shop.example",
  );
  const read = (end) => readFileSync(join(machines.folder, `${Name}-server-shop-0${end}.pem`), "utf8");
  return { Kind: "inline-certificate", Name, Certificate: read(""), PrivateKey: read("-key") };
}

/**
 * Returns the certificate with its expiry time set to `millis`, because `weft tls` only accepts whole days. This
 * invalidates the signature, which the gateway does not verify.
 */
function expiringAt(pem, millis) {
  const { raw, validTo } = new X509Certificate(pem);
  const utcTime = (time) => `${new Date(time).toISOString().replace(/\D/g, "").slice(2, 14)}Z`;
  const changed = Buffer.from(raw);
  changed.write(utcTime(millis), raw.indexOf(utcTime(validTo)));
  return new X509Certificate(changed).toString();
}

async function startGateway(api, agent) {
  const rule = (Value) => ({ Matches: [{ Path: { Match: "prefix", Value } }], Services: [{ Name: "web" }] });
  await api.put("/v1/config", {
    Kind: "http-route",
    Name: "storefront",
    Parents: [{ Name: "edge" }],
    Rules: [rule("/orders"), rule("/")],
  });
  await agent.put("/v1/agent/service/register", {
    Kind: "api-gateway",
    Name: "edge",
    Address: agent.address,
    Port: GATEWAY_PORT,
  });
}

async function startPeer(machines, api, agent) {
  const west = machines.agent("west-1", 6, ["-server", "-bootstrap-expect=1", "-datacenter=west"], "west");
  await agent.put("/v1/agent/service/register", {
    Kind: "mesh-gateway",
    Name: "mesh-gateway",
    Address: agent.address,
    Port: 8_444,
  });
  const { PeeringToken } = await until("there is a token for the peer", () =>
    api.post("/v1/peering/token", { PeerName: "west" }),
  );
  await until("the peer has connected", () => west.post("/v1/peering/establish", { PeerName: "east", PeeringToken }));
  await api.put("/v1/config", {
    Kind: "exported-services",
    Name: "default",
    Services: [{ Name: "api", Consumers: [{ Peer: "west" }] }],
  });
  await registerInMesh(west, {
    name: "report",
    port: 7_001,
    upstreams: { api: { LocalBindPort: UPSTREAMS.api, DestinationPeer: "east" } },
  });
  await until("the peer reaches api", async () => (await call(west.address, UPSTREAMS.api, "/totals")) === 200);
  void machines.repeat(1_000, () => call(west.address, UPSTREAMS.api, "/totals"));
}
