// Runs all test files, or the named ones, in a single process so that they share a cluster:
//   WEFT=../target/debug/weft npm run e2e -- kv shell
import { readdirSync } from "node:fs";
import { after } from "node:test";

import { stopAll } from "./browser.mjs";

const wanted = process.argv.slice(2).map((name) => `${name}.test.mjs`);
const files =
  wanted.length > 0
    ? wanted
    : readdirSync(import.meta.dirname)
        .filter((file) => file.endsWith(".test.mjs"))
        .sort();
after(stopAll);
for (const file of files) await import(`./${file}`);
