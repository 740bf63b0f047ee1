import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

import { defineConfig, type Plugin } from "vite";

const folder = fileURLToPath(new URL(".", import.meta.url));

/** Packages that are bundled into `app.js`. */
const SHIPPED = ["preact", "@preact/signals", "@preact/signals-core"];

/** Writes the licences of the shipped packages into `NOTICE`. */
function notice(): Plugin {
  const licence = (name: string) => {
    const text = (file: string) => readFileSync(`${folder}node_modules/${name}/${file}`, "utf8");
    const { version, license } = JSON.parse(text("package.json")) as { version: string; license: string };
    return `${name} ${version} (${license})\n\n${text("LICENSE").trim()}\n`;
  };
  return {
    name: "weft-notice",
    apply: "build",
    generateBundle() {
      const head = "The web UI of weft contains these packages.\n";
      const source = [head, ...SHIPPED.map(licence)].join(`\n${"-".repeat(72)}\n\n`);
      this.emitFile({ type: "asset", fileName: "NOTICE", source });
    },
  };
}

/** Address of the agent to which the development server proxies API requests. */
const AGENT = process.env.WEFT_HTTP_ADDR ?? "http://127.0.0.1:8500";
const agent = new URL(AGENT.includes("://") ? AGENT : `http://${AGENT}`);

/** In development, copies the settings from the agent's UI page into the page that Vite serves. */
function agentSettings(): Plugin {
  return {
    name: "weft-settings",
    apply: "serve",
    async transformIndexHtml(html) {
      const page = await fetch(new URL("/ui/", agent)).then(
        (response) => response.text(),
        () => "",
      );
      const settings = /name="weft" content="([^"]*)"/.exec(page)?.[1];
      if (settings === undefined)
        throw new Error(
          `${agent.origin}/ui/ is not the page of an agent: start one with its UI, and name it in WEFT_HTTP_ADDR`,
        );
      return html.replace("__WEFT_SETTINGS__", () => settings);
    },
  };
}

export default defineConfig({
  base: "/ui/",
  plugins: [notice(), agentSettings()],
  build: {
    target: "es2023",
    // Emit separate files with fixed names, because the agent embeds them by name and compresses them.
    assetsInlineLimit: 0,
    modulePreload: false,
    reportCompressedSize: false,
    cssCodeSplit: false,
    rolldownOptions: {
      output: {
        entryFileNames: "app.js",
        assetFileNames: (asset) => (asset.names.some((name) => name.endsWith(".css")) ? "app.css" : "[name][extname]"),
        codeSplitting: false,
      },
    },
  },
  server: {
    host: "127.0.0.1",
    port: 5173,
    // Rewrite the origin headers, because the agent rejects cross-origin requests.
    proxy: {
      "/v1/": {
        target: agent.origin,
        changeOrigin: true,
        headers: { origin: agent.origin, referer: `${agent.origin}/ui/` },
      },
    },
  },
});
