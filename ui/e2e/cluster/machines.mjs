// Starts and stops agents and applications on loopback addresses. Requires the path of the weft binary in WEFT.
import { execFile, spawn } from "node:child_process";
import { mkdtempSync, openSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** Agents serve the UI from this directory, so that UI changes do not require rebuilding the binary. */
const DIST = join(import.meta.dirname, "../../dist");
/** Address prefix reserved for the browser tests, to avoid conflicts with other test suites. */
const NETWORK = "127.0.53.";

/**
 * Polls `holds` until it returns a truthy value, and returns that value. Errors are retried. If the last attempt
 * throws, its error becomes the cause of the timeout error.
 */
export async function until(what, holds, seconds = 60) {
  for (const end = Date.now() + seconds * 1_000; ; await sleep(100)) {
    let cause;
    try {
      const result = await holds();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > end) throw new Error(`it did not happen within ${seconds} s: ${what}`, { cause });
  }
}

/** Client for the HTTP API of an agent. */
export class AgentApi {
  token = "";

  constructor(address, datacenter) {
    this.address = address;
    this.origin = `http://${address}:8500`;
    this.ui = `${this.origin}/ui/${datacenter}/`;
  }

  /** Sends a request. Strings and buffers are sent unchanged, and other bodies are encoded as JSON. */
  send(method, path, body) {
    const isRaw = body === undefined || typeof body === "string" || Buffer.isBuffer(body);
    return fetch(this.origin + path, {
      method,
      headers: this.token ? { "X-Consul-Token": this.token } : {},
      body: isRaw ? body : JSON.stringify(body),
    });
  }

  /** Sends a request and returns the parsed JSON response. Throws unless the status is 2xx. */
  async json(method, path, body) {
    const response = await this.send(method, path, body);
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return text === "" ? undefined : JSON.parse(text);
  }

  get = (path) => this.json("GET", path);
  put = (path, body) => this.json("PUT", path, body);
  post = (path, body) => this.json("POST", path, body);
  delete = (path) => this.json("DELETE", path);
  hasLeader = () => until(`${this.address} has a leader`, () => this.get("/v1/status/leader"));
}

/** Clusters that are still running. They are killed when this process exits, even after an error or Ctrl-C. */
const running = new Set();
process.once("exit", () => running.forEach((machines) => machines.abandon()));
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.once(signal, () => process.exit(1));

/** The processes, applications and files of one cluster. */
export class Machines {
  folder = mkdtempSync(join(tmpdir(), "weft-ui-"));
  #crashes = [];
  #applications = [];
  #isStopped = false;

  /** Returns the loopback address whose last octet is `host`. */
  static address = (host) => NETWORK + host;

  static get program() {
    if (!process.env.WEFT) throw new Error("set WEFT to the path of the program, such as ../target/debug/weft");
    return resolve(process.env.WEFT);
  }

  /** Runs a weft command in the cluster's directory and returns its output. */
  async weft(...args) {
    return (await promisify(execFile)(Machines.program, args, { cwd: this.folder })).stdout.trim();
  }

  /**
   * Writes a sealing key and returns the flag that makes an agent encrypt its secrets with that key. Agents without
   * a sealing key report a diagnostic finding.
   */
  async sealingFlag() {
    writeFileSync(join(this.folder, "sealing.key"), await this.weft("keygen"), { mode: 0o600 });
    return '-hcl=sealing_key_file = "sealing.key"';
  }

  /** Starts an agent. The returned object has a `crash` method that kills the agent and its proxies with SIGKILL. */
  agent(name, host, args, datacenter = "dc1") {
    const address = Machines.address(host);
    const logFile = join(this.folder, `${name}.log`);
    const log = openSync(logFile, "a");
    const own = [
      `-node=${name}`,
      `-bind=${address}`,
      `-client=${address}`,
      `-data-dir=${join(this.folder, name)}`,
      "-ui",
      `-ui-dir=${DIST}`,
    ];
    // Detach the agent from the terminal. Otherwise Ctrl-C would stop it before its proxy process can be looked
    // up.
    const child = spawn(Machines.program, ["agent", ...args, ...own], {
      cwd: this.folder,
      detached: true,
      stdio: ["ignore", log, log],
    });
    const ended = new Promise((resolve) => child.once("close", resolve));
    const crash = () => {
      // Kill the proxy process too, because it would outlive the agent.
      const proxies = child.exitCode === null && child.signalCode === null ? childrenOf(child.pid) : [];
      child.kill("SIGKILL");
      for (const pid of proxies) process.kill(pid, "SIGKILL");
      return ended;
    };
    child.once(
      "exit",
      (code) =>
        code &&
        !this.#isStopped &&
        console.error(`${name} has ended with code ${code}:\n${readFileSync(logFile, "utf8").slice(-2_000)}`),
    );
    this.#crashes.push(crash);
    running.add(this);
    return Object.assign(new AgentApi(address, datacenter), { name, crash });
  }

  /** Starts an HTTP application. `answer` returns the status for a request. */
  application(address, port, answer) {
    const server = createServer(async (request, response) => {
      response.statusCode = await answer(request);
      response.end("answer\n");
    });
    this.#applications.push(server.listen(port, address));
  }

  /** Runs `step` repeatedly, at most once per `pauseMillis`, until the cluster is stopped. */
  async repeat(pauseMillis, step) {
    for (let round = 0; !this.#isStopped; round++) await Promise.all([step(round), sleep(pauseMillis)]);
  }

  async stop() {
    this.#isStopped = true;
    for (const server of this.#applications) server.close().closeAllConnections();
    await Promise.all(this.#crashes.map((crash) => crash()));
    this.abandon();
  }

  /** Kills the agents without waiting for them to exit, and removes their files. */
  abandon() {
    running.delete(this);
    for (const crash of this.#crashes) crash();
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }
}

function childrenOf(pid) {
  const ofThread = (thread) => {
    try {
      return readFileSync(`/proc/${pid}/task/${thread}/children`, "utf8").split(" ").filter(Boolean).map(Number);
    } catch {
      // The thread has already exited.
      return [];
    }
  };
  return readdirSync(`/proc/${pid}/task`).flatMap(ofThread);
}

/** Sends an HTTP request and returns the response status, or 0 if there is no response. */
export async function call(address, port, path = "/", method = "GET") {
  try {
    const response = await fetch(`http://${address}:${port}${path}`, { method, signal: AbortSignal.timeout(5_000) });
    await response.text();
    return response.status;
  } catch {
    return 0;
  }
}

/**
 * Registers a service with a sidecar proxy. `upstreams` maps each service name to a local port or to an upstream
 * definition.
 */
export function registerInMesh(agent, { name, id = name, port, upstreams = {}, proxyPort, ...more }) {
  const upstream = ([DestinationName, at]) => ({
    DestinationName,
    LocalBindAddress: agent.address,
    ...(typeof at === "number" ? { LocalBindPort: at } : at),
  });
  const Proxy = { LocalServiceAddress: agent.address, Upstreams: Object.entries(upstreams).map(upstream) };
  return agent.put("/v1/agent/service/register", {
    ID: id,
    Name: name,
    Address: agent.address,
    Port: port,
    Connect: { SidecarService: { Port: proxyPort, Proxy } },
    ...more,
  });
}
