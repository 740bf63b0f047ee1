"""Tests of the rules that the page test applies to hidden blocks and to sample output."""

import unittest

from .hidden_blocks import forbidden_lines
from .outputs import SampleOutput


class HiddenBlocks(unittest.TestCase):
    def test_a_loop_that_only_reads_is_permitted(self):
        for condition in (
            "weft members | grep -q s3",
            "curl -sf http://127.0.0.1:5000/ >/dev/null 2>&1",
            "! kubectl -n shop exec web -- wget -qO- http://db >/dev/null 2>&1",
            '[ "$(weft members -status=alive | wc -l)" = 4 ] && ! grep -q "a|b" weft.log',
        ):
            self.assertEqual(forbidden_lines(f"until {condition}; do sleep 0.1; done\n", False), [], condition)

    def test_setup_is_refused(self):
        for line in (
            "weft agent -dev &",
            "export WEFT_HTTP_TOKEN=secret",
            "sleep 5",
            "until weft kv put color red; do sleep 0.1; done",
            "until curl -sX PUT 127.0.0.1:8500/v1/kv/a; do sleep 0.1; done",
            "until curl -sf 127.0.0.1:8500/v1/agent/self >self.json; do sleep 0.1; done",
            "until weft members; mkdir site; do sleep 0.1; done",
            'until [ -n "$(weft services register web.hcl)" ]; do sleep 0.1; done',
            "until kubectl label namespace shop weft/mesh=enabled; do sleep 0.1; done",
            "until kubectl -n shop exec web -- wget -qO- http://db --post-data=a; do sleep 0.1; done",
            "until test -e site; do mkdir site; done",
            "kill $(weft kv put a b)",
            "kill 1; weft agent -dev",
        ):
            self.assertEqual(forbidden_lines(line, True), [line])

    def test_cleanup_is_permitted_only_at_the_end(self):
        script = "kill $(jobs -p)\nwait || true\n"
        self.assertEqual(forbidden_lines(script, True), [])
        self.assertEqual(len(forbidden_lines(script, False)), 2)


class SampleOutputs(unittest.TestCase):
    def test_ids_times_and_durations_may_differ(self):
        sample = SampleOutput("Session 5b1d8c04-2f6c-4b52-9f0e-6f0a0d6c2c11 at 2027-01-04T10:00:00Z took 1.2 s\n")
        self.assertTrue(
            sample.matches("Session  aaaaaaaa-2f6c-4b52-9f0e-6f0a0d6c2c12 at 2028-02-05T11:30:01.25Z took 40ms\n")
        )
        self.assertFalse(
            sample.matches("Lock aaaaaaaa-2f6c-4b52-9f0e-6f0a0d6c2c12 at 2028-02-05T11:30:01Z took 40ms\n")
        )

    def test_an_asterisk_is_not_a_wildcard(self):
        self.assertFalse(SampleOutput("*intention*\n").matches("no intention allows the call\n"))
        self.assertTrue(SampleOutput("* => db\n").matches("* => db\n"))

    def test_options_permit_other_values_and_another_order(self):
        sample = SampleOutput.parse("s1 leader\ns2 follower\n", r"; any order; varies: s\d")
        self.assertTrue(sample.matches("s1 follower\ns3 leader\n"))
        self.assertFalse(sample.matches("s1 follower\ns3 follower\n"))

    def test_a_sample_must_verify_something(self):
        self.assertIsNotNone(SampleOutput("...\n").problem())
        self.assertIsNotNone(SampleOutput.parse("a\n", "; varies: .+").problem())
        self.assertIsNone(SampleOutput("...\nhello\n").problem())
