import assert from "node:assert/strict";
import test, { type TestContext } from "node:test";

import { read, readPages, withReadsPaused } from "./api";

/** Serves a list of `length` numbers, and returns the queries of the requests. */
function serveList(context: TestContext, length: number, isPaged: boolean): string[] {
  const queries: string[] = [];
  context.mock.method(globalThis, "fetch", (target: string) => {
    const query = new URLSearchParams(target.split("?")[1]);
    queries.push(query.toString());
    const start = Number(query.get("next_token"));
    const end = isPaged ? Math.min(length, start + Number(query.get("per_page"))) : length;
    const rows = Array.from({ length: end - start }, (_, place) => start + place);
    return Promise.resolve(Response.json(rows, { headers: end < length ? { "X-Weft-NextToken": String(end) } : {} }));
  });
  return queries;
}

test("pages are followed up to the wanted number of rows", async (context) => {
  const queries = serveList(context, 30_000, true);
  const result = await readPages<number>("/v1/kv/", 16_000);
  assert.ok(result.ok);
  assert.deepEqual(queries, ["per_page=10000", "per_page=6000&next_token=10000"]);
  assert.deepEqual([result.data.length, result.data.at(-1), result.info.nextToken], [16_000, 15_999, "16000"]);
});

test("a server that ignores paging returns the whole list", async (context) => {
  const queries = serveList(context, 5, false);
  const result = await readPages<number>("/v1/kv/", 2);
  assert.ok(result.ok);
  assert.deepEqual([queries.length, result.data.length, result.info.nextToken], [1, 5, ""]);
});

test("a pause interrupts the running reads, and sends them again afterwards", async (context) => {
  const events: string[] = [];
  context.mock.method(globalThis, "fetch", (target: string, { signal }: RequestInit) => {
    if (events.push(target) > 1) return Promise.resolve(Response.json(target));
    return new Promise((_, reject) => signal?.addEventListener("abort", () => reject(new Error("aborted"))));
  });
  const slow = read<string>("/v1/slow");
  await withReadsPaused(async () => {
    await read("/v1/acl/token/self", { token: "secret" });
    events.push("signed in");
  });
  assert.ok((await slow).ok);
  assert.deepEqual(events, ["/v1/slow", "/v1/acl/token/self", "signed in", "/v1/slow"]);
});
