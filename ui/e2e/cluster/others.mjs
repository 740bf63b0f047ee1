// Clusters without access control, for stories that the shop cannot show, or would not survive.
import { call, Machines, registerInMesh, until } from "./machines.mjs";

const ALL_HTTP = { Kind: "proxy-defaults", Name: "global", Config: { protocol: "http" } };
const server = (...more) => ["-server", "-bootstrap-expect=1", ...more];

/** One server with nothing in it. */
export async function startEmpty(machines) {
  const api = machines.agent("server-1", 11, ["-dev", await machines.sealingFlag()]);
  await api.hasLeader();
  return { api, ui: api.ui };
}

/** A server, and a client agent on which web calls cart. */
export async function startPair(machines) {
  const sealing = await machines.sealingFlag();
  const api = machines.agent("server-1", 11, server(sealing));
  const client = machines.agent("app-1", 12, [`-retry-join=${api.address}`, "-retry-interval=1s", sealing]);
  await client.hasLeader();
  await api.put("/v1/config", ALL_HTTP);
  machines.application(client.address, 7_001, () => 200);
  await registerInMesh(client, { name: "cart", port: 7_001 });
  await registerInMesh(client, { name: "web", port: 7_001, upstreams: { cart: 7_101 } });
  await until("web reaches cart", async () => (await call(client.address, 7_101)) === 200);
  void machines.repeat(200, () => call(client.address, 7_101));
  return { api, client, ui: api.ui };
}

/** Two servers, which need each other. */
export async function startTwoServers(machines) {
  const [api, other] = [11, 12].map((host, index) =>
    machines.agent(`server-${index + 1}`, host, [
      "-server",
      "-bootstrap-expect=2",
      `-retry-join=${Machines.address(11)}`,
      "-retry-interval=1s",
    ]),
  );
  await api.hasLeader();
  return { api, other, ui: api.ui };
}

/** The datacenters dc1 and dc2. */
export async function startDatacenters(machines) {
  const api = machines.agent("server-1", 11, server());
  await api.hasLeader();
  machines.agent("server-2", 12, server("-datacenter=dc2", `-retry-join-wan=${api.address}`), "dc2");
  await until("dc1 reaches dc2", async () => (await api.get("/v1/catalog/nodes?dc=dc2")).length > 0);
  return { api, ui: api.ui };
}

/** Operations in one transaction. */
const BATCH = 64;

/** Writes many records. */
export async function transact(api, operations) {
  for (let first = 0; first < operations.length; first += BATCH)
    await api.put("/v1/txn", operations.slice(first, first + BATCH));
}

const TEAMS = ["shop", "pay", "user", "mail", "risk"];
export const serviceName = (index) => `${TEAMS[index % TEAMS.length]}-${index}`;
/** Services that answer with status 500. They get few requests, and are far from the busy ones. */
export const BROKEN_SERVICES = [140, 222, 299];

/** 300 services, each called by another one. All of them are one application. */
export async function startLarge(machines) {
  const { api, ui } = await startEmpty(machines);
  const services = Array.from({ length: 300 }, (_, index) => index);
  const calledBy = (caller) => services.filter((index) => index > 0 && Math.floor((index - 1) / 4) === caller);
  const localPort = (index) => 9_000 + index;
  await api.put("/v1/config", ALL_HTTP);
  machines.application(api.address, 7_001, () => 200);
  machines.application(api.address, 7_002, () => 500);
  for (const index of services) {
    const upstreams = Object.fromEntries(calledBy(index).map((called) => [serviceName(called), localPort(called)]));
    await registerInMesh(api, {
      name: serviceName(index),
      port: BROKEN_SERVICES.includes(index) ? 7_002 : 7_001,
      proxyPort: 10_000 + index,
      upstreams,
    });
  }
  // A call before that would fail, and count as trouble.
  await until(
    "all proxies know their upstreams",
    async () => {
      const { Proxies } = await api.get("/v1/internal/ui/proxies");
      return (
        Proxies.length === services.length &&
        Proxies.every(
          ({ LeafExpiresMillis, Upstreams }) =>
            LeafExpiresMillis > 0 && Upstreams.every(({ Endpoints }) => Endpoints.length > 0),
        )
      );
    },
    120,
  );
  const expected = (index) => (BROKEN_SERVICES.includes(index) ? 500 : 200);
  for (const index of services.slice(1))
    await until(
      `${serviceName(index)} answers`,
      async () => (await call(api.address, localPort(index))) === expected(index),
      120,
    );
  void machines.repeat(20, (round) => call(api.address, localPort(1 + (round % (services.length - 1)))));
  await until(
    "the server knows all calls",
    async () => (await api.get("/v1/internal/ui/traffic?window=1m")).Calls.length >= services.length - 1,
  );
  return { api, ui };
}
