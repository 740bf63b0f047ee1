import assert from "node:assert/strict";
import test from "node:test";

import { dashboardUrl } from "./dashboard-url";
import { shellWord } from "./shell-word";

test("names are URL-encoded in dashboard templates", () => {
  const template =
    "https://grafana.example.com/d/x?var-service={{Service.Name}}&dc={{ Datacenter }}&ns={{Service.Namespace}}";
  assert.equal(
    dashboardUrl(template, "a&b", "dc1"),
    "https://grafana.example.com/d/x?var-service=a%26b&dc=dc1&ns=default",
  );
  assert.equal(dashboardUrl("javascript:alert('{{Service.Name}}')", "web", "dc1"), undefined);
  assert.equal(dashboardUrl(undefined, "web", "dc1"), undefined);
});

test("names with special characters or a leading dash are quoted for the shell", () => {
  assert.equal(shellWord("web-1"), "web-1");
  assert.equal(shellWord("a; reboot"), "'a; reboot'");
  assert.equal(shellWord("it's"), `'it'\\''s'`);
  assert.equal(shellWord("-all"), "'-all'");
});
