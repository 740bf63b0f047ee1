import assert from "node:assert/strict";
import test from "node:test";

import type { CallRow } from "../data/calls";
import { boxOfServices } from "./fold";

const call = (source: string, destination: string, perSecond: number, failed = 0): CallRow => ({
  key: `${source} ${destination}`,
  source,
  destination,
  subset: "",
  perSecond,
  failed,
  refused: 0,
  clientErrors: 0,
  isTcp: false,
  statuses: {},
  p95: 2,
});
const TEAMS = ["shop", "pay", "user", "mail", "risk"];
const rows = Array.from({ length: 500 }, (_, index) =>
  call(`${TEAMS[index % 5]}-${index}`, `${TEAMS[(index + 1) % 5]}-${index + 1}`, index),
);

test("no services are grouped in a small graph", () => {
  const boxes = boxOfServices(rows.slice(0, 100));
  assert.ok([...boxes].every(([service, box]) => service === box));
});

test("large graph keeps failing services, their neighbours and the busiest services ungrouped", () => {
  const boxes = boxOfServices([...rows, call("shop-5", "pay-6", 1, 0.1)]);
  assert.ok(new Set(boxes.values()).size <= 150);
  for (const service of ["shop-5", "pay-6", "risk-4", "user-7", "user-497"])
    assert.equal(boxes.get(service), service, service);
  assert.equal(boxes.get("shop-20"), "group:shop");
});

test("expanded group shows as many members as fit", () => {
  const members = (open: string[]) =>
    [...boxOfServices(rows, { open: new Set(open) })].filter(
      ([service, box]) => service.startsWith("mail") && service === box,
    ).length;
  assert.ok(members(["mail"]) > 90);
  assert.ok(members([]) < 40);
});

test("excess small groups are merged into one group", () => {
  const others = Array.from({ length: 400 }, (_, index) => call(`a${index}-x`, `a${index}-y`, 1));
  const boxes = boxOfServices(others, { max: 60 });
  assert.ok(new Set(boxes.values()).size <= 60);
  assert.ok([...boxes.values()].includes("group:others"));
});
