import assert from "node:assert/strict";
import test from "node:test";

import { remedyCommands } from "./remedy";

test("commands are extracted from the text of a remedy", () => {
  const cases: Record<string, string[]> = {
    "run weft ca drill, then weft ca rotate; connections are not interrupted": ["weft ca drill", "weft ca rotate"],
    "find the reason with weft ca status and weft monitor (ca.csr.* and leaf.*)": ["weft ca status", "weft monitor"],
    "weft members -why shows the members that suspect it, and since when": ["weft members -why"],
    "see the output of each check: curl -s localhost:8500/v1/agent/checks": ["curl -s localhost:8500/v1/agent/checks"],
    "enable the timer: systemctl enable --now weft-snapshot.timer. If it runs: journalctl -u weft-snapshot": [
      "systemctl enable --now weft-snapshot.timer",
      "journalctl -u weft-snapshot",
    ],
    "find the largest directories with du -xh / | sort -h | tail": ["du -xh / | sort -h | tail"],
    "start it again, or remove it with weft force-leave NAME if it is gone for good": ["weft force-leave NAME"],
    "weft itself needs about 15 MiB on a client: find the largest processes with top -o RES": ["top -o RES"],
    "write a key of weft keygen to a file outside data_dir, and set sealing_key_file": ["weft keygen"],
    "run weft explain health 'old (v1)' there": ["weft explain health 'old (v1)'"],
    "weft explain call web in-stock": ["weft explain call web in-stock"],
    "weft maint -disable # on vm1": ["weft maint -disable"],
    "start the service, and check that it listens on its registered port": [],
  };
  for (const [text, commands] of Object.entries(cases)) assert.deepEqual(remedyCommands(text), commands, text);
});
