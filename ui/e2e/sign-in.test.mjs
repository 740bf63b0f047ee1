import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request as send } from "node:http";
import test from "node:test";

import { withCluster } from "./browser.mjs";
import { Machines, until } from "./cluster/machines.mjs";
import { startSecured } from "./cluster/secured.mjs";

test("signing in works while slow reads occupy all connections, and can be repeated", async (context) => {
  const address = Machines.address(20);
  let waiting = 0;
  /** The response to the first check of a token, which the test ends. */
  let firstCheck;
  /** Starts a reverse proxy that acts as an overloaded agent: it does not answer API requests without a token. */
  const start = async (machines) => {
    const { api } = await startSecured(machines);
    const proxy = createServer((request, response) => {
      const { url, method, headers } = request;
      if (url.startsWith("/v1/") && !headers["x-consul-token"]) {
        waiting += 1;
        response.once("close", () => (waiting -= 1));
      } else if (url === "/v1/acl/token/self" && !firstCheck) {
        firstCheck = response;
      } else {
        const forwarded = send(api.origin + url, { method, headers }, (answer) =>
          answer.pipe(response.writeHead(answer.statusCode, answer.headers)),
        );
        request.pipe(forwarded.on("error", () => response.destroy()));
      }
    });
    context.after(() => proxy.close().closeAllConnections());
    await once(proxy.listen(8_500, address), "listening");
    return { api, ui: api.ui.replace(api.address, address) };
  };
  await withCluster(start, {}, async (page, ui, { api }) => {
    await page.goto(`${ui}overview`);
    await until("all six connections are busy", () => waiting === 6);
    await page.getByRole("button", { name: "Sign in" }).first().click();
    const secret = page.getByLabel("Secret id of the token");
    await secret.fill(api.token);
    await page.keyboard.press("Enter");
    await until("the check of the token reaches the agent", () => firstCheck, 15);
    await page.getByText("Waiting for the agent").waitFor();
    firstCheck.writeHead(504).end();
    await page.getByText("Your input is kept").waitFor();
    assert.equal(await secret.inputValue(), api.token);
    await page.getByRole("dialog").getByRole("button", { name: "Try again" }).click();
    await page.getByRole("button", { name: "Initial Management Token" }).waitFor();
  });
});
