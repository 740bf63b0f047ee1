// Fails if ui/dist/ differs from a fresh build, or is too large to embed in the binary. Usage: npm run same
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { gzipSync } from "node:zlib";

import { build } from "vite";

const root = join(import.meta.dirname, "..");
const COMPRESSED_MAX = 150_000;
const folder = mkdtempSync(join(tmpdir(), "weft-ui-"));
const faults = [];
try {
  await build({ root, logLevel: "error", build: { outDir: folder, emptyOutDir: true } });
  const [built, committed] = [folder, join(root, "dist")].map(
    (place) => new Map(readdirSync(place).map((file) => [file, readFileSync(join(place, file))])),
  );
  for (const file of new Set([...built.keys(), ...committed.keys()])) {
    if (!built.get(file)?.equals(committed.get(file) ?? Buffer.alloc(0)))
      faults.push(`ui/dist/${file} differs from the sources: run npm run build`);
  }
  const size = [...built.values()].reduce((sum, file) => sum + gzipSync(file, { level: 9 }).length, 0);
  console.log(`${size.toLocaleString("en")} bytes compressed, of at most ${COMPRESSED_MAX.toLocaleString("en")}`);
  if (size > COMPRESSED_MAX) faults.push("the UI is too large");
} finally {
  rmSync(folder, { recursive: true, force: true });
}
for (const fault of faults) console.error(fault);
process.exitCode = faults.length > 0 ? 1 : 0;
