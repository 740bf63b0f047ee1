// Clusters without ACLs, for tests that need a different setup than the shop cluster or would break it.
import { call, Machines, registerInMesh, until } from "./machines.mjs";

const ALL_HTTP = { Kind: "proxy-defaults", Name: "global", Config: { protocol: "http" } };
const server = (...more) => ["-server", "-bootstrap-expect=1", ...more];

/** Starts a single server with no services. */
export async function startEmpty(machines) {
  const api = machines.agent("server-1", 11, ["-dev", await machines.sealingFlag()]);
  await api.hasLeader();
  return { api, ui: api.ui };
}

/** Starts a server and a client agent. On the client, web calls cart continuously. */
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

/** Starts two servers, both of which are required for quorum. */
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

/** Starts the federated datacenters dc1 and dc2. */
export async function startDatacenters(machines) {
  const api = machines.agent("server-1", 11, server());
  await api.hasLeader();
  machines.agent("server-2", 12, server("-datacenter=dc2", `-retry-join-wan=${api.address}`), "dc2");
  await until("dc1 reaches dc2", async () => (await api.get("/v1/catalog/nodes?dc=dc2")).length > 0);
  return { api, ui: api.ui };
}

/** Maximum number of operations per transaction. */
const BATCH = 64;

/** Applies the operations in transactions of at most `BATCH` operations. */
export async function transact(api, operations) {
  for (let first = 0; first < operations.length; first += BATCH)
    await api.put("/v1/txn", operations.slice(first, first + BATCH));
}

const TEAMS = ["shop", "pay", "user", "mail", "risk"];
export const serviceName = (index) => `${TEAMS[index % TEAMS.length]}-${index}`;
/** Indexes of the services that respond with status 500. They are leaves of the call tree and receive few requests. */
export const BROKEN_SERVICES = [140, 222, 299];

/** Starts 300 services whose calls form a tree. Two HTTP servers, one healthy and one failing, back all of them. */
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
  // Wait for the proxies first, because an earlier call would fail and appear as an error in the UI.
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
