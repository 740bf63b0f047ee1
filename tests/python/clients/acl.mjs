// npm's consul with a narrow token. Usage: acl.mjs ADDRESS TOKEN, whose rights acl.py gives.
// The modules are in $CLIENTS_NODE/node_modules.
import { createRequire } from "node:module";
import { join } from "node:path";

const require = createRequire(join(process.env.CLIENTS_NODE, "package.json"));
const loaded = require("consul");
const Consul = loaded.default ?? loaded;
const [host, token] = process.argv.slice(2);
const consul = new Consul({ host, port: 8500, defaults: { token } });
let failed = 0;

function check(name, got, wanted) {
  if (JSON.stringify(got) === JSON.stringify(wanted)) {
    console.log(`ok    npm consul with a token: ${name}`);
  } else {
    failed += 1;
    console.log(`FAIL  npm consul with a token: ${name}: got ${JSON.stringify(got)}, wanted ${JSON.stringify(wanted)}`);
  }
}

const statusOf = (call) =>
  call.then(
    () => 200,
    (error) => error.statusCode,
  );

check("set", await consul.kv.set("app/js", "one"), true);
check("get", (await consul.kv.get("app/js")).Value, "one");
check("a key of others", await statusOf(consul.kv.get("secret/a")), 403);
check("a write there", await statusOf(consul.kv.set("secret/js", "x")), 403);
check("keys shows its own", await consul.kv.keys("secret/").catch((error) => error.statusCode), 404);
check("its service", (await consul.health.service("web")).length, 1);
check("a service of others", (await consul.health.service("hidden")).length, 0);
check("deregister a service of others", await statusOf(consul.agent.service.deregister("hidden")), 403);
const anonymous = new Consul({ host, port: 8500 });
check("no token", await statusOf(anonymous.kv.get("app/js")), 403);
const write = { KV: { Verb: "set", Key: "secret/js", Value: "" } };
check("a transaction with a key of others", await statusOf(consul.transaction.create([write])), 409);
process.exit(failed ? 1 : 0);
