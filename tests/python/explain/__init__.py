"""Tests that `weft explain` finds faults in a running mesh."""
