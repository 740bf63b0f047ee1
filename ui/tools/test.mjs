// Runs the unit tests: bundles every src/**/*.test.ts into a temporary folder, and starts Node's test runner on it.
import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { build } from "vite";

const root = join(import.meta.dirname, "..");
const wanted = process.argv[2] ?? "";
const files = readdirSync(join(root, "src"), { recursive: true }).filter(
  (file) => file.endsWith(".test.ts") && file.includes(wanted),
);
if (files.length === 0) throw new Error(`no test file has ${JSON.stringify(wanted)} in its name`);

const folder = mkdtempSync(join(tmpdir(), "weft-ui-tests-"));
try {
  const input = Object.fromEntries(
    files.map((file) => [file.replace(/\.ts$/, "").replaceAll("/", "."), join(root, "src", file)]),
  );
  await build({
    root,
    configFile: false,
    logLevel: "error",
    ssr: { noExternal: true },
    build: {
      ssr: true,
      outDir: folder,
      emptyOutDir: true,
      minify: false,
      copyPublicDir: false,
      rolldownOptions: { input, output: { entryFileNames: "[name].mjs" } },
    },
  });
  const tests = readdirSync(folder).filter((file) => file.endsWith(".test.mjs"));
  const { status } = spawnSync(process.execPath, ["--test", ...tests.map((file) => join(folder, file))], {
    stdio: "inherit",
  });
  process.exitCode = status ?? 1;
} finally {
  rmSync(folder, { recursive: true, force: true });
}
